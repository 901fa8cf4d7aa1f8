//! Tests TLS between real processes, and against other implementations: Go's in etcdctl, and OpenSSL in curl.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use tempfile::TempDir;
use tokio::process::Command;

use crate::http::get;
use crate::support::config::Settings;
use crate::support::sim::Sim;
use crate::support::writers::Writers;
use crate::support::{Cluster, CmdOutput, Etcdctl, ctl, etcd, program, soon};

/// The output directory of `roostctl cert create`, with one certificate for all nodes and one for the client `app`.
pub struct Certificates(TempDir);

impl Certificates {
    pub async fn create() -> Self {
        let certificates = Certificates(tempfile::tempdir().unwrap());
        certificates.issue(&["node", "--client", "app"]).await.ok();
        certificates
    }

    async fn issue(&self, arguments: &[&str]) -> CmdOutput {
        ctl::run(&[], &[&["cert", "create", "--dir", &self.path("")], arguments].concat()).await
    }

    pub fn path(&self, name: &str) -> String {
        self.0.path().join(name).display().to_string()
    }

    fn text(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    pub fn settings(&self, mode: &str) -> Settings {
        vec![
            ("ROOST_TLS_MODE", mode.to_owned()),
            ("ROOST_TLS_CERTIFICATE", self.path("node/node.crt")),
            ("ROOST_TLS_KEY", self.path("node/node.key")),
            ("ROOST_TLS_AUTHORITY", self.path("node/ca.crt")),
            ("ROOST_TLS_PEER_ALLOWED_NAMES", "roost-node".to_owned()),
        ]
    }
}

async fn curl(arguments: &[&str]) -> CmdOutput {
    let common = ["--silent", "--show-error", "--noproxy", "*", "--max-time", "30"];
    CmdOutput::new(Command::new("curl").args(common).args(arguments).output().await.unwrap())
}

async fn wait_for_reloads(cluster: &Cluster, times: usize) {
    let has_reloaded = |id| cluster.log_of(id).matches(" reloaded file=").count() == times;
    soon("all nodes take the file", async || cluster.ids().into_iter().all(has_reloaded).then_some(())).await;
}

/// Restarts a node while clients write through the next node. No write may fail.
async fn restart_under_load(cluster: &mut Cluster, id: u64, settings: Settings) {
    let through = [id % 3 + 1];
    let writers = Writers::start(cluster, &through, 1);
    cluster.stop(id).await;
    cluster.node(id).settings = settings;
    cluster.node(id).start();
    cluster.ready().await;
    let before = writers.count();
    soon("writes go on", async || (writers.count() > before).then_some(())).await;
    assert_eq!(writers.errors(&through), [""; 0]);
    writers.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_cluster_moves_to_tls_and_to_another_authority() {
    let old = Certificates::create().await;
    let new = Certificates::create().await;
    let mut cluster = Cluster::start(3).await;
    // The clients of this test have no TLS.
    let required = [old.settings("prefer"), vec![("ROOST_TLS_PEER_MODE", "require".to_owned())]].concat();
    for settings in [old.settings("prefer"), required.clone()] {
        for id in cluster.ids() {
            restart_under_load(&mut cluster, id, settings.clone()).await;
        }
    }
    let held = cluster.client(1);
    held.names().await.unwrap();
    let metrics = get(&cluster.addrs(1).http, "/metrics").await.1;
    let has_none = |listener| metrics.contains(&format!("roost_tls_plain_connections{{listener=\"{listener}\"}} 0"));
    assert!(has_none("peer") && !has_none("client"), "{metrics}");

    fs::write(new.path("both.crt"), old.text("ca.crt") + &new.text("ca.crt")).unwrap();
    let install = |name, target| fs::rename(new.path(name), old.path(target)).unwrap();
    install("both.crt", "node/ca.crt");
    wait_for_reloads(&cluster, 1).await;
    install("node/node.key", "node/node.key");
    install("node/node.crt", "node/node.crt");
    wait_for_reloads(&cluster, 2).await;
    install("node/ca.crt", "node/ca.crt");
    wait_for_reloads(&cluster, 3).await;
    restart_under_load(&mut cluster, 1, required).await;
    cluster.ctl(&["--cacert", &old.path("ca.crt"), "cluster", "status"]).await.fails_with(3, "not signed by");
    let health = ["--cacert", &new.path("ca.crt"), "-o", "json", "cluster", "health"];
    // An idle node keeps reporting one slow sync on the tests' shared disk.
    let is_slowness = |reason: &str| reason.contains("syncs its Raft log") || reason.contains("waits for a processor");
    soon("the members reach each other", async || {
        let verdict: serde_json::Value = serde_json::from_str(&cluster.ctl(&health).await.stdout).ok()?;
        verdict["reasons"].as_array()?.iter().all(|reason| reason.as_str().is_some_and(is_slowness)).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_listener_can_require_tls() {
    let certificates = Certificates::create().await;
    let verifying = vec![("ROOST_TLS_INTERNAL_VERIFY_CLIENTS", "true".to_owned())];
    let mut cluster = Cluster::prepare(1, [certificates.settings("require"), etcd::enabled(), verifying].concat());
    cluster.start_all();
    let at = cluster.addrs(1);
    let [ca, certificate, key] = ["ca.crt", "app/client.crt", "app/client.key"].map(|name| certificates.path(name));
    let ready = ["--cacert", &ca, &format!("https://{}/readyz", at.http)];
    soon("the node is ready", async || (curl(&ready).await.stdout == "OK").then_some(())).await;
    for address in [&at.client, &at.internal, &at.peer, &at.http] {
        assert_eq!(get(address, "/livez").await, (400, "This port requires TLS.\n".to_owned()));
    }

    let status = ["cluster", "status", "--cacert", &ca, "--cert", &certificate, "--key", &key];
    let url = [format!("https://{}", at.internal)];
    ctl::run(&url, &status).await.ok();
    ctl::run(&url, &status[..2]).await.fails_with(2, "https:// needs --cacert");
    cluster.ctl(&status[..2]).await.fails_with(3, "needs --cacert");
    cluster.ctl(&status[..4]).await.fails_with(3, "needs --cert and --key");

    let etcdctl = Etcdctl { endpoints: vec![format!("https://{}", at.client)] };
    assert_eq!(etcdctl.lines(&["--cacert", &ca, "put", "a", "b"]).await, ["OK"]);
    let members = etcdctl.json(&["--cacert", &ca, "member", "list"]).await;
    assert_eq!(members["members"][0]["clientURLs"][0], etcdctl.endpoints[0]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rest_reaches_a_proxy_with_tls_by_both_versions_of_http() {
    let certificates = Certificates::create().await;
    let mut cluster = Cluster::prepare(1, [certificates.settings("prefer"), etcd::enabled()].concat());
    let at = cluster.addrs(1);
    let sim_addrs = cluster.addrs(9);
    cluster.node(1).settings.push(("ROOST_MILVUS_PROXY_ADDRESSES", sim_addrs.internal.clone()));
    cluster.start_all();
    let flags = [
        "--nodes=0".to_owned(),
        "--proxies=1".to_owned(),
        format!("--proxy-port={}", sim_addrs.internal.rsplit(':').next().unwrap()),
        format!("--endpoint={}", at.internal),
        format!("--etcd-endpoint={}", at.client),
        format!("--tls={}", certificates.path("milvus")),
    ];
    let _sim = Sim::start(&program("roost-sim"), cluster.home(), &sim_addrs.client, &flags).unwrap();
    let ca = certificates.path("ca.crt");
    let url = format!("https://{}/v2/vectordb/entities/get", at.client);
    for version in ["--http1.1", "--http2"] {
        let fetch = async || curl(&["--cacert", &ca, version, "--data", "{}", &url]).await.stdout;
        soon("the proxy answers", async || fetch().await.contains("simulated proxy").then_some(())).await;
    }
}

#[tokio::test]
async fn certificates_are_renewed_by_their_own_authority_only() {
    let ours = Certificates::create().await;
    let other = Certificates::create().await;
    for key in ["ca.key", "node/node.key", "milvus/milvus.key"] {
        assert_eq!(fs::metadata(ours.path(key)).unwrap().permissions().mode() & 0o777, 0o600, "{key}");
    }
    let files = || ["ca.crt", "milvus/milvus.crt", "node/node.crt"].map(|name| ours.text(name));
    let before = files();
    ours.issue(&["Node, 10.0.0.1,*.roost.example"]).await.ok();
    let renewed = files();
    assert!(renewed[..2] == before[..2] && renewed[2] != before[2]);

    ours.issue(&["../node"]).await.fails_with(2, "not a host name");
    ours.issue(&["node:23125"]).await.fails_with(2, "without a port");
    ours.issue(&["node,a", "node,b"]).await.fails_with(2, "two certificates");
    fs::copy(other.path("ca.key"), ours.path("ca.key")).unwrap();
    ours.issue(&["node"]).await.fails_with(1, "no valid CA");
    assert_eq!(files(), renewed);

    let issued = other.issue(&["-o", "json", "--milvus", "node"]).await.json();
    assert_eq!([0, 1].map(|at| &issued["certificates"][at]["names"][0]), ["node", "milvus"]);
}

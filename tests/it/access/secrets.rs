//! Tests that secrets can be read from files and rotated while the cluster runs.

use std::fs;
use std::path::Path;

use roost::cluster::keyring::fingerprint;
use roost::cluster::peers::Peers;
use roost::pb::milvus::ListDatabasesRequest;
use roost::pb::session::WatchRequest;
use roost::pb::session::session_client::SessionClient;

use super::*;
use crate::support::client::{channel, check_status, new_collection};

const NEW_SECRET: &str = "the next secret of the tests";
const KEY: &str = r#"{"key":"YQ=="}"#;

/// Updates the secret file by swapping a symlink, as Kubernetes does.
fn mount(home: &Path, secrets: &[&str]) {
    let version = tempfile::tempdir_in(home).unwrap().keep().join("secret");
    fs::write(&version, secrets.join("\r\n")).unwrap();
    std::os::unix::fs::symlink(version, home.join("next")).unwrap();
    fs::rename(home.join("next"), home.join("secret")).unwrap();
}

fn reconfigure(cluster: &mut Cluster, id: u64, secret_line: &str) {
    let path = cluster.node(id).home.join("roost.yaml");
    let yaml = fs::read_to_string(&path).unwrap();
    fs::write(path, yaml.replace(&format!("secret: {SECRET:?}"), secret_line)).unwrap();
    cluster.node(id).hang_up();
}

fn has_loaded(cluster: &Cluster, id: u64, secrets: &[&str]) -> bool {
    let fingerprints: Vec<String> = secrets.iter().copied().map(fingerprint).collect();
    cluster.log_of(id).contains(&format!("key=cluster.secret fingerprints={}\n", fingerprints.join(",")))
}

/// Makes a relayed write, a forwarded write and a read on each node. All must succeed without retries.
async fn call_all(cluster: &Cluster, token: &str) {
    for id in cluster.ids() {
        let (status, response) = post(&cluster.addrs(id).client, "/v3/kv/put", token, KEY).await;
        assert_eq!(status, 200, "{response}");
        let mut milvus = cluster.client(id).milvus;
        let created = milvus.create_collection(as_root(new_collection("books").into_inner())).await;
        check_status(Some(created.unwrap().into_inner())).unwrap();
        let listed = milvus.list_databases(as_root(ListDatabasesRequest::default())).await;
        check_status(listed.unwrap().into_inner().status).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rotation_in_three_steps_fails_no_call() {
    let own = vec![
        ("ROOST_MILVUS_PASSWORD", MILVUS_PASSWORD.into()),
        ("ROOST_CLUSTER_TRUSTED_NETWORKS", "127.0.0.1".into()),
        ("ROOST_TLS_PEER_FROM_SECRET", "true".into()),
    ];
    let mut cluster = start(3, [auth_settings(), own].concat()).await;
    let token = log_in(&cluster.addrs(1).client, MILVUS_PASSWORD).await.unwrap();
    let old_token = log_in(&cluster.addrs(1).client, SECRET).await.unwrap();
    for (step, secrets) in [&[SECRET, NEW_SECRET][..], &[NEW_SECRET, SECRET], &[NEW_SECRET]].into_iter().enumerate() {
        for id in cluster.ids() {
            let home = cluster.node(id).home.clone();
            mount(&home, secrets);
            if step == 0 {
                reconfigure(&mut cluster, id, &format!("secret_file: {:?}", home.join("secret")));
            }
            soon("the node takes the step", async || {
                let is_taken = has_loaded(&cluster, id, secrets);
                call_all(&cluster, &token).await;
                is_taken.then_some(())
            })
            .await;
        }
    }
    for id in cluster.ids() {
        let log = cluster.log_of(id);
        for text in ["missing or wrong", "need a restart", SECRET, NEW_SECRET, MILVUS_PASSWORD] {
            assert!(!log.contains(text), "node {id} has logged: {text}");
        }
    }
    // Raft connections are authenticated when they are opened, so force new ones.
    cluster.restart(3);
    wait_ready(&cluster).await;
    call_all(&cluster, &token).await;
    let file = cluster.node(1).home.join("secret");
    cluster.ctl(&["--secret-file", file.to_str().unwrap(), "member", "list"]).await.ok();
    ctl(&cluster, &["member", "list"]).await.fails_with(1, "missing or wrong");
    assert_eq!(post(&cluster.addrs(1).client, "/v3/kv/put", &old_token, KEY).await.0, 401);
    for (secret, status) in [(SECRET, 401), (NEW_SECRET, 404)] {
        assert_eq!(post(&cluster.addrs(1).http, "/management/none", &format!("Bearer {secret}"), "").await.0, status);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_ends_with_the_secret_that_opened_it() {
    let mut cluster = start(1, auth_settings()).await;
    let channel = Peers::new(Some(SECRET)).authenticated(channel(&cluster.addrs(1).internal));
    let mut workers = SessionClient::new(channel).watch(WatchRequest::default()).await.unwrap().into_inner();
    workers.message().await.unwrap();
    reconfigure(&mut cluster, 1, &format!("secret: {NEW_SECRET:?}"));
    let ended = tokio::time::timeout(etcd::CALL_TIMEOUT, workers.message()).await.unwrap().unwrap_err();
    assert!(ended.message().contains("has been removed"), "{ended}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn passwords_come_from_files_and_outlast_a_bad_one() {
    let dir = tempfile::tempdir().unwrap();
    let [milvus, root] = ["secret", "root"].map(|name| dir.path().join(name).display().to_string());
    mount(dir.path(), &[MILVUS_PASSWORD]);
    fs::write(&root, "\u{feff}from a file\r\n").unwrap();
    let files = vec![("ROOST_MILVUS_PASSWORD_FILE", milvus), ("ROOST_SECURITY_DEFAULT_ROOT_PASSWORD_FILE", root)];
    let mut cluster = start(1, [auth_settings(), files].concat()).await;
    let request = with_token("root:from a file", ListDatabasesRequest::default());
    cluster.client(1).milvus.list_databases(request).await.unwrap();

    mount(dir.path(), &[]);
    soon("the node names the fault", async || cluster.log_of(1).contains("has no secret").then_some(())).await;
    assert!(log_in(&cluster.addrs(1).client, MILVUS_PASSWORD).await.is_some());
    mount(dir.path(), &["another password of Milvus"]);
    soon("the file is read", async || log_in(&cluster.addrs(1).client, "another password of Milvus").await).await;
    assert_eq!(cluster.log_of(1).matches("has no secret").count(), 1);

    reconfigure(&mut cluster, 1, &format!("secret: {NEW_SECRET:?}"));
    soon("SIGHUP replaces a value", async || has_loaded(&cluster, 1, &[NEW_SECRET]).then_some(())).await;
    cluster.ctl(&["--secret", NEW_SECRET, "member", "list"]).await.ok();
}

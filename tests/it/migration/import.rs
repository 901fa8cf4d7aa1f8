//! Imports: their sources, their refusals and their breaks.

use std::fs;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};

use super::valve::Valve;
use super::*;
use crate::support::Etcdctl;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_is_imported_once_it_is_confirmed() {
    let (_store, cluster) = start_on_store(1, Vec::new()).await;
    let import = format!("import milvus --snapshot {}", snapshot_in(cluster.home()));
    let checked = refusal(run_alone(&format!("{import} --dry-run")).await, 1, "RocksMQ");
    assert_eq!(checked["roost_checked"], false);
    assert_eq!(refusal(run(&cluster, &format!("{import} --dry-run")).await, 1, "2 reasons")["roost_checked"], true);
    assert_eq!(checked["moved"]["collections"], 4, "{checked}");
    run(&cluster, &format!("{import} --root-path other")).await.refused(1, r#"found: "by-dev""#);
    run_alone(&format!("{import} --timeout 100ms")).await.refused(3, "no node could be reached");
    refusal(run(&cluster, &import).await, 5, "querynode-2");
    assert_eq!(run(&cluster, "import milvus --status").await.json()["phase"], "none");

    run(&cluster, "db create mine").await.ok();
    run(&cluster, &format!("{import} --yes")).await.refused(1, "the database mine");
    refusal(run(&cluster, &format!("{import} --dry-run")).await, 1, "the database mine");
    run(&cluster, "db drop mine --yes").await.ok();
    let done = run(&cluster, &format!("{import} --yes")).await.json();
    assert_eq!(done["outcome"], "done");
    assert_eq!(done["digest"], checked["digest"]);
    assert_recorded(&cluster).await;
    assert_eq!(run(&cluster, &import).await.json()["outcome"], "done_before");
    run(&cluster, "import milvus --abort --yes").await.refused(1, "has finished");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_import_outlasts_its_command_and_the_leader() {
    let (etcd, (_store, mut cluster)) = tokio::join!(RealEtcd::start(), start_with_files(3, Vec::new()));
    tokio::join!(fill(&etcd), pad(&etcd, 7));
    let before = etcd.client().put("other", "", 0).await.unwrap();
    let import = format!("import milvus --etcd {} --timeout 60s", etcd.endpoint());
    let follower = cluster.followers().await[0];

    // The fifth batch is sent after the answer to the first one.
    let valve = Valve::to(cluster.at(follower).internal, 4500 << 10).await;
    let mut killed = start(std::slice::from_ref(&valve.address), &import);
    valve.closed().await;
    killed.kill().await.unwrap();
    let open = run(&cluster, "import milvus --status").await.json();
    assert_eq!(open["phase"], "receiving");
    assert!((1..=4).contains(&open["applied"].as_u64().unwrap()), "{open}");

    let valve = Valve::to(cluster.at(follower).internal, 1500 << 10).await;
    let running = start(std::slice::from_ref(&valve.address), &import);
    valve.closed().await;
    let leader = cluster.leader().await;
    cluster.node(leader).kill();
    // A write of another program is no change of the cluster.
    assert_eq!(etcd.client().put("other", "", 0).await.unwrap(), before + 1, "the import has written nothing");
    valve.open();
    let done = ended(running).await.json();
    assert_eq!(done["outcome"], "done");
    assert_eq!(done["resumed"], true);
    assert_recorded(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_etcd_that_is_in_use_is_not_imported() {
    let (etcd, (_store, cluster)) = tokio::join!(RealEtcd::start(), start_with_files(1, Vec::new()));
    let import = format!("import milvus --etcd {}", etcd.endpoint());
    run(&cluster, &import).await.refused(1, "no other root path");
    fill(&etcd).await;
    run(&cluster, &format!("{import} --root-path=")).await.refused(1, r#"found: "by-dev""#);
    let session = "by-dev/meta/session/datanode-9";
    etcd.client().put(session, r#"{"ServerID":9,"ServerName":"datanode","Version":"2.6.20"}"#, 0).await.unwrap();
    assert_eq!(run_alone(&format!("{import} --dry-run")).await.json()["sessions"][0], "datanode-9");
    refusal(run(&cluster, &format!("{import} --yes")).await, 1, "datanode-9");
    etcd.client().delete_prefix(session).await.unwrap();

    let valve = Valve::to(cluster.at(1).internal, 4096).await;
    let running = start(std::slice::from_ref(&valve.address), &import);
    valve.closed().await;
    etcd.client().put(COUNTER, "77", 0).await.unwrap();
    valve.open();
    ended(running).await.refused(1, &format!("{COUNTER} was written"));
    run(&cluster, &import).await.refused(1, "--abort");
    refusal(run(&cluster, &format!("{import} --dry-run")).await, 1, "another import");
    run(&cluster, "import milvus --abort").await.refused(5, "--yes");
    assert_eq!(run(&cluster, "import milvus --abort --yes").await.json()["phase"], "none");
    assert_eq!(run(&cluster, &import).await.json()["resumed"], false);
}

/// Writes the certificates of an authority, and of a server and a client that it has signed.
fn certify(folder: &Path) {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let authority = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
    fs::write(folder.join("ca.pem"), authority.pem()).unwrap();
    fs::write(folder.join("ca.key"), authority.key().serialize_pem()).unwrap();
    for name in ["server", "client"] {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        fs::write(folder.join(format!("{name}.pem")), params.signed_by(&key, &authority).unwrap().pem()).unwrap();
        fs::write(folder.join(format!("{name}.key")), key.serialize_pem()).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_etcd_with_tls_and_a_password_is_read() {
    let folder = tempfile::tempdir().unwrap();
    certify(folder.path());
    let etcd = RealEtcd::start_with(Some(folder.path().to_owned())).await;
    fill(&etcd).await;
    let open = run_alone(&format!("import milvus --dry-run --etcd {}", etcd.endpoint())).await.json();
    let etcdctl = Etcdctl { endpoints: vec![etcd.endpoint()] };
    etcdctl.run(&["user", "add", "root:right-password"]).await.ok();
    etcdctl.run(&["auth", "enable"]).await.ok();

    let at = folder.path().display();
    let import = format!("import milvus --dry-run --etcd https://{}", etcd.secure_endpoint());
    run_alone(&import).await.refused(2, "--etcd-cacert");
    run_alone(&format!("{import} --etcd-cacert {at}/client.key")).await.refused(1, "no certificate");
    run_alone(&format!("{import} --etcd-cacert {at}/client.pem --timeout 100ms")).await.refused(3, "--etcd-cacert");
    let secured = format!("{import} --etcd-cacert {at}/ca.pem --etcd-cert {at}/client.pem --etcd-key {at}/client.key");
    // Without extensions, OpenSSL 3.0 makes a certificate of version 1.
    let issue = "openssl req -new -key client.key -subj /CN=client | openssl x509 -req -CA ca.pem -CAkey ca.key";
    let issued = std::process::Command::new("sh").args(["-c", issue]).current_dir(&folder).output().unwrap();
    fs::write(folder.path().join("client.pem"), issued.stdout).unwrap();
    run_alone(&secured).await.refused(1, "--etcd-user");
    let login = format!("{secured} --etcd-user root --etcd-password-file {at}/password");
    fs::write(folder.path().join("password"), "wrong-password\n").unwrap();
    let refused = run_alone(&login).await.refused(1, "authentication failed");
    assert!(!refused.stderr.contains("wrong-password"), "{refused:?}");
    fs::write(folder.path().join("password"), "right-password\n").unwrap();
    assert_eq!(run_alone(&login).await.json()["digest"], open["digest"]);
}

//! Tests imports from each kind of source, rejected imports, and interrupted imports.

use std::fs;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};

use super::valve::Valve;
use super::*;
use crate::support::Etcdctl;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_is_imported_once_it_is_confirmed() {
    let (_store, cluster) = start_on_store(1, Vec::new()).await;
    let import = format!("import milvus --snapshot {}", write_snapshot(cluster.home()));
    let checked = failure_report(run_offline(&format!("{import} --dry-run")).await, 1, "RocksMQ");
    assert_eq!(checked["roost_checked"], false);
    assert_eq!(
        failure_report(run(&cluster, &format!("{import} --dry-run")).await, 1, "2 reasons")["roost_checked"],
        true
    );
    assert_eq!(checked["moved"]["collections"], 4, "{checked}");
    run(&cluster, &format!("{import} --root-path other")).await.fails_with(1, r#"found: \"by-dev\""#);
    run_offline(&format!("{import} --timeout 100ms")).await.fails_with(3, "no node could be reached");
    let unconfirmed = run(&cluster, &import).await;
    assert!(unconfirmed.stderr.contains("cannot be fenced"), "{unconfirmed:?}");
    failure_report(unconfirmed, 5, "querynode-2");
    assert_eq!(run(&cluster, "import milvus --status").await.json()["phase"], "none");

    run(&cluster, "db create mine").await.ok();
    run(&cluster, &format!("{import} --yes")).await.fails_with(1, "the database mine");
    failure_report(run(&cluster, &format!("{import} --dry-run")).await, 1, "the database mine");
    run(&cluster, "db drop mine --yes").await.ok();
    let done = run(&cluster, &format!("{import} --yes")).await.json();
    assert_eq!(done["outcome"], "done");
    assert_eq!(done["digest"], checked["digest"]);
    assert_recorded(&cluster).await;
    assert_eq!(run(&cluster, &import).await.json()["outcome"], "done_before");
    run(&cluster, "import milvus --abort --yes").await.fails_with(1, "has finished");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_import_outlasts_its_command_and_the_leader() {
    let (etcd, (_store, mut cluster)) = tokio::join!(RealEtcd::start(), start_with_files(3, Vec::new()));
    tokio::join!(fill(&etcd), pad(&etcd, 7));
    let before = etcd.client().put("other", "", 0).await.unwrap();
    let import = format!("import milvus --etcd {} --timeout 60s", etcd.endpoint());
    let follower = cluster.followers().await[0];

    // The fifth batch is sent only after the first one has been acknowledged.
    let valve = Valve::start(cluster.addrs(follower).internal, 4500 << 10).await;
    let mut killed = spawn_ctl(std::slice::from_ref(&valve.address), &import);
    valve.wait_closed().await;
    killed.kill().await.unwrap();
    let open = run(&cluster, "import milvus --status").await.json();
    assert_eq!(open["phase"], "receiving");
    assert!((1..=4).contains(&open["applied"].as_u64().unwrap()), "{open}");

    let valve = Valve::start(cluster.addrs(follower).internal, 1500 << 10).await;
    let running = spawn_ctl(std::slice::from_ref(&valve.address), &import);
    valve.wait_closed().await;
    let leader = cluster.leader().await;
    cluster.node(leader).kill();
    // A write by an unrelated program does not count as a change to the Milvus cluster.
    assert_eq!(etcd.client().put("other", "", 0).await.unwrap(), before + 1, "the import has written nothing");
    valve.open();
    let done = wait_for_exit(running).await.json();
    assert_eq!(done["outcome"], "done");
    assert_eq!(done["resumed"], true);
    assert_recorded(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_etcd_that_is_in_use_is_not_imported() {
    let (etcd, (_store, cluster)) = tokio::join!(RealEtcd::start(), start_with_files(1, Vec::new()));
    let import = format!("import milvus --etcd {}", etcd.endpoint());
    run(&cluster, &import).await.fails_with(1, "no other root path");
    fill(&etcd).await;
    run(&cluster, &format!("{import} --root-path=")).await.fails_with(1, r#"found: \"by-dev\""#);
    let session = "by-dev/meta/session/datanode-9";
    etcd.client().put(session, r#"{"ServerID":9,"ServerName":"datanode","Version":"2.6.20"}"#, 0).await.unwrap();
    assert_eq!(run_offline(&format!("{import} --dry-run")).await.json()["sessions"][0], "datanode-9");
    failure_report(run(&cluster, &format!("{import} --yes")).await, 1, "datanode-9");
    etcd.client().delete_prefix(session).await.unwrap();

    let valve = Valve::start(cluster.addrs(1).internal, 4096).await;
    let running = spawn_ctl(std::slice::from_ref(&valve.address), &import);
    valve.wait_closed().await;
    etcd.client().put(SESSION_ID_KEY, "77", 0).await.unwrap();
    valve.open();
    wait_for_exit(running).await.fails_with(1, &format!("{SESSION_ID_KEY} was written"));
    run(&cluster, &import).await.fails_with(1, "--abort");
    failure_report(run(&cluster, &format!("{import} --dry-run")).await, 1, "another import");
    run(&cluster, "import milvus --abort").await.fails_with(5, "--yes");
    assert_eq!(run(&cluster, "import milvus --abort --yes").await.json()["phase"], "none");
    assert_eq!(run(&cluster, &import).await.json()["resumed"], false);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_import_fences_the_old_etcd_until_it_is_abandoned() {
    let (etcd, (_store, cluster)) = tokio::join!(RealEtcd::start(), start_with_files(1, Vec::new()));
    fill(&etcd).await;
    let original = all_keys(&etcd.client()).await;
    let can_milvus_start = async || {
        let counter = etcd.client().get(SESSION_ID_KEY).await.unwrap().unwrap().value;
        String::from_utf8(counter).unwrap().parse::<i64>().is_ok()
    };
    let import = format!("import milvus --etcd {}", etcd.endpoint());
    run(&cluster, &format!("{import} --abandon --yes")).await.fails_with(1, "is not fenced");
    let report = run(&cluster, &import).await.json();
    assert!(report["changed"].to_string().contains("root has Milvus' published password"), "{report}");
    assert!(!can_milvus_start().await);
    assert_eq!(run(&cluster, &import).await.json()["outcome"], "done_before");
    let (_other_store, other) = start_on_store(1, Vec::new()).await;
    failure_report(run(&other, &format!("{import} --yes")).await, 1, "has fenced");

    run(&cluster, &format!("{import} --abandon")).await.fails_with(5, "--yes");
    run(&cluster, &format!("{import} --abandon --yes")).await.ok();
    assert!(all_keys(&etcd.client()).await == original);
    run(&cluster, "db create late").await.assert_code(1);
    run_offline(&format!("{import} --fence")).await.ok();
    assert!(!can_milvus_start().await);
}

/// Writes a CA certificate, and a server and a client certificate signed by that CA.
pub(super) fn write_certificates(dir: &Path) {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
    fs::write(dir.join("ca.pem"), ca.pem()).unwrap();
    fs::write(dir.join("ca.key"), ca.key().serialize_pem()).unwrap();
    for name in ["server", "client"] {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        fs::write(dir.join(format!("{name}.pem")), params.signed_by(&key, &ca).unwrap().pem()).unwrap();
        fs::write(dir.join(format!("{name}.key")), key.serialize_pem()).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_etcd_with_tls_and_a_password_is_read() {
    let dir = tempfile::tempdir().unwrap();
    write_certificates(dir.path());
    let etcd = RealEtcd::start_with(Some(dir.path().to_owned())).await;
    fill(&etcd).await;
    let open = run_offline(&format!("import milvus --dry-run --etcd {}", etcd.endpoint())).await.json();
    let etcdctl = Etcdctl { endpoints: vec![etcd.endpoint()] };
    etcdctl.run(&["user", "add", "root:right-password"]).await.ok();
    etcdctl.run(&["auth", "enable"]).await.ok();

    let at = dir.path().display();
    let import = format!("import milvus --dry-run --etcd https://{}", etcd.secure_endpoint());
    run_offline(&import).await.fails_with(2, "--etcd-cacert");
    run_offline(&format!("{import} --etcd-cacert {at}/client.key")).await.fails_with(1, "no certificate");
    run_offline(&format!("{import} --etcd-cacert {at}/client.pem --timeout 100ms"))
        .await
        .fails_with(3, "--etcd-cacert");
    let secured = format!("{import} --etcd-cacert {at}/ca.pem --etcd-cert {at}/client.pem --etcd-key {at}/client.key");
    // Without extensions, OpenSSL 3.0 makes a certificate of version 1.
    let issue = "openssl req -new -key client.key -subj /CN=client | openssl x509 -req -CA ca.pem -CAkey ca.key";
    let issued = std::process::Command::new("sh").args(["-c", issue]).current_dir(&dir).output().unwrap();
    fs::write(dir.path().join("client.pem"), issued.stdout).unwrap();
    run_offline(&secured).await.fails_with(1, "--etcd-user");
    let login = format!("{secured} --etcd-user root --etcd-password-file {at}/password");
    fs::write(dir.path().join("password"), "wrong-password\n").unwrap();
    let failure = run_offline(&login).await.fails_with(1, "authentication failed");
    assert!(!failure.stderr.contains("wrong-password"), "{failure:?}");
    fs::write(dir.path().join("password"), "right-password\n").unwrap();
    assert_eq!(run_offline(&login).await.json()["digest"], open["digest"]);
}

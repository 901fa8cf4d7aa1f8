//! Tests of object store configuration. No test here connects to a server.

use std::fs;
use std::time::SystemTime;

use roost_config::{Secret, StorageKind};
use roost_state_machine::pb::store::GarbageRunState;
use roost_state_machine::state::data::garbage::{AdoptFiles, RequestGc};

use super::*;

const SECRET: &str = "c2VjcmV0";

fn remote(provider: &str) -> ObjectStoreConfig {
    ObjectStoreConfig {
        cloud_provider: provider.into(),
        // Without a region, the client would query the store for it.
        region: "home".into(),
        secret_access_key: Secret::new(SECRET),
        ..ObjectStoreConfig::default()
    }
}

#[tokio::test]
async fn every_provider_has_a_client() {
    for provider in ["aws", "aliyun", "tencent", "gcp", "huawei", "azure"] {
        for ssl in [false, true] {
            let settings = ObjectStoreConfig { ssl, virtual_host: ssl, ..remote(provider) };
            let store =
                StorageClient::connect(&settings).await.map_err(|error| format!("{provider}: {error}")).unwrap();
            let path = store.path("insert_log/1/2").unwrap();
            assert_eq!((path.as_ref(), store.relative_path(&path)), ("files/insert_log/1/2", Some("insert_log/1/2")));
            assert_eq!(store.relative_path(&Path::from("files2/insert_log")), None);
        }
    }
}

#[tokio::test]
async fn errors_contain_no_secrets() {
    let credential = Secret::new(format!("\"{SECRET}\""));
    let google = ObjectStoreConfig { gcp_credential: credential, ..remote("gcpnative") };
    let azure = ObjectStoreConfig { secret_access_key: Secret::new("no base64: !secret!"), ..remote("azure") };
    for (settings, key) in [(google, "gcp_credential"), (azure, "secret_access_key")] {
        // Credentials are read on each request, because they may be rotated.
        let error = StorageClient::connect(&settings).await.unwrap().read("a").await.unwrap_err();
        assert!(error.contains(key), "{error}");
        let error = error.replace(key, "");
        assert!(!error.contains("secret") && !error.contains(SECRET), "{error}");
    }
    let unreadable = ObjectStoreConfig { ssl_ca_cert: "/none".into(), ..remote("aws") };
    assert!(StorageClient::connect(&unreadable).await.err().unwrap().contains("ssl_ca_cert"));
}

#[tokio::test]
async fn files_of_another_cluster_are_deleted_only_after_an_operator_has_adopted_them() {
    let env = Fixture::new().await;
    let folder = tempfile::tempdir().unwrap();
    // The new file is listed first.
    let names = ["insert_log/1/2/3/0/4", "stats_log/1/2/3/100/4"];
    let [new, old] = names.map(|name| folder.path().join(name));
    for file in [&new, &old] {
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, "data").unwrap();
    }
    let yesterday = SystemTime::now() - Duration::from_secs(86_400);
    fs::File::options().write(true).open(&old).unwrap().set_modified(yesterday).unwrap();
    let root_path = folder.path().to_str().unwrap().to_owned();
    let settings = ObjectStoreConfig { kind: StorageKind::Local, root_path, ..ObjectStoreConfig::default() };
    let run = async || {
        let begin = GcSchedule { interval_ms: 0, scan_interval_ms: 0 };
        match env.leader().propose(begin).await.unwrap().run {
            Some(run) => env.execute(run, StorageClient::connect(&settings).await.unwrap()).await,
            _ => None,
        }
    };
    let found = run().await.unwrap();
    assert_eq!((found.state(), found.files), (GarbageRunState::PartiallyFailed, 0));
    assert!(new.exists() && old.exists() && run().await.is_none(), "deletions are held back");

    env.run(RequestGc { dry: true }).await;
    let dry = run().await.unwrap();
    assert_eq!([dry.examples, dry.findings.unwrap().foreign_examples], names.map(|name| [name]));
    env.run(AdoptFiles).await;
    assert_eq!(run().await.unwrap().files, 2);
    assert!(!new.exists() && !old.exists());
}

#[tokio::test]
async fn a_scan_removes_the_old_empty_directories_of_a_local_store() {
    let mut env = Fixture::new().await;
    env.settings.gc_missing_tolerance_ms = 3_600_000;
    let folder = tempfile::tempdir().unwrap();
    let [old, new, other] = ["insert_log/1/2/3/0", "insert_log/5/2", "mine/1"].map(|name| folder.path().join(name));
    for dir in [&old, &new, &other] {
        fs::create_dir_all(dir).unwrap();
    }
    for dir in [&old, &other] {
        fs::File::open(dir).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
    }
    let root_path = folder.path().to_str().unwrap().to_owned();
    let settings = ObjectStoreConfig { kind: StorageKind::Local, root_path, ..ObjectStoreConfig::default() };
    let begin = GcSchedule { interval_ms: 0, scan_interval_ms: 0 };
    let run = env.leader().propose(begin).await.unwrap().run.unwrap();
    env.execute(run, StorageClient::connect(&settings).await.unwrap()).await;
    assert!(!folder.path().join("insert_log/1").exists() && new.exists() && other.exists());
}

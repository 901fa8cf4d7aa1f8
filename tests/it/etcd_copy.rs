//! Tests `roostctl import etcd` and `export etcd` between a real etcd and Roost.

use std::path::PathBuf;

use roost::pb::etcd::api::{CompactionRequest, LeaseGrantRequest};
use roost::pb::etcd::kv::KeyValue;

use crate::support::etcd::{EtcdClient, RealEtcd, enabled, timed};
use crate::support::{Cluster, CmdOutput, ctl};

const KEYS: usize = 700;

/// Writes keys of many sizes, one key outside the prefix, and one key with a lease.
async fn fill(client: &EtcdClient) {
    for number in 0..KEYS {
        let value = vec![number as u8; if number % 100 == 0 { 300_000 } else { number }];
        client.put(&format!("by-dev/{number:04}"), value, 0).await.unwrap();
    }
    client.put("by-dev/\u{ff}\0", "odd bytes", 0).await.unwrap();
    client.put("other", "not copied", 0).await.unwrap();
    timed(client.lease.clone().lease_grant(LeaseGrantRequest { id: 9, ttl: 600 })).await.unwrap();
    client.put("by-dev/session", "leased", 9).await.unwrap();
}

fn pairs(rows: Vec<KeyValue>) -> Vec<(Vec<u8>, Vec<u8>)> {
    rows.into_iter().filter(|row| row.lease == 0).map(|row| (row.key, row.value)).collect()
}

struct Fixture {
    etcd: RealEtcd,
    cluster: Cluster,
    state: PathBuf,
}

impl Fixture {
    async fn start() -> (Self, EtcdClient, EtcdClient) {
        let (etcd, cluster) = tokio::join!(RealEtcd::start(), Cluster::start_with(1, enabled()));
        let real = etcd.client();
        let roost = EtcdClient::new(&cluster.addrs(1).client);
        roost.wait_ready().await;
        let state = cluster.home().join("copy.state");
        (Fixture { etcd, cluster, state }, real, roost)
    }

    /// Runs `roostctl import|export etcd` for the prefix by-dev/.
    async fn copy(&self, verb: &str, extra_args: &[&str]) -> CmdOutput {
        let roost = if verb == "import" { "--to" } else { "--from" };
        let endpoint = format!("127.0.0.1:1,{}", self.etcd.endpoint());
        let client = self.cluster.addrs(1).client;
        let state = self.state.to_str().unwrap();
        let words = ["-o", "json", verb, "etcd", "--endpoints", &endpoint, roost, &client, "--state", state];
        ctl::run(&[], &[&words[..], &["--prefix", "by-dev/"], extra_args].concat()).await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_are_imported_and_exported_back() {
    let (fixture, real, roost) = Fixture::start().await;
    fill(&real).await;
    let counted = fixture.copy("import", &["--dry-run"]).await.json();
    assert_eq!((&counted["keys"], &counted["leased_keys_left_out"]), (&(KEYS + 1).into(), &1.into()), "{counted}");
    assert!(
        roost.get_prefix("by-dev").await.unwrap().is_empty() && !fixture.state.exists(),
        "a dry run writes nothing"
    );
    let copied = fixture.copy("import", &[]).await.json();
    assert_eq!((&copied["bytes"], &copied["resumed"]), (&counted["bytes"], &false.into()), "{copied}");
    let expected = pairs(real.get_prefix("by-dev").await.unwrap());
    assert_eq!(pairs(roost.get_prefix("by-dev").await.unwrap()), expected);
    assert!(roost.get("other").await.unwrap().is_none() && !fixture.state.exists());

    // The target contains keys now.
    fixture.copy("import", &[]).await.fails_with(1, "--overwrite");
    fixture.copy("import", &["--overwrite"]).await.fails_with(5, "--yes");
    roost.put("by-dev/stale", "goes", 0).await.unwrap();
    let again = fixture.copy("import", &["--overwrite", "--yes"]).await.json();
    assert_eq!((&again["blake3"], &again["target_keys_before"]), (&copied["blake3"], &(KEYS + 2).into()));
    assert_eq!(pairs(roost.get_prefix("by-dev").await.unwrap()), expected);

    // The export goes to an etcd that has lost the keys.
    real.delete_prefix("by-dev").await.unwrap();
    let back = fixture.copy("export", &[]).await.json();
    assert_eq!((&back["blake3"], &back["keys"]), (&copied["blake3"], &copied["keys"]));
    assert_eq!(pairs(real.get_prefix("by-dev").await.unwrap()), expected);
}

/// Writes the state file that a copy leaves when it is killed after `last_key`.
fn write_state_file(fixture: &Fixture, source: u64, target: u64, revision: i64, last_key: &str, keys: usize) {
    let hex: String = last_key.bytes().map(|byte| format!("{byte:02x}")).collect();
    let state = serde_json::json!({
        "version": 1, "source_cluster": source, "target_cluster": target, "prefix": "by-dev/", "revision": revision,
        "target_keys_before": 0, "cleared": true, "last_key": hex, "keys": keys, "bytes": 0, "leased_keys": 0,
        "leased_bytes": 0,
    });
    std::fs::write(&fixture.state, state.to_string()).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_copy_resumes_at_its_revision() {
    let (fixture, real, roost) = Fixture::start().await;
    fill(&real).await;
    let cluster_of = async |client: &EtcdClient| {
        let request = roost::pb::etcd::api::RangeRequest { key: "a".into(), ..Default::default() };
        timed(client.kv.clone().range(request)).await.unwrap().header.unwrap()
    };
    let source = cluster_of(&real).await;
    let target = cluster_of(&roost).await;
    let rows = real.get_prefix("by-dev").await.unwrap();
    let done = &rows[..100];
    let last = String::from_utf8(rows[99].key.clone()).unwrap();
    for row in done {
        roost.put(&String::from_utf8(row.key.clone()).unwrap(), row.value.clone(), 0).await.unwrap();
    }
    // This key was written after the copy began, so the copy does not include it.
    let pinned = source.revision;
    real.put("by-dev/9999", "too late", 0).await.unwrap();
    write_state_file(&fixture, source.cluster_id, target.cluster_id, pinned, &last, 100);
    fixture.copy("import", &[]).await.fails_with(1, "the source has changed");
    assert_eq!(roost.get_prefix("by-dev").await.unwrap().len(), 100);
    let copied = fixture.copy("import", &["--allow-changes"]).await;
    assert!(copied.stderr.contains("resuming after 100 keys"), "{copied:?}");
    let copied = copied.json();
    assert_eq!(
        (&copied["resumed"], &copied["revision"], &copied["keys"]),
        (&true.into(), &pinned.into(), &(KEYS + 1).into())
    );
    assert_eq!(pairs(roost.get_prefix("by-dev").await.unwrap()), pairs(rows));

    // The state file of another copy is rejected.
    write_state_file(&fixture, source.cluster_id, 7, pinned, &last, 100);
    fixture.copy("import", &[]).await.fails_with(1, "another copy");
    // A copy cannot resume when its revision was compacted.
    write_state_file(&fixture, source.cluster_id, target.cluster_id, pinned, &last, 100);
    let revision = cluster_of(&real).await.revision;
    timed(real.kv.clone().compact(CompactionRequest { revision, physical: true })).await.unwrap();
    fixture.copy("import", &[]).await.fails_with(1, "--restart --overwrite");
    let again = fixture.copy("import", &["--restart", "--overwrite", "--yes"]).await.json();
    assert_eq!((&again["resumed"], &again["keys"]), (&false.into(), &(KEYS + 2).into()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_milvus_is_not_copied_without_its_catalogue_or_its_log() {
    let (fixture, real, roost) = Fixture::start().await;
    real.put("by-dev/meta/streamingnode-meta/wal/0", "state", 0).await.unwrap();
    fixture.copy("import", &[]).await.fails_with(1, "lacks Milvus' catalogue");
    real.put("by-dev/meta/root-coord/database/1", "default", 0).await.unwrap();
    real.put("woodpecker/logs/0", "log", 0).await.unwrap();
    fixture.copy("import", &[]).await.fails_with(1, "--prefix woodpecker/");
    fixture.copy("import", &["--dry-run", "--partial"]).await.ok();
    roost.put("woodpecker/logs/0", "log", 0).await.unwrap();
    assert_eq!(fixture.copy("import", &[]).await.json()["keys"], 2);
}

//! Tests the quarantine after a restore: no channel is assigned until the old streaming nodes have exited and
//! Woodpecker's metadata matches its files.

use std::fs;
use std::path::Path;
use std::time::{Instant, UNIX_EPOCH};

use roost::pb::etcd::api::request_op::Request;
use roost::pb::etcd::api::{PutRequest, RequestOp, TxnRequest};
use roost::state::physical_ms;
use serde_json::Value;
use tonic::Code;

use crate::support::config::Settings;
use crate::support::etcd::{EtcdClient, RealEtcd, enabled};
use crate::support::sim::Sim;
use crate::support::{Cluster, ctl, soon};

const TTL_S: u64 = 2;
/// The log id counter of a Woodpecker with a different key prefix.
const LOG_IDS: &str = "by-dev/wal/logidgen";
const SEGMENTS: &str = "woodpecker/logs/a/segments/";
const KEYS: [&str; 3] = [
    "by-dev/meta/streamingnode-meta/wal/a/consume-checkpoint",
    "woodpecker/logs/a/segments/1",
    "by-dev/wal/logs/a/segments/1",
];

/// Returns the terms of the channels that the simulated nodes have open.
async fn terms(sim: &Sim) -> Vec<i64> {
    let nodes = sim.nodes().await.unwrap_or_default();
    nodes.iter().flat_map(|node| &node.channels).map(|channel| channel.term).collect()
}

async fn start_streaming_nodes(cluster: &Cluster, ttl_s: u64) -> Sim {
    // Milvus 2.6 nodes get no channel once Woodpecker has keys under the root path.
    let sim = cluster.start_sim(9, &["--register=etcd", &format!("--ttl={ttl_s}"), "--milvus-version=3.0.0"]);
    soon("all channels are open", async || (terms(&sim).await.len() == 16).then_some(())).await;
    sim
}

fn on_store(store: &Path) -> Settings {
    let mut settings = enabled();
    settings.push(("ROOST_OBJECT_STORAGE_KIND", "local".to_owned()));
    settings.push(("ROOST_OBJECT_STORAGE_ROOT_PATH", store.display().to_string()));
    settings.push(("ROOST_OBJECT_STORAGE_GC_HEARTBEAT_MS", "100".to_owned()));
    settings
}

/// Starts a node with a local store, in which Woodpecker has written the first segment of one WAL.
async fn start_with_local_wal(store: &Path) -> (Cluster, EtcdClient) {
    let cluster = Cluster::start_with(1, on_store(store)).await;
    let etcd = EtcdClient::new(&cluster.addrs(1).client);
    etcd.wait_ready().await;
    // The WAL has id 1, and its segment 0 is active.
    etcd.put("woodpecker/logs/a", [8, 1], 0).await.unwrap();
    etcd.put(&format!("{SEGMENTS}0"), "", 0).await.unwrap();
    write_segment(store, 0);
    (cluster, etcd)
}

fn write_segment(store: &Path, number: u32) {
    let dir = store.join(format!("wp/files/wp/1/{number}"));
    fs::create_dir_all(&dir).unwrap();
    fs::write(dir.join("data.log"), "rows").unwrap();
}

async fn segments(etcd: &EtcdClient) -> Option<Vec<u32>> {
    let rows = etcd.get_prefix(SEGMENTS).await.ok()?;
    rows.iter().map(|row| str::from_utf8(&row.key[SEGMENTS.len()..]).ok()?.parse().ok()).collect()
}

async fn is_assigned_after_restore(sim: &Sim) -> bool {
    terms(sim).await.iter().any(|term| *term > 1 << 20)
}

async fn restore_in_place(cluster: &mut Cluster, file: &str) {
    cluster.kill_all();
    let at = cluster.addrs(1);
    let member = format!("--member=id=1,peer={},client={},internal={}", at.peer, at.client, at.internal);
    let data_dir = format!("--data-dir={}", cluster.node(1).data_dir().display());
    ctl::run(&[], &["--yes", "snapshot", "restore", file, "--node-id=1", &member, &data_dir]).await.ok();
}

/// Returns a restored cluster that has not started yet, and the streaming nodes of the old one.
async fn restore_with_old_nodes(ttl_s: u64) -> (Cluster, Sim) {
    let mut cluster = Cluster::start_with(1, enabled()).await;
    let sim = start_streaming_nodes(&cluster, ttl_s).await;
    let etcd = EtcdClient::new(&cluster.addrs(1).client);
    for key in KEYS {
        etcd.put(key, "of the backup", 0).await.unwrap();
    }
    etcd.put(LOG_IDS, "16", 0).await.unwrap();
    let file = cluster.home().join("backup.roost").display().to_string();
    cluster.ctl(&["snapshot", "save", &file]).await.ok();
    restore_in_place(&mut cluster, &file).await;
    (cluster, sim)
}

/// The sessions outlast the test, so that a slow machine cannot miss the quarantine.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_quarantine_is_a_problem() {
    let (mut cluster, _sim) = restore_with_old_nodes(60).await;
    cluster.start_all();
    cluster.wait_for_problem("restore_unfinished").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_streaming_nodes_have_ended_before_their_keys_change_or_a_channel_is_assigned() {
    let (mut cluster, sim) = restore_with_old_nodes(TTL_S).await;
    let etcd = EtcdClient::new(&cluster.addrs(1).client);
    let started = Instant::now();
    let may_have_ended = || started.elapsed().as_secs() >= 2 * TTL_S;
    cluster.start_all();
    soon("other keys are written", async || etcd.put("other/logs/a", "value", 0).await.ok()).await;
    soon("the quarantine ends", async || {
        let is_assigned = is_assigned_after_restore(&sim).await;
        assert!(!is_assigned || may_have_ended(), "a channel is assigned");
        for key in KEYS {
            match etcd.put(key, "of an old node", 0).await {
                Ok(_) => assert!(may_have_ended(), "{key} is written"),
                Err(status) => assert_eq!(status.code(), Code::Unavailable, "{status}"),
            }
        }
        is_assigned.then_some(())
    })
    .await;
    etcd.put(KEYS[0], "of a new node", 0).await.unwrap();
    assert_ne!(etcd.get_prefix(LOG_IDS).await.unwrap()[0].value, b"16", "the ids of later logs are skipped");
}

/// Returns a cluster whose WAL is not Woodpecker, its streaming nodes, and a snapshot of it.
async fn start_with_snapshot(store: &Path) -> (Cluster, Sim, String) {
    let cluster = Cluster::start_with(1, on_store(store)).await;
    let sim = start_streaming_nodes(&cluster, TTL_S).await;
    let file = cluster.home().join("backup.roost").display().to_string();
    cluster.ctl(&["snapshot", "save", &file]).await.ok();
    (cluster, sim, file)
}

async fn wait_for_report(cluster: &Cluster, text: &str) {
    soon(text, async || cluster.ctl(&["problems"]).await.stdout.contains(text).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_takes_no_wal_while_the_original_runs_and_continues_its_timestamps() {
    let store = tempfile::tempdir().unwrap();
    let (mut original, _sim, file) = start_with_snapshot(store.path()).await;
    let issued_ms = physical_ms(original.client(1).timestamp().await.unwrap());
    let path = fs::read_dir(store.path().join("roost_clusters")).unwrap().map(|entry| entry.unwrap().path());
    let path = path.min().unwrap();
    let mut copy = Cluster::prepare(1, on_store(store.path()));
    restore_in_place(&mut copy, &file).await;
    copy.start_all();
    wait_for_report(&copy, "still uses the same root path").await;

    // The original's clock has leapt before its end, so the marker would also be fresh for hours.
    original.kill_all();
    let mut marker: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
    assert!(marker["tso_bound_ms"].as_u64() > Some(issued_ms), "{marker}");
    for field in ["tso_bound_ms", "written_ms", "fresh_until_ms"] {
        marker[field] = (marker[field].as_u64().unwrap() + 8 * 3_600_000).into();
    }
    // The copy must not read a half-written marker.
    fs::write(store.path().join("marker"), marker.to_string()).unwrap();
    fs::rename(store.path().join("marker"), &path).unwrap();
    let _nodes = start_streaming_nodes(&copy, TTL_S).await;
    let next_ms = physical_ms(copy.client(1).timestamp().await.unwrap());
    assert!(Some(next_ms) >= marker["tso_bound_ms"].as_u64(), "{next_ms} is below {marker}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_marker_only_an_operator_takes_the_wal_over() {
    let store = tempfile::tempdir().unwrap();
    let (mut cluster, sim, file) = start_with_snapshot(store.path()).await;
    cluster.ctl(&["--yes", "backup", "take-over"]).await.fails_with(1, "does not wait");
    restore_in_place(&mut cluster, &file).await;
    fs::remove_dir_all(store.path().join("roost_clusters")).unwrap();
    cluster.start_all();
    wait_for_report(&cluster, "backup take-over").await;
    assert!(!is_assigned_after_restore(&sim).await);
    cluster.ctl(&["--yes", "backup", "take-over"]).await.ok();
    soon("channels are assigned", async || is_assigned_after_restore(&sim).await.then_some(())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_local_wal_is_replayed_and_only_an_operator_skips_one() {
    tokio::join!(restore_with_local_wal(true), restore_with_local_wal(false));
}

async fn restore_with_local_wal(has_files: bool) {
    let store = tempfile::tempdir().unwrap();
    let (mut cluster, etcd) = start_with_local_wal(store.path()).await;
    let sim = start_streaming_nodes(&cluster, TTL_S).await;
    let file = cluster.home().join("backup.roost").display().to_string();
    cluster.ctl(&["snapshot", "save", &file]).await.ok();
    for number in 1..=2 {
        write_segment(store.path(), number);
    }
    if !has_files {
        fs::remove_dir_all(store.path().join("wp")).unwrap();
    }
    restore_in_place(&mut cluster, &file).await;
    cluster.start_all();
    if !has_files {
        wait_for_report(&cluster, "backup skip-wal").await;
        cluster.ctl(&["backup", "skip-wal"]).await.fails_with(5, "no file of Woodpecker");
        assert!(!is_assigned_after_restore(&sim).await);
        assert_eq!(segments(&etcd).await, Some(vec![0]));
        cluster.ctl(&["--yes", "backup", "skip-wal"]).await.ok();
    }
    soon("channels are assigned", async || is_assigned_after_restore(&sim).await.then_some(())).await;
    let found = soon("the keys are read", async || segments(&etcd).await).await;
    if has_files {
        assert_eq!(found, [0, 1, 2])
    } else {
        assert!(matches!(found[..], [0, skipped] if skipped >= 4096), "{found:?}")
    }
    cluster.ctl(&["--yes", "backup", "skip-wal"]).await.fails_with(1, "no part of the WAL");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_undone_export_finds_the_segments_that_milvus_has_written() {
    let store = tempfile::tempdir().unwrap();
    let (target, (cluster, etcd)) = tokio::join!(RealEtcd::start(), start_with_local_wal(store.path()));
    cluster.client(1).create("gone").await.unwrap();
    cluster.ctl(&["--yes", "collection", "drop", "gone"]).await.ok();
    cluster.ctl(&["export", "milvus", "--etcd", &target.endpoint()]).await.fails_with(5, "can no longer be undropped");
    cluster.ctl(&["--yes", "export", "milvus", "--etcd", &target.endpoint()]).await.ok();
    write_segment(store.path(), 1);
    cluster.ctl(&["--yes", "export", "undo"]).await.ok();
    soon("the segment has a key", async || segments(&etcd).await.filter(|found| *found == [0, 1])).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_export_waits_for_the_replay_of_what_milvus_has_written() {
    let store = tempfile::tempdir().unwrap();
    let (cluster, etcd) = start_with_local_wal(store.path()).await;
    let target = Cluster::start_with(1, [enabled(), vec![("ROOST_ETCD_ROOT_PATH", "unused".into())]].concat()).await;
    let export = ["export", "milvus", "--etcd", &target.addrs(1).client];
    drop(start_streaming_nodes(&cluster, TTL_S).await);
    soon("the nodes' sessions have expired", async || (cluster.ctl(&export).await.code == 0).then_some(())).await;
    write_segment(store.path(), 1);
    cluster.ctl(&["--yes", "export", "undo"]).await.ok();
    soon("the segment has a key", async || segments(&etcd).await.filter(|found| *found == [0, 1])).await;

    let dry_run = [&export[..], &["--dry-run"]].concat();
    let is_refused = async || cluster.ctl(&dry_run).await.stderr.contains("not replayed").then_some(());
    soon("the refusal outlasts the quarantine", is_refused).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn woodpecker_numbers_the_logs_of_a_new_cluster_behind_those_of_an_earlier_one() {
    let cluster = Cluster::start_with(1, enabled()).await;
    let mut etcd = EtcdClient::new(&cluster.addrs(1).client);
    etcd.wait_ready().await;
    let put = |name| {
        let put = PutRequest { key: format!("by-dev/wal/{name}").into(), value: b"0".into(), ..Default::default() };
        RequestOp { request: Some(Request::RequestPut(put)) }
    };
    let success = ["instance", "version", "logidgen", "quorumidgen"].map(put).into();
    let began_ms = UNIX_EPOCH.elapsed().unwrap().as_millis();
    etcd.kv.txn(TxnRequest { success, ..Default::default() }).await.unwrap();
    let counter = String::from_utf8(etcd.get(LOG_IDS).await.unwrap().unwrap().value).unwrap();
    assert!(counter.parse::<u128>().unwrap() >= began_ms, "{counter}");
}

//! Garbage collection deletes only the files of its own cluster, and nothing while recorded files are missing.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::Value;

use super::RECOVERY;
use super::files::files_in;
use super::life::{Life, NAME};
use crate::http::get;
use crate::support::config::Settings;
use crate::support::{Cluster, Ran, ctl, eventually, soon};

const DRY_RUN: &str = "gc run --dry-run --wait";
/// Makes the marker of a stopped cluster stale at once.
const QUICK_HEARTBEAT: (&str, &str) = ("ROOST_OBJECT_STORAGE_GC_HEARTBEAT_MS", "100");

fn settings(changes: &[(&'static str, &str)]) -> Settings {
    let eager =
        [("ROOST_OBJECT_STORAGE_GC_DROP_TOLERANCE_MS", "0"), ("ROOST_OBJECT_STORAGE_GC_MISSING_TOLERANCE_MS", "0")];
    eager.iter().chain(changes).map(|(name, value)| (*name, (*value).to_owned())).collect()
}

/// Prepares a cluster of one node on this store.
fn on(store: &Path, changes: &[(&'static str, &str)]) -> Cluster {
    let place = [("ROOST_OBJECT_STORAGE_KIND", "local"), ("ROOST_OBJECT_STORAGE_ROOT_PATH", store.to_str().unwrap())];
    Cluster::prepare(1, settings(&[&place, changes].concat()))
}

async fn started(mut cluster: Cluster) -> Cluster {
    cluster.start_all();
    cluster.ready().await;
    // This command changes nothing. It succeeds once the apply version has risen, and ids begin at the time.
    soon("the apply version rises", async || (run(&cluster, "gc resume").await.code == 0).then_some(())).await;
    cluster
}

async fn run(cluster: &Cluster, line: &str) -> Ran {
    cluster.ctl(&format!("-y -o json --timeout 60s {line}").split(' ').collect::<Vec<_>>()).await
}

async fn backup(cluster: &Cluster) -> PathBuf {
    let file = cluster.home().join("backup.roost");
    run(cluster, &format!("snapshot save {}", file.display())).await.ok();
    file
}

async fn restored(mut cluster: Cluster, file: &Path) -> Cluster {
    let (at, dir) = (cluster.at(1), cluster.node(1).data_dir());
    let member = format!("id=1,peer={},client={},internal={}", at.peer, at.client, at.internal);
    let line =
        format!("-y snapshot restore {} --data-dir {} --node-id 1 --member {member}", file.display(), dir.display());
    ctl::run(&[], &line.split(' ').collect::<Vec<_>>()).await.ok();
    started(cluster).await
}

/// Waits until DataCoord's check of health has this state, and a message with this text.
async fn health_is(cluster: &Cluster, state: &str, text: &str) {
    soon(&format!("DataCoord is {state}: {text}"), async || {
        let health: Value = serde_json::from_str(&run(cluster, "health").await.stdout).ok()?;
        let check = health["checks"].as_array()?.iter().find(|check| check["name"] == "datacoord")?;
        (check["state"] == state && check["message"].as_str()?.contains(text)).then_some(())
    })
    .await;
}

async fn metric_is(cluster: &Cluster, name: &str, holds: impl Fn(u64) -> bool) {
    soon(name, async || {
        let (_, text) = get(&cluster.at(1).http, "/metrics").await;
        let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())?;
        holds(value).then_some(())
    })
    .await;
}

/// Writes a file with an id of this cluster, as its streaming node would.
async fn write_file(cluster: &Cluster, store: &Path) -> PathBuf {
    cluster.client(1).create("books").await.unwrap();
    let id = cluster.client(1).describe("books").await.unwrap().collection_id;
    let folder = store.join(format!("insert_log/{id}/{id}/{id}/0"));
    fs::create_dir_all(&folder).unwrap();
    fs::write(folder.join("1"), "rows").unwrap();
    folder.join("1")
}

async fn release(cluster: &Cluster) {
    soon("deletions are released", async || {
        run(cluster, DRY_RUN).await.ok();
        (run(cluster, "gc release").await.code == 0).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_younger_cluster_keeps_the_files_of_an_older_one_that_has_no_marker() {
    let store = tempfile::tempdir().unwrap();
    let older = started(Cluster::prepare(1, Settings::new())).await;
    let foreign = write_file(&older, store.path()).await;
    let younger = started(on(store.path(), &[QUICK_HEARTBEAT])).await;
    let own = write_file(&younger, store.path()).await;
    run(&younger, "gc run --wait").await.ok();
    assert!(foreign.exists() && own.exists());
    health_is(&younger, "Degraded", "another cluster has written").await;
    metric_is(&younger, "roost_gc_held", |held| held == 1).await;
    metric_is(&younger, "roost_gc_failed_runs", |runs| runs == 1).await;

    release(&younger).await;
    run(&younger, "gc run --wait").await.ok();
    assert!(foreign.exists() && !own.exists());
    health_is(&younger, "Healthy", "").await;
    metric_is(&younger, "roost_gc_last_complete_timestamp_seconds", |time| time > 0).await;

    run(&younger, DRY_RUN).await.ok();
    run(&younger, "gc release --adopt").await.ok();
    run(&younger, "gc run --wait").await.ok();
    assert!(!foreign.exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_copy_and_its_original_hold_each_other_until_one_is_stopped() {
    let store = tempfile::tempdir().unwrap();
    let mut original = started(on(store.path(), &[(QUICK_HEARTBEAT.0, "3600000")])).await;
    health_is(&original, "Healthy", "").await;
    let copy = restored(on(store.path(), &[QUICK_HEARTBEAT]), &backup(&original).await).await;
    health_is(&copy, "Degraded", "restored from a backup: look at `roostctl gc run --dry-run --wait`").await;
    run(&copy, DRY_RUN).await.ok();
    for line in ["gc release", "gc release --adopt"] {
        run(&copy, line).await.refused(1, "another cluster still uses the same root path");
    }

    original.node(1).settings.push((QUICK_HEARTBEAT.0, QUICK_HEARTBEAT.1.to_owned()));
    original.restart(1);
    health_is(&original, "Degraded", "another cluster uses the same root path").await;
    original.kill_all();
    release(&copy).await;
    health_is(&copy, "Healthy", "").await;

    original.start_all();
    health_is(&copy, "Degraded", "another cluster uses the same root path").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_that_cannot_be_reached_shows_in_health_and_metrics() {
    let home = tempfile::tempdir().unwrap();
    let store = home.path().join("files");
    let cluster = started(on(&store, &[QUICK_HEARTBEAT])).await;
    health_is(&cluster, "Degraded", "the object store cannot be listed").await;
    metric_is(&cluster, "roost_gc_store_unreachable", |value| value == 1).await;
    fs::create_dir(&store).unwrap();
    health_is(&cluster, "Healthy", "").await;
    metric_is(&cluster, "roost_gc_store_unreachable", |value| value == 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_whose_files_were_collected_is_not_released() {
    let mut life = Life::begin_with(settings(&[QUICK_HEARTBEAT]), 30).await;
    life.index().await;
    for first in [0, 100] {
        life.insert(first..first + 100, 0).await;
        life.flush().await;
    }
    life.indexed(200).await;
    let (file, named) = (backup(&life.cluster).await, life.records().await.files);
    eventually("the segments are merged, and their files deleted", RECOVERY, async || {
        run(&life.cluster, &format!("compaction run {NAME}")).await;
        run(&life.cluster, "gc run --wait").await;
        named.iter().any(|file| !file.exists()).then_some(())
    })
    .await;
    life.cluster.kill_all();
    let left = files_in(life.store.path());

    let copy = restored(on(life.store.path(), &[QUICK_HEARTBEAT]), &file).await;
    run(&copy, "gc release").await.refused(1, "restored from a backup");
    let dry = run(&copy, DRY_RUN).await.json();
    let collection = format!("default.{NAME}");
    run(&copy, "gc release").await.refused(1, &format!("missing in the object store, of {collection}"));
    assert!(dry["missing_files"].as_u64() > Some(0) && dry["incomplete_collections"][0] == *collection, "{dry}");
    health_is(&copy, "Degraded", "drop the collections").await;
    assert!(left.iter().all(|file| file.exists()));

    copy.client(1).remove(NAME).await.unwrap();
    metric_is(&copy, "roost_gc_dropped_segments", |segments| segments > 0).await;
    release(&copy).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_schedule_changes_while_the_node_runs() {
    let store = tempfile::tempdir().unwrap();
    let cluster = started(on(store.path(), &[("ROOST_OBJECT_STORAGE_GC_ENABLED", "false")])).await;
    let runs = async || run(&cluster, "gc list").await.json()["runs"].as_array().unwrap().clone();
    run(&cluster, "config set object_storage.gc_interval_ms=1s object_storage.gc_scan_interval_ms=1s").await.ok();
    assert!(runs().await.is_empty());
    run(&cluster, "config set dataCoord.enableGarbageCollection=true").await.ok();
    let is_scan = |run: &Value| run["scan"] == true && run["state"] == "completed";
    soon("a scheduled scan is complete", async || runs().await.iter().any(is_scan).then_some(())).await;
}

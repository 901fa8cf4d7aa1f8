//! Garbage collection deletes only the files of its own cluster, and nothing while recorded files are missing.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use roost::pb::data::GcConfirmRequest;
use roost_state_machine::state::physical_ms;
use serde_json::Value;

use super::TIMEOUT;
use super::files::files_in;
use super::leader::call;
use super::life::{NAME, TestEnv};
use super::storage_v3::{self, V2};
use crate::http::get;
use crate::support::config::Settings;
use crate::support::failing_disk::FailingDisk;
use crate::support::{Cluster, CmdOutput, ctl, eventually, soon};

const DRY_RUN: &str = "gc run --dry-run --wait";
/// Makes the marker of a stopped cluster stale at once.
const QUICK_HEARTBEAT: (&str, &str) = ("ROOST_OBJECT_STORAGE_GC_HEARTBEAT_MS", "100");

fn settings(changes: &[(&'static str, &str)]) -> Settings {
    let eager =
        [("ROOST_OBJECT_STORAGE_GC_DROP_TOLERANCE_MS", "0"), ("ROOST_OBJECT_STORAGE_GC_MISSING_TOLERANCE_MS", "0")];
    eager.iter().chain(changes).map(|(name, value)| (*name, (*value).to_owned())).collect()
}

/// Prepares a cluster of one node on this store.
fn prepare_on(store: &Path, changes: &[(&'static str, &str)]) -> Cluster {
    let storage = [("ROOST_OBJECT_STORAGE_KIND", "local"), ("ROOST_OBJECT_STORAGE_ROOT_PATH", store.to_str().unwrap())];
    Cluster::prepare(1, settings(&[&storage, changes].concat()))
}

async fn start(mut cluster: Cluster) -> Cluster {
    cluster.start_all();
    cluster.ready().await;
    // This no-op succeeds once the apply version has been raised, after which ids start from the current time.
    soon("the apply version rises", async || (run(&cluster, "gc resume").await.code == 0).then_some(())).await;
    cluster
}

async fn run(cluster: &Cluster, line: &str) -> CmdOutput {
    cluster.ctl(&format!("-y -o json --timeout 60s {line}").split(' ').collect::<Vec<_>>()).await
}

async fn backup(cluster: &Cluster) -> PathBuf {
    let file = cluster.home().join("backup.roost");
    run(cluster, &format!("snapshot save {}", file.display())).await.ok();
    file
}

async fn restore(mut cluster: Cluster, file: &Path) -> Cluster {
    let at = cluster.addrs(1);
    let dir = cluster.node(1).data_dir().display().to_string();
    let member = format!("id=1,peer={},client={},internal={}", at.peer, at.client, at.internal);
    let line = format!("-y snapshot restore --force {} --data-dir {dir} --node-id 1 --member {member}", file.display());
    ctl::run(&[], &line.split(' ').collect::<Vec<_>>()).await.ok();
    start(cluster).await
}

/// Waits until DataCoord's health check reports this state and a message with this text.
async fn wait_for_health(cluster: &Cluster, state: &str, text: &str) {
    soon(&format!("DataCoord is {state}: {text}"), async || {
        let health: Value = serde_json::from_str(&run(cluster, "health").await.stdout).ok()?;
        let check = health["checks"].as_array()?.iter().find(|check| check["name"] == "datacoord")?;
        (check["state"] == state && check["message"].as_str()?.contains(text)).then_some(())
    })
    .await;
}

async fn wait_for_metric(cluster: &Cluster, name: &str, predicate: impl Fn(u64) -> bool) {
    soon(name, async || {
        let (_, text) = get(&cluster.addrs(1).http, "/metrics").await;
        let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())?;
        predicate(value).then_some(())
    })
    .await;
}

/// Writes a file with an id of this cluster, as its streaming node would.
async fn write_file(cluster: &Cluster, store: &Path) -> PathBuf {
    cluster.client(1).create("books").await.unwrap();
    let id = cluster.client(1).describe("books").await.unwrap().collection_id;
    let dir = store.join(format!("insert_log/{id}/{id}/{id}/0"));
    fs::create_dir_all(&dir).unwrap();
    fs::write(dir.join("1"), "rows").unwrap();
    dir.join("1")
}

/// A restored cluster refuses until its quarantine has ended, which takes 31 s.
async fn release_gc(cluster: &Cluster) {
    eventually("deletions are released", TIMEOUT, async || {
        run(cluster, DRY_RUN).await.ok();
        (run(cluster, "gc release").await.code == 0).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_younger_cluster_keeps_the_files_of_an_older_one_that_has_no_marker() {
    let store = tempfile::tempdir().unwrap();
    let older = start(Cluster::prepare(1, Settings::new())).await;
    let foreign = write_file(&older, store.path()).await;
    let younger = start(prepare_on(store.path(), &[QUICK_HEARTBEAT])).await;
    let own_file = write_file(&younger, store.path()).await;
    run(&younger, "gc run --wait").await.ok();
    assert!(foreign.exists() && own_file.exists());
    wait_for_health(&younger, "Degraded", "another cluster has written").await;
    wait_for_metric(&younger, "roost_gc_held", |held| held == 1).await;
    wait_for_metric(&younger, "roost_gc_failed_runs", |runs| runs == 1).await;

    release_gc(&younger).await;
    run(&younger, "gc run --wait").await.ok();
    assert!(foreign.exists() && !own_file.exists());
    wait_for_health(&younger, "Healthy", "").await;
    wait_for_metric(&younger, "roost_gc_last_complete_timestamp_seconds", |time| time > 0).await;

    run(&younger, DRY_RUN).await.ok();
    run(&younger, "gc release --adopt").await.ok();
    run(&younger, "gc run --wait").await.ok();
    assert!(!foreign.exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_copy_and_its_original_hold_each_other_until_one_is_stopped() {
    let store = tempfile::tempdir().unwrap();
    let mut original = start(prepare_on(store.path(), &[(QUICK_HEARTBEAT.0, "3600000")])).await;
    wait_for_health(&original, "Healthy", "").await;
    let copy = restore(prepare_on(store.path(), &[QUICK_HEARTBEAT]), &backup(&original).await).await;
    wait_for_health(&copy, "Degraded", "restored from a backup: look at `roostctl gc run --dry-run --wait`").await;
    run(&copy, DRY_RUN).await.ok();
    for line in ["gc release", "gc release --adopt"] {
        run(&copy, line).await.fails_with(1, "another cluster still uses the same root path");
    }

    original.node(1).settings.push((QUICK_HEARTBEAT.0, QUICK_HEARTBEAT.1.to_owned()));
    original.restart(1);
    wait_for_health(&original, "Degraded", "another cluster uses the same root path").await;
    original.kill_all();
    release_gc(&copy).await;
    wait_for_health(&copy, "Healthy", "").await;

    original.start_all();
    wait_for_health(&copy, "Degraded", "another cluster uses the same root path").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_that_cannot_be_reached_shows_in_health_and_metrics() {
    let home = tempfile::tempdir().unwrap();
    let store = home.path().join("files");
    let cluster = start(prepare_on(&store, &[QUICK_HEARTBEAT])).await;
    wait_for_health(&cluster, "Degraded", "the object store cannot be listed").await;
    wait_for_metric(&cluster, "roost_gc_store_unreachable", |value| value == 1).await;
    fs::create_dir(&store).unwrap();
    wait_for_health(&cluster, "Healthy", "").await;
    wait_for_metric(&cluster, "roost_gc_store_unreachable", |value| value == 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_whose_files_were_collected_is_not_released() {
    let mut env = TestEnv::start_with(settings(&[QUICK_HEARTBEAT]), 30).await;
    env.create_index().await;
    for first in [0, 100] {
        env.insert(first..first + 100, 0).await;
        env.flush().await;
    }
    env.wait_indexed(200).await;
    let file = backup(&env.cluster).await;
    let referenced = env.records().await.files;
    eventually("the segments are merged, and their files deleted", TIMEOUT, async || {
        run(&env.cluster, &format!("compaction run {NAME}")).await;
        run(&env.cluster, "gc run --wait").await;
        referenced.iter().any(|file| !file.exists()).then_some(())
    })
    .await;
    env.cluster.kill_all();
    let left = files_in(env.store.path());

    let copy = restore(prepare_on(env.store.path(), &[QUICK_HEARTBEAT]), &file).await;
    run(&copy, "gc release").await.fails_with(1, "restored from a backup");
    let dry = run(&copy, DRY_RUN).await.json();
    let collection = format!("default.{NAME}");
    run(&copy, "gc release").await.fails_with(1, &format!("missing in the object store, of {collection}"));
    assert!(dry["missing_files"].as_u64() > Some(0) && dry["incomplete_collections"][0] == *collection, "{dry}");
    wait_for_health(&copy, "Degraded", "drop the collections").await;
    assert!(left.iter().all(|file| file.exists()));

    copy.client(1).remove(NAME).await.unwrap();
    wait_for_metric(&copy, "roost_gc_dropped_segments", |segments| segments > 0).await;
    release_gc(&copy).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_schedule_changes_while_the_node_runs() {
    let store = tempfile::tempdir().unwrap();
    let cluster = start(prepare_on(store.path(), &[("ROOST_OBJECT_STORAGE_GC_ENABLED", "false")])).await;
    let runs = async || run(&cluster, "gc list").await.json()["runs"].as_array().unwrap().clone();
    run(&cluster, "config set object_storage.gc_interval_ms=1s object_storage.gc_scan_interval_ms=1s").await.ok();
    assert!(runs().await.is_empty());
    run(&cluster, "config set dataCoord.enableGarbageCollection=true").await.ok();
    let is_scan = |run: &Value| run["scan"] == true && run["state"] == "completed";
    soon("a scheduled scan is complete", async || runs().await.iter().any(is_scan).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_schedule_goes_on_after_the_clock_was_a_year_ahead() {
    const DAY_MS: u64 = 86_400_000;
    let store = tempfile::tempdir().unwrap();
    let mut cluster = prepare_on(store.path(), &[("ROOST_OBJECT_STORAGE_GC_INTERVAL_MS", "1000")]);
    let machine = FailingDisk::attach(cluster.node(1));
    let cluster = start(cluster).await;
    let timestamp_ms = async || cluster.client(1).timestamp().await.ok().map(physical_ms);
    let last_run = async || {
        let list = run(&cluster, "gc list").await.json();
        list["runs"].as_array()?.iter().filter_map(|run| run["id"].as_u64()).max()
    };
    // One run may have been due already.
    let wait_for_runs = async || {
        let before = soon("a run", last_run).await;
        soon("two more runs", async || last_run().await.filter(|id| *id > before + 1)).await;
    };
    let before_ms = soon("a timestamp", timestamp_ms).await;
    machine.set_clock_ahead(Duration::from_millis(365 * DAY_MS));
    soon("timestamps follow the clock", async || timestamp_ms().await.filter(|ms| *ms > before_ms + DAY_MS)).await;
    wait_for_runs().await;
    machine.set_clock_ahead(Duration::ZERO);
    cluster.wait_for_problem("clock_ahead").await;
    wait_for_runs().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_needed_files_stay_and_none_outlives_its_collection() {
    let mut env = storage_v3::start(V2).await;
    storage_v3::fill(&mut env, V2).await;
    storage_v3::delete_and_compact(&mut env, 0..100).await;
    storage_v3::rewrite(&mut env, V2).await;
    // A lost worker leaves such a file.
    let partition_id = env.partition_id("_default").await;
    let orphan = env.store.path().join(format!("insert_log/{}/{partition_id}/1/0/2", env.collection_id));
    fs::create_dir_all(orphan.parent().unwrap()).unwrap();
    fs::write(&orphan, "").unwrap();
    storage_v3::collect_all(&mut env).await;
    assert!(!orphan.exists());
    env.load().await;
    env.check_rows("loaded from the files that are left").await;

    env.ctl("config set object_storage.gc_drop_tolerance_ms=0 object_storage.gc_missing_tolerance_ms=0").await;
    env.ctl(&format!("collection drop {NAME}")).await;
    let request = GcConfirmRequest { collection_id: env.collection_id, partition_id: -1 };
    eventually("no record and no file is left", TIMEOUT, async || {
        run(&env.cluster, "gc run --wait").await.ok();
        let is_confirmed = call!(env, datacoord.gc_confirm(request)).gc_finished;
        (is_confirmed && files_in(env.store.path()).is_empty()).then_some(())
    })
    .await;
    env.finish().await;
}

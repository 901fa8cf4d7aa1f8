//! Tests that a backup's files survive compaction and garbage collection.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::process::Command;

use roost::pb::sim::Power;

use super::TIMEOUT;
use super::leader::call;
use super::life::{NAME, TestEnv};
use super::slow_logs::new_field;
use super::upgrade::{DATA, STREAMING};
use crate::backup::{run_offline, settings};
use crate::support::{Cluster, etcd, eventually};

impl TestEnv {
    /// Returns the report of `problems`.
    async fn wait_for_replayed_drop(&self) -> String {
        let report =
            async || Some(self.cluster.ctl(&["problems"]).await.stdout).filter(|text| text.contains("cannot reopen"));
        eventually("the drop is replayed", TIMEOUT, report).await
    }

    /// Waits until the WALs are replayed, and no collection differs from them.
    async fn wait_until_reopened(&self) {
        eventually("the restore is finished", TIMEOUT, async || {
            let channels = self.ctl("channel list").await;
            let are_assigned = channels["channels"].as_array()?.iter().all(|channel| channel["state"] == "assigned");
            let report = self.cluster.ctl(&["-o", "json", "problems"]).await.stdout;
            (are_assigned && report.contains("gc_held") && !report.contains("restore_unfinished")).then_some(())
        })
        .await;
        self.cluster.wait_for_broadcasts().await;
    }

    /// Makes a backup for which no streaming node flushes, and returns its name.
    async fn back_up_incompletely(&self) -> String {
        self.ctl("config set backup.flush_timeout_ms=100").await;
        self.set_role_power("streamingnode", Power::Crashed).await;
        let backup = self.ctl("backup now").await;
        self.set_role_power("streamingnode", Power::Running).await;
        assert!(backup["unflushed"].is_string(), "{backup}");
        backup["name"].as_str().unwrap().to_owned()
    }

    /// Compacts until no metadata references any of these files, and returns the files of the resulting segments.
    async fn compact_away(&mut self, files: &BTreeSet<PathBuf>) -> BTreeSet<PathBuf> {
        eventually("the segments are replaced", TIMEOUT, async || {
            let named = self.records().await.files;
            if !named.is_disjoint(files) {
                self.cluster.ctl(&["compaction", "run", NAME]).await;
                return None;
            }
            Some(named)
        })
        .await
    }

    async fn collect_until_gone(&mut self, files: &BTreeSet<PathBuf>) {
        eventually("garbage is collected", TIMEOUT, async || {
            self.cluster.ctl(&["gc", "run", "--wait"]).await;
            files.iter().all(|file| !file.exists()).then_some(())
        })
        .await;
    }

    /// Restores the named backup, or the newest if `name` is empty. Leaves the Milvus nodes crashed.
    pub(super) async fn restore_backup(&mut self, name: &[&str]) {
        self.power_all(Power::Crashed).await;
        self.cluster.kill_all();
        for id in 1..=3 {
            run_offline(&mut self.cluster, id, &[&["backup", "restore"], name].concat()).await.json();
        }
        self.cluster.start_all();
        self.cluster.ready().await;
    }

    pub(super) async fn power_all(&mut self, power: Power) {
        for node in self.sim.nodes().await.unwrap() {
            self.sim.power(node.number, power).await.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_keeps_its_files_until_it_is_removed() {
    let dir = tempfile::tempdir().unwrap();
    let mut settings = settings(dir.path(), 2);
    settings.push(("ROOST_OBJECT_STORAGE_GC_DROP_TOLERANCE_MS", "0".to_owned()));
    settings.push(("ROOST_OBJECT_STORAGE_GC_MISSING_TOLERANCE_MS", "0".to_owned()));
    let mut env = TestEnv::start_with(settings, 2).await;
    env.create_index().await;
    env.insert(0..3000, 0).await;
    env.flush().await;
    env.wait_indexed(3000).await;
    let first = env.ctl("backup now").await["name"].as_str().unwrap().to_owned();
    let first_files = env.check_files("at the backup").await;
    assert!(first_files.iter().any(|file| file.starts_with(env.store.path().join("index_files"))), "{first_files:?}");

    // No backup references the results of the first compaction.
    let intermediate = env.compact_away(&first_files).await;
    env.compact_away(&intermediate).await;
    env.wait_indexed(3000).await;
    env.collect_until_gone(&intermediate).await;
    let verified = env.ctl("backup verify").await;
    assert!(verified["files"].as_u64() >= Some(first_files.len() as u64), "{verified}");
    let second = env.ctl("backup now").await["name"].as_str().unwrap().to_owned();

    env.restore_backup(&[&first]).await;
    env.power_all(Power::Running).await;
    env.load().await;
    assert_eq!(env.check_rows("restored").await.len(), 3000);

    // The restored cluster keeps the files of its own backup, and those of the later backup that it knows nothing of.
    env.release().await;
    let intermediate = env.compact_away(&first_files).await;
    env.compact_away(&intermediate).await;
    eventually("the old cluster's marker is stale", TIMEOUT, async || {
        env.cluster.ctl(&["gc", "run", "--dry-run", "--wait"]).await;
        (env.cluster.ctl(&["--yes", "gc", "release", "--adopt"]).await.code == 0).then_some(())
    })
    .await;
    env.collect_until_gone(&intermediate).await;
    for name in [&first, &second] {
        assert_eq!(env.ctl(&format!("backup verify {name}")).await["missing_files"], 0);
    }

    let lost = first_files.first().unwrap();
    fs::remove_file(lost).unwrap();
    let found = env.cluster.ctl(&["backup", "verify", &first]).await.assert_code(1);
    assert!(found.stdout.contains(lost.strip_prefix(env.store.path()).unwrap().to_str().unwrap()), "{found:?}");
    for _ in 0..2 {
        env.ctl("backup now").await;
    }
    env.collect_until_gone(&first_files).await;
    assert_eq!(env.ctl("backup verify").await["missing_files"], 0);

    // A backup with missing files is restored only if it is named explicitly.
    let newest = env.ctl("backup now").await["name"].as_str().unwrap().to_owned();
    env.cluster.kill_all();
    fs::remove_dir_all(env.store.path().join("insert_log")).unwrap();
    run_offline(&mut env.cluster, 1, &["backup", "restore"]).await.fails_with(1, "files of the newest backup");
    let named = run_offline(&mut env.cluster, 1, &["backup", "restore", &newest]).await.ok();
    assert!(named.stderr.contains("the object store lacks"), "{named:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_field_does_not_get_the_column_of_one_that_a_restore_has_undone() {
    let dir = tempfile::tempdir().unwrap();
    let mut env = TestEnv::start_with(settings(dir.path(), 2), 2).await;
    env.insert(0..10, 0).await;
    env.ctl("backup now").await;
    let undone = new_field("undone");
    call!(env, milvus.add_collection_field(undone));
    env.insert(10..20, 0).await;

    env.restore_backup(&[]).await;
    for number in STREAMING {
        env.sim.power(number, Power::Running).await.unwrap();
    }
    let early = env.client().milvus.add_collection_field(new_field("other")).await.unwrap().into_inner();
    assert!(early.reason.contains("may not be saved yet"), "{early:?}");
    eventually("the replayed rows are flushed", TIMEOUT, async || env.sim.flush(env.collection_id).await.ok()).await;
    let status = env.client().milvus.add_collection_field(new_field("other")).await.unwrap().into_inner();
    assert!(status.reason.contains("after the restored backup"), "{status:?}");

    env.sim.power(DATA[0], Power::Running).await.unwrap();
    let other = new_field("other");
    call!(env, milvus.add_collection_field(other));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_collection_that_was_dropped_later_returns_writable_with_the_writes_before_the_backup() {
    let dir = tempfile::tempdir().unwrap();
    let mut env = TestEnv::start_with(settings(dir.path(), 2), 2).await;
    env.create_index().await;
    env.insert(0..100, 0).await;
    env.flush().await;
    env.load().await;
    env.delete(0..30).await;
    env.insert(100..110, 0).await;
    assert!(env.ctl("backup now").await["unflushed"].is_null());
    // The new channels must avoid those of this undrop.
    for verb in ["drop", "undrop", "drop"] {
        env.ctl(&format!("collection {verb} {NAME}")).await;
        env.cluster.wait_for_broadcasts().await;
    }

    env.restore_backup(&[]).await;
    env.power_all(Power::Running).await;
    env.wait_until_reopened().await;
    env.insert(110..120, 0).await;
    assert_eq!(env.check_rows("restored").await.len(), 90);
    env.flush().await;
    env.release().await;
    env.load().await;
    assert_eq!(env.check_rows("loaded from the files").await.len(), 90);
    env.ctl("doctor").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_undoes_the_drop_of_a_partition_and_a_new_field() {
    let dir = tempfile::tempdir().unwrap();
    let mut env = TestEnv::start_with(settings(dir.path(), 2), 2).await;
    env.create_index().await;
    let partition = env.ensure_partition("old").await;
    env.insert(0..100, partition).await;
    env.insert(100..110, 0).await;
    env.flush().await;
    env.ctl("backup now").await;
    env.insert(200..210, partition).await;
    env.drop_partition("old").await;
    let undone = new_field("undone");
    call!(env, milvus.add_collection_field(undone));

    env.restore_backup(&[]).await;
    env.power_all(Power::Running).await;
    env.wait_until_reopened().await;
    let schema = env.client().describe(NAME).await.unwrap().schema.unwrap();
    assert!(schema.fields.iter().all(|field| field.name != "undone"), "{schema:?}");
    assert_eq!(env.ctl(&format!("collection describe {NAME}")).await["schema_version"], 2);
    env.load().await;
    assert_eq!(env.check_rows("restored").await.len(), 120);
    env.ctl(&format!("collection alter {NAME} --set a=b")).await;
    env.insert(110..120, partition).await;
    assert_eq!(env.check_rows("mended").await.len(), 130);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_collection_that_was_created_during_the_backup_returns_writable() {
    let dir = tempfile::tempdir().unwrap();
    let mut env = TestEnv::start_with(settings(dir.path(), 2), 5).await;
    let client = env.client();
    env.set_role_power("streamingnode", Power::Paused).await;
    let create_during_flush = async {
        eventually("the backup has begun", TIMEOUT, async || fs::read_dir(dir.path()).ok()?.next().map(drop)).await;
        let resume = async {
            eventually("it is created", TIMEOUT, async || client.describe("late").await.ok()).await;
            env.set_role_power("streamingnode", Power::Running).await;
        };
        tokio::join!(client.create("late"), resume).0.unwrap();
    };
    let (backup, ()) = tokio::join!(env.ctl("backup now"), create_during_flush);
    assert!(backup["unflushed"].is_null(), "{backup}");
    client.remove("late").await.unwrap();
    env.cluster.wait_for_broadcasts().await;

    env.restore_backup(&[]).await;
    env.power_all(Power::Running).await;
    env.wait_until_reopened().await;
    env.client().describe("late").await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_incomplete_backup_needs_consent_and_leaves_a_dropped_collection_to_the_operator() {
    let dir = tempfile::tempdir().unwrap();
    let mut env = TestEnv::start_with(settings(dir.path(), 2), 2).await;
    env.client().create("dropped").await.unwrap();
    env.insert(0..10, 0).await;
    env.flush().await;
    let name = env.back_up_incompletely().await;
    env.cluster.wait_for_problem("backup_failing").await;
    env.client().remove("dropped").await.unwrap();
    env.cluster.wait_for_broadcasts().await;

    run_offline(&mut env.cluster, 1, &["backup", "restore"]).await.fails_with(1, "is incomplete");
    env.restore_backup(&[&name]).await;
    env.power_all(Power::Running).await;
    let report = env.wait_for_replayed_drop().await;
    assert!(report.contains("default.dropped") && report.contains("describe dropped --db default"), "{report}");
    // Its checkpoint never advances, which is no lag and hides none.
    // Unflushed rows hold back the other collection's checkpoint, which is newer.
    env.ctl("config set compaction.checkpoint_lag_max_ms=1000").await;
    env.insert(10..20, 0).await;
    eventually("only the live collection lags", TIMEOUT, async || {
        let output = env.cluster.ctl(&["-o", "json", "problems"]).await.stdout;
        let report: serde_json::Value = serde_json::from_str(&output).ok()?;
        let lags = report["problems"].as_array()?.iter().filter(|problem| problem["kind"] == "checkpoint_lag");
        lags.map(|problem| problem["collection"].as_str()).eq([Some(NAME)]).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_export_waits_until_an_undone_drop_is_replayed_and_repaired() {
    let dir = tempfile::tempdir().unwrap();
    let mut env = TestEnv::start_with(settings(dir.path(), 2), 2).await;
    let target =
        Cluster::start_with(1, [etcd::enabled(), vec![("ROOST_ETCD_ROOT_PATH", "unused".into())]].concat()).await;
    let export = ["export", "milvus", "--dry-run", "--etcd", &target.addrs(1).client];
    let name = env.back_up_incompletely().await;
    env.ctl(&format!("collection drop {NAME}")).await;
    env.cluster.wait_for_broadcasts().await;

    env.restore_backup(&[&name]).await;
    let is_refused = async || env.cluster.ctl(&export).await.stderr.contains("not replayed").then_some(());
    eventually("the refusal outlasts the quarantine", TIMEOUT, is_refused).await;
    env.power_all(Power::Running).await;
    env.wait_for_replayed_drop().await;
    let refused = env.cluster.ctl(&export).await.assert_code(1);
    assert!(refused.stdout.contains(&format!("default.{NAME}")), "{refused:?}");
    env.ctl(&format!("collection drop {NAME}")).await;
    env.cluster.wait_for_broadcasts().await;
    env.cluster.ctl(&export).await.ok();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_on_earlier_disks_deletes_neither_files_nor_later_backups() {
    tokio::join!(run_on_earlier_disks(false), run_on_earlier_disks(true));
}

/// Without a marker in the object store, the cluster can rely only on the marker at the backup URL.
async fn run_on_earlier_disks(has_own_bucket: bool) {
    let dir = tempfile::tempdir().unwrap();
    let store = tempfile::tempdir().unwrap();
    let mut settings = settings(dir.path(), 2);
    settings.push(("ROOST_OBJECT_STORAGE_KIND", "local".to_owned()));
    settings.push(("ROOST_OBJECT_STORAGE_ROOT_PATH", store.path().display().to_string()));
    settings.push(("ROOST_OBJECT_STORAGE_GC_HEARTBEAT_MS", "100".to_owned()));
    let mut cluster = Cluster::start_with(1, settings).await;
    cluster.ctl(&["backup", "now"]).await.ok();
    cluster.stop(1).await;
    let data = cluster.node(1).data_dir();
    let copy = cluster.home().join("copy");
    assert!(Command::new("cp").arg("--archive").args([&data, &copy]).status().unwrap().success());
    cluster.node(1).start();
    cluster.ready().await;
    for number in 0..50 {
        cluster.client(1).create(&format!("later_{number}")).await.unwrap();
    }
    let later = cluster.ctl(&["-o", "json", "backup", "now"]).await.json()["name"].as_str().unwrap().to_owned();

    cluster.stop(1).await;
    fs::remove_dir_all(&data).unwrap();
    fs::rename(copy, data).unwrap();
    if has_own_bucket {
        fs::remove_dir_all(store.path().join("roost_clusters")).unwrap();
    }
    cluster.node(1).start();
    cluster.wait_for_problem("gc_held").await;
    cluster.ctl(&["backup", "now"]).await.ok();
    assert!(dir.path().join(format!("{later}.json")).exists());
    cluster.stop(1).await;
    run_offline(&mut cluster, 1, &["backup", "restore"]).await.fails_with(1, "name the one you mean");
}

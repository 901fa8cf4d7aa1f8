//! A backup outlasts compactions and garbage collection.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::process::Command;

use roost::pb::sim::Power;

use super::RECOVERY;
use super::leader::ask;
use super::life::{Life, NAME};
use super::slow_logs::new_field;
use super::upgrade::{DATA, STREAMING};
use crate::backup::{offline, settings};
use crate::support::{Cluster, eventually};

impl Life {
    /// Compacts until no record names one of these files, and returns the files of the results.
    async fn replace(&mut self, files: &BTreeSet<PathBuf>) -> BTreeSet<PathBuf> {
        eventually("the segments are replaced", RECOVERY, async || {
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
        eventually("garbage is collected", RECOVERY, async || {
            self.cluster.ctl(&["gc", "run", "--wait"]).await;
            files.iter().all(|file| !file.exists()).then_some(())
        })
        .await;
    }

    /// Without a name, restores the newest. Leaves Milvus' nodes crashed.
    pub(super) async fn restore_backup(&mut self, name: &[&str]) {
        self.power_all(Power::Crashed).await;
        self.cluster.kill_all();
        for id in 1..=3 {
            offline(&mut self.cluster, id, &[&["backup", "restore"], name].concat()).await.json();
        }
        self.cluster.start_all();
        self.cluster.ready().await;
    }

    /// Gives the collection new channels, as the manual advises after a restore.
    async fn mend(&mut self) {
        for verb in ["drop", "undrop"] {
            self.ctl(&format!("--timeout 60 collection {verb} {NAME}")).await;
            self.cluster.broadcasts_finished().await;
        }
    }

    pub(super) async fn power_all(&mut self, power: Power) {
        for node in self.sim.nodes().await.unwrap() {
            self.sim.power(node.number, power).await.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_keeps_its_files_until_it_is_removed() {
    let folder = tempfile::tempdir().unwrap();
    let mut settings = settings(folder.path(), 2);
    settings.push(("ROOST_OBJECT_STORAGE_GC_DROP_TOLERANCE_MS", "0".to_owned()));
    settings.push(("ROOST_OBJECT_STORAGE_GC_MISSING_TOLERANCE_MS", "0".to_owned()));
    // The marker of the original must be stale before the restored cluster may delete files.
    settings.push(("ROOST_OBJECT_STORAGE_GC_HEARTBEAT_MS", "100".to_owned()));
    settings.push(("ROOST_OBJECT_STORAGE_GC_HEARTBEAT_MS", "250".to_owned()));
    let mut life = Life::begin_with(settings, 2).await;
    life.index().await;
    life.insert(0..3000, 0).await;
    life.flush().await;
    life.indexed(3000).await;
    let first = life.ctl("backup now").await["name"].as_str().unwrap().to_owned();
    let of_first = life.check_files("at the backup").await;
    assert!(of_first.iter().any(|file| file.starts_with(life.store.path().join("index_files"))), "{of_first:?}");

    // No backup names the results of the first compaction.
    let passing = life.replace(&of_first).await;
    life.replace(&passing).await;
    life.indexed(3000).await;
    life.collect_until_gone(&passing).await;
    let verified = life.ctl("backup verify").await;
    assert!(verified["files"].as_u64() >= Some(of_first.len() as u64), "{verified}");
    let second = life.ctl("backup now").await["name"].as_str().unwrap().to_owned();

    life.restore_backup(&[&first]).await;
    life.power_all(Power::Running).await;
    life.load().await;
    assert_eq!(life.check("restored").await.len(), 3000);

    // The restored cluster keeps the files of its own backup, and of the later one that it has no records for.
    life.release().await;
    let passing = life.replace(&of_first).await;
    life.replace(&passing).await;
    eventually("the old cluster's marker is stale", RECOVERY, async || {
        life.cluster.ctl(&["gc", "run", "--dry-run", "--wait"]).await;
        (life.cluster.ctl(&["--yes", "gc", "release", "--adopt"]).await.code == 0).then_some(())
    })
    .await;
    life.collect_until_gone(&passing).await;
    for name in [&first, &second] {
        assert_eq!(life.ctl(&format!("backup verify {name}")).await["missing_files"], 0);
    }

    let lost = of_first.first().unwrap();
    fs::remove_file(lost).unwrap();
    let found = life.cluster.ctl(&["backup", "verify", &first]).await.code_is(1);
    assert!(found.stdout.contains(lost.strip_prefix(life.store.path()).unwrap().to_str().unwrap()), "{found:?}");
    for _ in 0..2 {
        life.ctl("backup now").await;
    }
    life.collect_until_gone(&of_first).await;
    assert_eq!(life.ctl("backup verify").await["missing_files"], 0);

    // Only its name restores a backup that lacks files.
    let newest = life.ctl("backup now").await["name"].as_str().unwrap().to_owned();
    life.cluster.kill_all();
    fs::remove_dir_all(life.store.path().join("insert_log")).unwrap();
    offline(&mut life.cluster, 1, &["backup", "restore"]).await.refused(1, "files of the newest backup");
    let named = offline(&mut life.cluster, 1, &["backup", "restore", &newest]).await.ok();
    assert!(named.stderr.contains("the object store lacks"), "{named:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_field_does_not_get_the_column_of_one_that_a_restore_has_undone() {
    let folder = tempfile::tempdir().unwrap();
    let mut life = Life::begin_with(settings(folder.path(), 2), 2).await;
    life.insert(0..10, 0).await;
    life.ctl("backup now").await;
    let undone = new_field("undone");
    ask!(life, milvus.add_collection_field(undone));
    life.insert(10..20, 0).await;

    life.restore_backup(&[]).await;
    for number in STREAMING {
        life.sim.power(number, Power::Running).await.unwrap();
    }
    let early = life.client().milvus.add_collection_field(new_field("other")).await.unwrap().into_inner();
    assert!(early.reason.contains("may not be saved yet"), "{early:?}");
    eventually("the replayed rows are flushed", RECOVERY, async || life.sim.flush(life.collection_id).await.ok()).await;
    let refused = life.client().milvus.add_collection_field(new_field("other")).await.unwrap().into_inner();
    assert!(refused.reason.contains("after the restored backup"), "{refused:?}");

    life.sim.power(DATA[0], Power::Running).await.unwrap();
    let other = new_field("other");
    ask!(life, milvus.add_collection_field(other));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_undrop_after_a_restore_takes_channels_that_the_logs_do_not_have() {
    let folder = tempfile::tempdir().unwrap();
    let mut life = Life::begin_with(settings(folder.path(), 2), 2).await;
    life.index().await;
    life.insert(0..10, 0).await;
    life.flush().await;
    life.ctl("backup now").await;
    for verb in ["drop", "undrop", "drop"] {
        life.ctl(&format!("collection {verb} {NAME}")).await;
        life.cluster.broadcasts_finished().await;
    }

    life.restore_backup(&[]).await;
    life.power_all(Power::Running).await;
    life.mend().await;
    life.load().await;
    life.insert(10..20, 0).await;
    life.flush().await;
    assert_eq!(life.check("undropped").await.len(), 20);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_undoes_the_drop_of_a_partition_and_a_new_field() {
    let folder = tempfile::tempdir().unwrap();
    let mut life = Life::begin_with(settings(folder.path(), 2), 2).await;
    life.index().await;
    let partition = life.partition("old").await;
    life.insert(0..100, partition).await;
    life.insert(100..110, 0).await;
    life.flush().await;
    life.ctl("backup now").await;
    life.drop_partition("old").await;
    let undone = new_field("undone");
    ask!(life, milvus.add_collection_field(undone));

    life.restore_backup(&[]).await;
    life.power_all(Power::Running).await;
    life.load().await;
    let is_named = async || life.cluster.ctl(&["problems"]).await.stdout.contains("take no writes").then_some(());
    eventually("the drop is replayed", RECOVERY, is_named).await;
    assert_eq!(life.check("restored").await.len(), 110);
    life.cluster.ctl(&["collection", "alter", NAME, "--set", "a=b"]).await.refused(1, "drop and undrop it");

    life.mend().await;
    life.load().await;
    life.insert(110..120, partition).await;
    assert_eq!(life.check("mended").await.len(), 120);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_on_earlier_disks_deletes_neither_files_nor_later_backups() {
    tokio::join!(run_on_earlier_disks(false), run_on_earlier_disks(true));
}

/// Without its marker in the store, the cluster has only that at the backups' URL to go by.
async fn run_on_earlier_disks(has_own_bucket: bool) {
    let (folder, store) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let mut settings = settings(folder.path(), 2);
    settings.push(("ROOST_OBJECT_STORAGE_KIND", "local".to_owned()));
    settings.push(("ROOST_OBJECT_STORAGE_ROOT_PATH", store.path().display().to_string()));
    settings.push(("ROOST_OBJECT_STORAGE_GC_HEARTBEAT_MS", "100".to_owned()));
    let mut cluster = Cluster::start_with(1, settings).await;
    cluster.ctl(&["backup", "now"]).await.ok();
    cluster.stop(1).await;
    let (data, copy) = (cluster.node(1).data_dir(), cluster.home().join("copy"));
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
    cluster.shows_problem("gc_held").await;
    cluster.ctl(&["backup", "now"]).await.ok();
    assert!(folder.path().join(format!("{later}.json")).exists());
    cluster.stop(1).await;
    offline(&mut cluster, 1, &["backup", "restore"]).await.refused(1, "name the one you mean");
}

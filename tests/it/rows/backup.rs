//! A backup outlasts compactions and garbage collection.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use roost::pb::sim::Power;

use super::RECOVERY;
use super::life::{Life, NAME};
use crate::backup::{offline, settings};
use crate::support::eventually;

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

    async fn power_all(&mut self, power: Power) {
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

    life.power_all(Power::Crashed).await;
    life.cluster.kill_all();
    for id in 1..=3 {
        offline(&mut life.cluster, id, &["backup", "restore", &first]).await.json();
    }
    life.cluster.start_all();
    life.cluster.ready().await;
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
}

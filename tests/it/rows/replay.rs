//! Streaming nodes replay WALs that have changes of the catalogue from after the restored backup.

use roost::pb::milvus::CreatePartitionRequest;
use roost::pb::sim::{Knobs, Power, WriteRequest};
use tempfile::TempDir;

use super::RECOVERY;
use super::leader::ask;
use super::life::{Life, NAME};
use crate::backup::settings;
use crate::support::client::new_collection;
use crate::support::{eventually, soon};

impl Life {
    /// Begins with ten flushed rows, and returns the folder of the backups too.
    async fn with_backups() -> (Self, TempDir) {
        let folder = tempfile::tempdir().unwrap();
        let mut settings = settings(folder.path(), 2);
        settings.push(("ROOST_OBJECT_STORAGE_GC_HEARTBEAT_MS", "250".to_owned()));
        let mut life = Life::begin_with(settings, 2).await;
        life.index().await;
        life.insert(0..10, 0).await;
        life.flush().await;
        (life, folder)
    }

    async fn change(&mut self, verb: &str, collection: &str) {
        let words = ["--yes", "collection", verb, collection];
        eventually(verb, RECOVERY, async || (self.cluster.ctl(&words).await.code == 0).then_some(())).await;
        self.cluster.broadcasts_finished().await;
    }

    /// Returns the id.
    async fn create(&mut self, name: &str, shards: i32) -> i64 {
        let mut request = new_collection(name).into_inner();
        request.shards_num = shards;
        ask!(self, milvus.create_collection(request));
        self.client().describe(name).await.unwrap().collection_id
    }

    /// Whether any WAL accepts writes of the collection.
    async fn wal_has(&self, collection_id: i64) -> bool {
        self.sim.write(WriteRequest { collection_id, ..WriteRequest::default() }).await.is_ok()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_undrop_avoids_the_vchannels_of_an_undone_one_and_a_release_drops_them() {
    let (mut life, _backups) = Life::with_backups().await;
    life.change("drop", NAME).await;
    life.ctl("backup now").await;
    life.change("undrop", NAME).await;
    let later = life.create("later", 1).await;

    life.restore_backup(&[]).await;
    life.power_all(Power::Running).await;
    life.change("undrop", NAME).await;
    life.insert(10..20, 0).await;
    life.flush().await;
    life.load().await;
    assert_eq!(life.check("undropped").await.len(), 20);

    assert!(life.wal_has(later).await, "a later backup may still be restored");
    eventually("garbage collection is released", RECOVERY, async || {
        life.cluster.ctl(&["gc", "run", "--dry-run", "--wait"]).await;
        (life.cluster.ctl(&["--yes", "gc", "release", "--adopt"]).await.code == 0).then_some(())
    })
    .await;
    eventually("the later collection is dropped", RECOVERY, async || (!life.wal_has(later).await).then_some(())).await;
    life.insert(20..30, 0).await;
    life.flush().await;
    assert_eq!(life.check("released").await.len(), 30);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wals_open_and_are_saved_with_changes_that_the_backup_has_not_sent_or_does_not_know() {
    let (mut life, _backups) = Life::with_backups().await;
    // It shares every WAL.
    let wide = life.create("wide", 16).await;
    life.turn_logs(Knobs { mute: true, ..Knobs::default() }).await;
    let creations = ["first", "second"].map(|name| {
        let mut client = life.client();
        let request =
            CreatePartitionRequest { collection_name: NAME.into(), partition_name: name.into(), ..Default::default() };
        tokio::spawn(async move { client.milvus.create_partition(request).await })
    });
    soon("one creation waits for the other", async || {
        let listed = life.ctl("broadcast list").await;
        listed["broadcasts"].as_array()?.iter().any(|task| task["waits_for"].is_i64()).then_some(())
    })
    .await;
    life.ctl("backup now").await;
    life.turn_logs(Knobs::default()).await;
    futures::future::join_all(creations).await;
    life.cluster.broadcasts_finished().await;
    for (name, keys) in [("first", 10..20), ("second", 20..30)] {
        let partition = life.partition_id(name).await;
        life.insert(keys, partition).await;
    }
    life.change("drop", "wide").await;
    life.change("undrop", "wide").await;

    life.restore_backup(&[]).await;
    life.power_all(Power::Running).await;
    eventually("the replayed rows are flushed", RECOVERY, async || life.sim.flush(life.collection_id).await.ok()).await;
    life.load().await;
    assert_eq!(life.check("restored").await.len(), 30);
    // The nodes would accept rows for its closed vchannels, and give them to those of the undone undrop.
    eventually("its writes are refused", RECOVERY, async || (!life.wal_has(wide).await).then_some(())).await;
}

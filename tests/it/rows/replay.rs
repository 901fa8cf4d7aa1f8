//! Tests streaming nodes that replay WALs with catalog changes newer than the restored backup.

use roost::pb::milvus::CreatePartitionRequest;
use roost::pb::sim::{Knobs, Power, WriteRequest};
use tempfile::TempDir;

use super::TIMEOUT;
use super::leader::call;
use super::life::{NAME, TestEnv};
use crate::backup::settings;
use crate::support::client::new_collection;
use crate::support::{Cluster, etcd, eventually, soon};

impl TestEnv {
    /// Starts with ten flushed rows. Also returns the backup directory.
    async fn with_backups() -> (Self, TempDir) {
        let dir = tempfile::tempdir().unwrap();
        let mut env = TestEnv::start_with(settings(dir.path(), 2), 2).await;
        env.create_index().await;
        env.insert(0..10, 0).await;
        env.flush().await;
        (env, dir)
    }

    async fn collection_ctl(&mut self, verb: &str, collection: &str) {
        let words = ["--yes", "collection", verb, collection];
        eventually(verb, TIMEOUT, async || (self.cluster.ctl(&words).await.code == 0).then_some(())).await;
        self.cluster.wait_for_broadcasts().await;
    }

    /// Creates a collection and returns its id.
    async fn create(&mut self, name: &str, shards: i32) -> i64 {
        let mut request = new_collection(name).into_inner();
        request.shards_num = shards;
        call!(self, milvus.create_collection(request));
        self.client().describe(name).await.unwrap().collection_id
    }

    /// Returns whether any WAL accepts writes to the collection.
    async fn wal_accepts(&self, collection_id: i64) -> bool {
        self.sim.write(WriteRequest { collection_id, ..WriteRequest::default() }).await.is_ok()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_undrop_avoids_the_vchannels_of_an_undone_one_and_a_release_drops_them() {
    let (mut env, _backups) = TestEnv::with_backups().await;
    env.collection_ctl("drop", NAME).await;
    env.ctl("backup now").await;
    env.collection_ctl("undrop", NAME).await;
    let later = env.create("later", 1).await;

    env.restore_backup(&[]).await;
    env.power_all(Power::Running).await;
    env.collection_ctl("undrop", NAME).await;
    env.insert(10..20, 0).await;
    env.flush().await;
    env.load().await;
    assert_eq!(env.check_rows("undropped").await.len(), 20);

    assert!(env.wal_accepts(later).await, "a later backup may still be restored");
    let target =
        Cluster::start_with(1, [etcd::enabled(), vec![("ROOST_ETCD_ROOT_PATH", "unused".into())]].concat()).await;
    let export = ["export", "milvus", "--dry-run", "--etcd", &target.addrs(1).client];
    let refused = env.cluster.ctl(&export).await.assert_code(1);
    assert!(refused.stdout.contains("a restore has left"), "{refused:?}");
    eventually("garbage collection is released", TIMEOUT, async || {
        env.cluster.ctl(&["gc", "run", "--dry-run", "--wait"]).await;
        (env.cluster.ctl(&["--yes", "gc", "release", "--adopt"]).await.code == 0).then_some(())
    })
    .await;
    eventually("the later collection is dropped", TIMEOUT, async || (!env.wal_accepts(later).await).then_some(()))
        .await;
    env.insert(20..30, 0).await;
    env.flush().await;
    assert_eq!(env.check_rows("released").await.len(), 30);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wals_open_and_are_saved_with_changes_that_the_backup_has_not_sent_or_does_not_know() {
    let (mut env, _backups) = TestEnv::with_backups().await;
    // With 16 shards, this collection has a vchannel on every WAL.
    let wide = env.create("wide", 16).await;
    env.set_role_knobs("streamingnode", Knobs { mute: true, ..Knobs::default() }).await;
    let creations = ["first", "second"].map(|name| {
        let mut client = env.client();
        let request =
            CreatePartitionRequest { collection_name: NAME.into(), partition_name: name.into(), ..Default::default() };
        tokio::spawn(async move { client.milvus.create_partition(request).await })
    });
    soon("one creation waits for the other", async || {
        let listed = env.ctl("broadcast list").await;
        listed["broadcasts"].as_array()?.iter().any(|task| task["waits_for"].is_string()).then_some(())
    })
    .await;
    env.ctl("config set backup.flush_timeout_ms=100").await;
    let backup = env.ctl("backup now").await;
    env.set_role_knobs("streamingnode", Knobs::default()).await;
    futures::future::join_all(creations).await;
    env.cluster.wait_for_broadcasts().await;
    for (name, keys) in [("first", 10..20), ("second", 20..30)] {
        let partition = env.partition_id(name).await;
        env.insert(keys, partition).await;
    }
    env.collection_ctl("drop", "wide").await;
    env.collection_ctl("undrop", "wide").await;

    env.restore_backup(&[backup["name"].as_str().unwrap()]).await;
    env.power_all(Power::Running).await;
    eventually("the replayed rows are flushed", TIMEOUT, async || env.sim.flush(env.collection_id).await.ok()).await;
    env.load().await;
    assert_eq!(env.check_rows("restored").await.len(), 30);
    // Otherwise the nodes would accept rows for its closed vchannels, and route them to the vchannels of the undrop
    // that the restore reverted.
    eventually("its writes are refused", TIMEOUT, async || (!env.wal_accepts(wide).await).then_some(())).await;
}

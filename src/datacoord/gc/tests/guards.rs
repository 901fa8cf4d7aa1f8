//! Tests of the GC safeguards against shared object stores and missing files.

use roost_state_machine::pb::store::GarbageRunState;
use roost_state_machine::state::AllocId;
use roost_state_machine::state::data::garbage::{
    AdoptFiles, HOLD_RESTORED, ReleaseGc, RequestGc, ScanFindings, hold_after_restore,
};
use roost_state_machine::state::engine::tables::ID_COUNTER;

use super::*;
use crate::gc::marker::{MarkerWatch, Markers, now_ms};
use crate::gc::missing::ExpectedFiles;

impl Fixture {
    /// Returns two clusters on one store, the older one first.
    async fn two_clusters() -> [Fixture; 2] {
        let older = Fixture::bootstrapped().await;
        next_millisecond().await;
        let younger = Fixture { files: older.files.clone(), ..Fixture::bootstrapped().await };
        [older, younger]
    }

    async fn alloc_id(&self) -> i64 {
        let Reply::IdsAllocated { first, .. } = self.run(Command::AllocId(AllocId { count: 1 })).await else {
            panic!()
        };
        first
    }

    /// Adds a segment with an id of this cluster.
    async fn add_own_segment(&self, inputs: &[i64]) -> i64 {
        self.add(self.alloc_id().await, inputs).await.id
    }

    fn store(&self) -> StorageClient {
        let files: Arc<dyn ObjectStore> = self.files.clone();
        StorageClient::new(Box::new(files), "files").unwrap()
    }

    async fn renew_marker(&self, gc_heartbeat_ms: u64) {
        let settings = ObjectStoreConfig { gc_heartbeat_ms, ..self.settings.clone() };
        Markers::new(&self.store(), self.raft.as_ref(), &settings).unwrap().renew(Default::default()).await.unwrap();
    }

    async fn delete_stale_markers(&self) -> Result<(), String> {
        let store = self.store();
        let markers = Markers::new(&store, self.raft.as_ref(), &self.settings).unwrap();
        markers.delete_foreign(|foreign| MarkerWatch::default().check_all_stale(foreign)).await
    }

    pub(super) async fn remove(&self, name: &str) {
        self.files.delete(&Path::from(format!("files/{name}"))).await.unwrap();
    }

    fn hold_reason(&self) -> String {
        self.raft.view().unwrap().garbage().status().unwrap().held
    }

    pub(super) async fn dry_run(&self) -> rows::GarbageFindings {
        self.run(RequestGc { dry: true }).await;
        self.collect().await.unwrap().findings.unwrap()
    }

    pub(super) async fn release(&self) -> Result<(), String> {
        self.leader().propose(ReleaseGc).await.map(drop).map_err(|error| error.to_string())
    }

    /// Executes a run that must end with a hold and without a deletion.
    async fn expect_hold(&self, reason: &str) {
        let before = self.all_files().await;
        assert_eq!(self.collect().await.unwrap().state(), GarbageRunState::PartiallyFailed);
        assert!(self.hold_reason().contains(reason), "{}", self.hold_reason());
        assert_eq!(self.all_files().await, before);
    }
}

pub(super) async fn next_millisecond() {
    let began_ms = now_ms();
    while now_ms() <= began_ms + 1 {
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn files_of_a_cluster_without_a_marker_stay_whichever_is_older() {
    for is_older in [true, false] {
        let [older, younger] = Fixture::two_clusters().await;
        let (env, other) = if is_older { (older, younger) } else { (younger, older) };
        let segment = other.add_own_segment(&[]).await;
        other.put(&format!("index_files/{}/1/7/{segment}/part_0", other.alloc_id().await)).await;
        other.put(&format!("part_stats/{}/7/channel/{}", other.collection.id, other.alloc_id().await)).await;
        let foreign = other.all_files().await;
        env.drop_segment(env.add_own_segment(&[]).await);
        env.expect_hold("another cluster has written").await;

        assert_eq!(env.dry_run().await.foreign_files, foreign.len() as u64);
        env.release().await.unwrap();
        assert_eq!(env.collect().await.unwrap().state(), GarbageRunState::Completed);
        assert_eq!(env.all_files().await, foreign, "only the own garbage is deleted");

        next_millisecond().await;
        other.add_own_segment(&[]).await;
        env.expect_hold("another cluster has written").await;
    }
}

#[tokio::test]
async fn any_marker_stops_the_deletion_of_recorded_files_and_only_a_stale_one_is_dismissed() {
    let [env, other] = Fixture::two_clusters().await;
    env.renew_marker(60_000).await;
    env.drop_segment(env.add_own_segment(&[]).await);
    other.renew_marker(0).await;
    env.expect_hold("another cluster uses the same root path").await;

    other.renew_marker(60_000).await;
    assert!(env.delete_stale_markers().await.unwrap_err().contains("still uses the same root path"));
    other.renew_marker(0).await;
    env.delete_stale_markers().await.unwrap();
    env.dry_run().await;
    env.release().await.unwrap();
    env.collect().await.unwrap();
    assert_eq!(env.all_files().await.len(), 1, "only the own marker is left");

    env.drop_segment(env.add_own_segment(&[]).await);
    other.renew_marker(60_000).await;
    env.expect_hold("another cluster uses the same root path").await;
}

#[tokio::test]
async fn a_restored_cluster_keeps_the_later_files_of_its_original_until_it_adopts_them() {
    let env = Fixture::bootstrapped().await;
    let ctx = env.add_own_segment(&[]).await;
    let recorded = env.all_files().await;
    // Nodes preallocate ids, so the first id predates the backup.
    let taken = env.alloc_id().await;
    let next = env.view(|view| view.next_id().unwrap());
    let collection = env.collection.id;
    env.put(&format!("insert_log/{collection}/7/{taken}/0/{taken}")).await;
    env.put(&format!("delta_log/{collection}/7/{ctx}/{}", next + 5)).await;
    let all = env.all_files().await;
    env.write(|txn| {
        ID_COUNTER.put(txn, &(), &rows::IdCounter { next: next + (1 << 40), backup_ms: 0 });
        hold_after_restore(txn, HOLD_RESTORED).unwrap();
    });
    env.put(&format!("delta_log/{collection}/7/{ctx}/{}", env.alloc_id().await)).await;

    let env = Fixture { settings: ObjectStoreConfig { gc_heartbeat_ms: 3_600_000, ..env.settings.clone() }, ..env };
    assert_eq!(env.dry_run().await.foreign_files, 2);
    assert!(env.release().await.unwrap_err().contains("was writing files"));
    let env = Fixture { settings: ObjectStoreConfig { gc_heartbeat_ms: 0, ..env.settings.clone() }, ..env };
    env.dry_run().await;
    env.release().await.unwrap();
    assert_eq!((env.collect().await.unwrap().files, env.all_files().await), (1, all));

    env.dry_run().await;
    env.run(AdoptFiles).await;
    assert_eq!((env.collect().await.unwrap().files, env.all_files().await), (2, recorded));
}

#[tokio::test]
async fn a_scan_that_misses_recorded_files_deletes_nothing() {
    let env = Fixture::bootstrapped().await;
    let merged = env.add_own_segment(&[]).await;
    env.drop_segment(env.add_own_segment(&[]).await);
    env.put(&format!("insert_log/{}/7/{}/0/1", env.collection.id, env.alloc_id().await)).await;
    env.remove(&env.names(merged)[0]).await;
    env.expect_hold("1 recorded files are missing in the object store, of default.c").await;

    assert_eq!(env.dry_run().await.incomplete_collections, ["default.c"]);
    assert!(env.release().await.unwrap_err().contains("drop the collections"));
    env.drop_segment(merged);
    assert_eq!(env.dry_run().await.missing_files, 0);
    env.release().await.unwrap();
    env.collect().await.unwrap();
    assert_eq!(env.all_files().await, BTreeSet::new());
}

#[tokio::test]
async fn files_that_come_or_go_during_the_listing_are_not_missing() {
    let env = Fixture::bootstrapped().await;
    let dropped = env.add_own_segment(&[]).await;
    let lost = env.add_own_segment(&[]).await;
    let expected = ExpectedFiles::read(env.raft.view().unwrap().as_ref(), std::env::temp_dir()).unwrap();
    // The listing shows none of the files.
    env.add_own_segment(&[]).await;
    env.drop_segment(dropped);
    let mut findings = ScanFindings::default();
    expected.report(env.raft.view().unwrap().as_ref(), &mut findings).unwrap();
    assert_eq!(findings.missing_files, env.names(lost).len() as u64);
}

#[tokio::test]
async fn imported_files_with_the_prefix_of_the_cluster_are_its_own() {
    let env = Fixture::bootstrapped().await;
    let prefix = roost_config::MilvusSettings { cluster_id: 5, ..Default::default() }.auto_id_prefix();
    let (segment, mut files) = flushed(env.alloc_id().await, &env.collection, 10);
    let segment = rows::Segment { sorted: true, invisible: false, ..segment };
    files.statslogs[0].binlogs[0].log_id = env.alloc_id().await | prefix;
    env.raft.write(|txn| write(txn, &segment, &files));
    for name in env.names(segment.id) {
        env.put(&name).await;
    }
    let needed = env.all_files().await;
    env.put(&format!("stats_log/{}/7/{}/100/{}", env.collection.id, segment.id, env.alloc_id().await | prefix)).await;
    assert_eq!(env.collect().await.unwrap().files, 1);
    assert_eq!(env.hold_reason(), "");
    assert_eq!(env.all_files().await, needed);
}

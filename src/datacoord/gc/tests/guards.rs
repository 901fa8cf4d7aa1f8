//! Clusters that share a store, and records whose files are missing.

use std::sync::atomic::Ordering;

use roost_core::pb::store::GarbageRunState;
use roost_core::state::AllocId;
use roost_core::state::garbage::{Findings, RESTORED, hold_back};
use roost_core::state::tables::ID_COUNTER;

use super::*;
use crate::gc::marker::{Markers, now_ms};
use crate::gc::missing::Expected;

impl Site {
    /// Returns two clusters on one store, the older one first.
    async fn pair() -> [Site; 2] {
        let older = Site::founded().await;
        next_millisecond().await;
        let younger = Site { files: older.files.clone(), ..Site::founded().await };
        [older, younger]
    }

    async fn id(&self) -> i64 {
        let Reply::IdsAllocated { first, .. } = self.run(Command::AllocId(AllocId { count: 1 })).await else {
            panic!()
        };
        first
    }

    /// Adds a segment with an id of this cluster.
    async fn add_own(&self, inputs: &[i64]) -> i64 {
        self.add(self.id().await, inputs).await.id
    }

    fn store(&self) -> Store {
        let files: Arc<dyn ObjectStore> = self.files.clone();
        Store::new(Box::new(files), "files").unwrap()
    }

    async fn renew_marker(&self, gc_heartbeat_ms: u64) {
        let settings = ObjectStorage { gc_heartbeat_ms, ..self.settings.clone() };
        Markers::new(&self.store(), self.replica.as_ref(), &settings).unwrap().renew(Default::default()).await.unwrap();
    }

    async fn dismiss_markers(&self) -> Result<(), String> {
        Markers::new(&self.store(), self.replica.as_ref(), &self.settings).unwrap().dismiss().await
    }

    async fn remove(&self, name: &str) {
        self.files.delete(&Path::from(format!("files/{name}"))).await.unwrap();
    }

    fn held(&self) -> String {
        self.replica.view().unwrap().garbage().status().unwrap().held
    }

    async fn dry_run(&self) -> rows::GarbageFindings {
        self.run(Command::Garbage(GarbageCommand::Ask { dry: true })).await;
        self.collect().await.unwrap().findings.unwrap()
    }

    async fn release(&self) -> Result<GarbageReply, String> {
        propose(&self.leader(), GarbageCommand::Release).await.map_err(|error| error.to_string())
    }

    /// Executes a run that must end with a hold and without a deletion.
    async fn run_into_hold(&self, reason: &str) {
        let before = self.all().await;
        assert_eq!(self.collect().await.unwrap().state(), GarbageRunState::PartiallyFailed);
        assert!(self.held().contains(reason), "{}", self.held());
        assert_eq!(self.all().await, before);
    }
}

async fn next_millisecond() {
    let began_ms = now_ms();
    while now_ms() <= began_ms + 1 {
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn files_of_a_cluster_without_a_marker_stay_whichever_is_older() {
    for is_older in [true, false] {
        let [older, younger] = Site::pair().await;
        let (site, other) = if is_older { (older, younger) } else { (younger, older) };
        let segment = other.add_own(&[]).await;
        other.put(&format!("index_files/{}/1/7/{segment}/part_0", other.id().await)).await;
        other.put(&format!("part_stats/{}/7/channel/{}", other.collection.id, other.id().await)).await;
        let foreign = other.all().await;
        site.drop_segment(site.add_own(&[]).await);
        site.run_into_hold("another cluster has written").await;

        assert_eq!(site.dry_run().await.foreign_files, foreign.len() as u64);
        site.release().await.unwrap();
        assert_eq!(site.collect().await.unwrap().state(), GarbageRunState::Completed);
        assert_eq!(site.all().await, foreign, "only the own garbage is deleted");

        next_millisecond().await;
        other.add_own(&[]).await;
        site.run_into_hold("another cluster has written").await;
    }
}

#[tokio::test]
async fn any_marker_stops_the_deletion_of_recorded_files_and_only_a_stale_one_is_dismissed() {
    let [site, other] = Site::pair().await;
    site.renew_marker(60_000).await;
    site.drop_segment(site.add_own(&[]).await);
    other.renew_marker(0).await;
    site.run_into_hold("another cluster uses the same root path").await;

    other.renew_marker(60_000).await;
    assert!(site.dismiss_markers().await.unwrap_err().contains("still uses the same root path"));
    other.renew_marker(0).await;
    site.dismiss_markers().await.unwrap();
    site.dry_run().await;
    site.release().await.unwrap();
    site.collect().await.unwrap();
    assert_eq!(site.all().await.len(), 1, "only the own marker is left");

    site.drop_segment(site.add_own(&[]).await);
    other.renew_marker(60_000).await;
    site.run_into_hold("another cluster uses the same root path").await;
}

#[tokio::test]
async fn a_restored_cluster_keeps_the_later_files_of_its_original_until_it_adopts_them() {
    let site = Site::founded().await;
    let shared = site.add_own(&[]).await;
    let recorded = site.all().await;
    // Nodes take ids in advance, so the first one is older than the backup.
    let (taken, next) = (site.id().await, site.view(|view| view.next_id().unwrap()));
    let collection = site.collection.id;
    site.put(&format!("insert_log/{collection}/7/{taken}/0/{taken}")).await;
    site.put(&format!("delta_log/{collection}/7/{shared}/{}", next + 5)).await;
    let all = site.all().await;
    site.write(|txn| {
        ID_COUNTER.put(txn, &(), &rows::IdCounter { next: next + (1 << 40), backup_ms: 0 });
        hold_back(txn, RESTORED).unwrap();
    });
    site.put(&format!("delta_log/{collection}/7/{shared}/{}", site.id().await)).await;

    let site = Site { settings: ObjectStorage { gc_heartbeat_ms: 3_600_000, ..site.settings.clone() }, ..site };
    assert_eq!(site.dry_run().await.foreign_files, 2);
    assert!(site.release().await.unwrap_err().contains("was writing files"));
    let site = Site { settings: ObjectStorage { gc_heartbeat_ms: 0, ..site.settings.clone() }, ..site };
    site.dry_run().await;
    site.release().await.unwrap();
    assert_eq!((site.collect().await.unwrap().files, site.all().await), (1, all));

    site.dry_run().await;
    site.run(Command::Garbage(GarbageCommand::Adopt)).await;
    assert_eq!((site.collect().await.unwrap().files, site.all().await), (2, recorded));
}

#[tokio::test]
async fn a_scan_that_misses_recorded_files_deletes_nothing() {
    let site = Site::founded().await;
    let merged = site.add_own(&[]).await;
    site.drop_segment(site.add_own(&[]).await);
    site.put(&format!("insert_log/{}/7/{}/0/1", site.collection.id, site.id().await)).await;
    site.remove(&site.names(merged)[0]).await;
    site.run_into_hold("1 recorded files are missing in the object store, of default.c").await;

    assert_eq!(site.dry_run().await.incomplete_collections, ["default.c"]);
    assert!(site.release().await.unwrap_err().contains("drop the collections"));
    site.drop_segment(merged);
    assert_eq!(site.dry_run().await.missing_files, 0);
    site.release().await.unwrap();
    site.collect().await.unwrap();
    assert_eq!(site.all().await, BTreeSet::new());
}

#[tokio::test]
async fn files_that_come_or_go_during_the_listing_are_not_missing() {
    let site = Site::founded().await;
    let (dropped, lost) = (site.add_own(&[]).await, site.add_own(&[]).await);
    let expected = Expected::read(site.replica.view().unwrap().as_ref(), std::env::temp_dir()).unwrap();
    // The listing shows none of the files.
    site.add_own(&[]).await;
    site.drop_segment(dropped);
    let mut findings = Findings::default();
    expected.report(site.replica.view().unwrap().as_ref(), &mut findings).unwrap();
    assert_eq!(findings.missing_files, site.names(lost).len() as u64);
}

#[tokio::test]
async fn missing_files_fail_a_dry_run_while_a_member_has_an_older_version() {
    let site = Site::founded().await;
    site.remove(&site.names(site.add_own(&[]).await)[0]).await;
    site.replica.apply_version_max.store(9, Ordering::Relaxed);
    site.run_into_hold("missing").await;
    site.run(Command::Garbage(GarbageCommand::Ask { dry: true })).await;
    assert_eq!(site.collect().await.unwrap().state(), GarbageRunState::PartiallyFailed);
    assert!(site.release().await.unwrap_err().contains("missing"));
}

#[tokio::test]
async fn imported_files_with_the_prefix_of_the_cluster_are_its_own() {
    let site = Site::founded().await;
    let prefix = roost_core::config::Milvus { cluster_id: 5, ..Default::default() }.key_prefix();
    let (segment, mut files) = flushed(site.id().await, &site.collection, 10);
    let segment = rows::Segment { sorted: true, invisible: false, ..segment };
    files.statslogs[0].binlogs[0].log_id = site.id().await | prefix;
    site.replica.write(|txn| write(txn, &segment, &files));
    for name in site.names(segment.id) {
        site.put(&name).await;
    }
    let needed = site.all().await;
    site.put(&format!("stats_log/{}/7/{}/100/{}", site.collection.id, segment.id, site.id().await | prefix)).await;
    assert_eq!(site.collect().await.unwrap().files, 1);
    assert_eq!(site.held(), "");
    assert_eq!(site.all().await, needed);
}

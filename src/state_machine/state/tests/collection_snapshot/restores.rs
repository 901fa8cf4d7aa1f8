//! Restores: what they show and when, their attempts, and their failures.

use super::*;
use crate::pb::common::{SegmentLevel, SegmentState};
use crate::pb::store::{RestoreStage, TaskKind};

const DAY_MS: u64 = 24 * 3_600_000;

impl Shelf {
    fn restoring(&self, name: &str, new_name: &str) -> SnapshotCommand {
        let (collection_id, name, new_name) = (self.books.id, name.to_owned(), new_name.to_owned());
        let (database, ts, limits) = (String::new(), TS + 200, Limits::default());
        SnapshotCommand::Restore(RestoreSnapshot { collection_id, name, database, new_name, ts, limits })
    }

    /// Takes the snapshot `s`, and plans its restore into `copy`. Returns the job.
    fn begin_restore(&mut self) -> i64 {
        self.take("s");
        let reply = self.run_at(START_MS, Command::CollectionSnapshot(self.restoring("s", "copy")));
        let Reply::CollectionCreated { collection_id: job, .. } = reply else { panic!("{reply:?}") };
        self.tend(START_MS);
        job
    }

    fn assign(&mut self, job: i64, task: u64) -> store::RestoreTask {
        self.run(SnapshotCommand::Assign(AssignCopy { job, task, node: 5, node_revision: 1 }));
        self.snapshots().task(job, task).unwrap().unwrap()
    }

    fn copy_all(&mut self, job: i64) {
        for task in 0..self.job(job).tasks {
            let attempt = self.assign(job, task).attempt;
            assert_eq!(self.run(SnapshotCommand::Finish { job, task, attempt }), SnapshotReply::Done);
        }
    }

    fn job(&self, id: i64) -> store::RestoreJob {
        self.snapshots().job(id).unwrap().unwrap()
    }

    fn segments_in(&self, job: i64, state: SegmentState) -> Vec<store::Segment> {
        let mut all = self.world.view().segments().of_collection(job, None).unwrap();
        all.retain(|row| row.state() == state);
        all
    }
}

#[test]
fn nothing_shows_before_all_is_copied_and_then_deletes_come_first() {
    let mut shelf = Shelf::new();
    shelf.put_sorted(1..6);
    shelf.put(store::Segment { sorted: false, invisible: true, partition_id: shelf.partitions[1], ..shelf.sorted(6) });
    shelf.put(store::Segment { level: SegmentLevel::L0.into(), partition_id: -1, ..shelf.sorted(7) });
    let job = shelf.begin_restore();
    assert_eq!(shelf.refused(shelf.removal("s")), 2601);
    shelf.copy_all(job);
    assert_eq!(shelf.segments_in(job, SegmentState::Importing).len(), 7);

    shelf.run(SnapshotCommand::Tend { id: job });
    let first: Vec<_> = shelf.segments_in(job, SegmentState::Flushed).iter().map(|row| row.level()).collect();
    assert_eq!(first, [SegmentLevel::L0]);
    shelf.tend(START_MS);
    assert_eq!(shelf.job(job).stage(), RestoreStage::Completed);

    let view = shelf.world.view();
    let (copy, index) = (view.collection_by_id(job).unwrap().unwrap(), view.indexes(job).unwrap().remove(0));
    let shard = |row: &store::Segment| copy.vchannels.iter().position(|vchannel| *vchannel == row.vchannel).unwrap();
    let rows = shelf.segments_in(job, SegmentState::Flushed);
    assert_eq!(rows.iter().map(shard).collect::<Vec<_>>(), [1, 1, 0, 1, 0, 1, 0], "in the order 7, 1 to 5, 6");
    assert!(rows.iter().all(|row| !row.importing && !row.invisible));
    assert_eq!(rows[6].partition_id, view.partition(job, "p").unwrap().unwrap().id);
    assert!(view.tasks().has_task(rows[6].id, TaskKind::Sort).unwrap());
    assert_ne!(index.id, shelf.index);
    assert_eq!(view.tasks().index_totals(job, index.id).unwrap().finished_segments, 5);
    drop(view);

    shelf.run(shelf.removal("s"));
    shelf.tend(START_MS + DAY_MS);
    assert_eq!(shelf.own_rows(), 0);
}

#[test]
fn a_new_attempt_has_its_own_files_and_the_old_one_no_longer_counts() {
    let mut shelf = Shelf::new();
    shelf.put_sorted(1..2);
    let job = shelf.begin_restore();
    let (old, new) = (shelf.assign(job, 0), shelf.assign(job, 0));
    assert_ne!(old.copies[0].builds[&(1 + BUILDS)], new.copies[0].builds[&(1 + BUILDS)]);
    let dropped = shelf.segments_in(job, SegmentState::Dropped);
    assert_eq!(dropped.iter().map(|row| (row.id, row.importing)).collect::<Vec<_>>(), [(old.copies[0].target, false)]);
    assert_eq!(shelf.run(SnapshotCommand::Finish { job, task: 0, attempt: old.attempt }), SnapshotReply::Gone);
}

#[test]
fn it_outlasts_the_collection_of_its_snapshot() {
    let mut shelf = Shelf::new();
    shelf.put_sorted(1..6);
    let job = shelf.begin_restore();
    shelf.drop_collection("books");
    shelf.tend(START_MS);
    assert_eq!(shelf.held().len(), 5);
    shelf.copy_all(job);
    shelf.tend(START_MS);
    assert_eq!((shelf.segments_in(job, SegmentState::Flushed).len(), shelf.held().len()), (5, 0));
}

#[test]
fn a_failed_one_leaves_only_garbage() {
    type End = fn(&mut Shelf, i64);
    let ends: [(&str, End); 3] = [
        ("no space", |shelf, job| _ = shelf.run(SnapshotCommand::Fail { job, reason: "no space".into() })),
        ("timeout", |shelf, _| shelf.tend(START_MS + DAY_MS)),
        ("dropped", |shelf, _| shelf.drop_collection("copy")),
    ];
    for (reason, end) in ends {
        let mut shelf = Shelf::new();
        shelf.put_sorted(1..6);
        let job = shelf.begin_restore();
        shelf.assign(job, 1);
        end(&mut shelf, job);
        shelf.tend(START_MS);
        assert_eq!(shelf.job(job).stage(), RestoreStage::Failed);
        assert!(shelf.job(job).reason.ends_with(reason), "{:?}", shelf.job(job));
        let left = shelf.world.view().segments().of_collection(job, None).unwrap();
        assert!(left.len() == 2 && left.iter().all(|row| row.state() == SegmentState::Dropped && !row.importing));
        assert_eq!(shelf.world.view().collection_by_id(job).unwrap(), None);
        assert_eq!(shelf.run(shelf.removal("s")), SnapshotReply::Done);
    }
}

#[test]
fn a_failed_one_leaves_a_collection_with_rows_of_a_client() {
    let mut shelf = Shelf::new();
    shelf.put_sorted(1..2);
    let job = shelf.begin_restore();
    let copy = shelf.world.view().collection_by_id(job).unwrap().unwrap();
    shelf.put(flushed(50, &copy, ROWS).0);
    shelf.run(SnapshotCommand::Fail { job, reason: "no space".into() });
    shelf.tend(START_MS);
    assert_eq!(shelf.job(job).stage(), RestoreStage::Failed);
    assert_eq!(shelf.segments_in(job, SegmentState::Flushed).len(), 1);
}

#[test]
fn its_collection_is_not_loaded_before_its_end() {
    let mut shelf = Shelf::new();
    shelf.put_sorted(1..2);
    let job = shelf.begin_restore();
    let load = Command::Load(LoadCommand::Collection(load_of(job)));
    shelf.copy_all(job);
    assert!(shelf.world.rejected(load.clone()).reason().contains("is being restored"));
    shelf.tend(START_MS);
    assert!(matches!(shelf.run_at(START_MS, load), Reply::Load(_)));
}

#[test]
fn a_truncation_fails_it_also_after_all_is_copied() {
    let mut shelf = Shelf::new();
    shelf.put_sorted(1..2);
    let job = shelf.begin_restore();
    shelf.copy_all(job);
    shelf.run_at(START_MS, change(CollectionChange::Truncate(truncate_collection("copy", TS + 300))));
    shelf.tend(START_MS);
    assert_eq!(shelf.job(job).stage(), RestoreStage::Failed);
    assert!(shelf.job(job).reason.ends_with("truncated"));
    assert!(shelf.world.view().collection_by_id(job).unwrap().is_some());
}

#[test]
fn half_of_its_rows_are_not_brought_back_after_a_drop() {
    let mut shelf = Shelf::new();
    shelf.put_sorted(1..6);
    let job = shelf.begin_restore();
    shelf.copy_all(job);
    shelf.run(SnapshotCommand::Tend { id: job });
    shelf.drop_collection("copy");
    shelf.tend(START_MS);
    let dropped = undrop::UndropView::new(&shelf.world.tables).get(job).unwrap().unwrap();
    assert_eq!(dropped.state(), store::DroppedState::Expired);
}

#[test]
fn a_segment_with_a_manifest_fails_it() {
    let mut shelf = Shelf::new();
    shelf.put(store::Segment { manifest_path: "elsewhere".into(), ..shelf.sorted(1) });
    let job = shelf.begin_restore();
    shelf.run(SnapshotCommand::Assign(AssignCopy { job, task: 0, node: 5, node_revision: 1 }));
    shelf.tend(START_MS);
    assert!(shelf.job(job).has_ended() && shelf.job(job).reason.ends_with("has a manifest"));
}

#[test]
fn it_needs_a_snapshot_and_a_free_name() {
    let mut shelf = Shelf::new();
    shelf.take("s");
    for (name, new_name, code) in [("other", "copy", 2600), ("s", "books", 1100), ("s", "1", 1100)] {
        assert_eq!(shelf.refused(shelf.restoring(name, new_name)), code, "{name} as {new_name}");
    }
}

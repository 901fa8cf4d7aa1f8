//! Tests of snapshot restores: when the data becomes visible, retries, and failures.

use super::*;
use crate::pb::common::{SegmentLevel, SegmentState};
use crate::pb::store::{RestoreStage, TaskKind};
use crate::state::data::collection_snapshot::{AdvanceSnapshot, FailSnapshotJob, FinishCopy};
use crate::state::engine::tables;

const DAY_MS: u64 = 24 * 3_600_000;

impl Fixture {
    fn restore_command(&self, name: &str, new_name: &str) -> SnapshotCommand {
        let collection_id = self.books.id;
        let name = name.to_owned();
        let new_name = new_name.to_owned();
        let database = String::new();
        let ts = TS + 200;
        let limits = DdlLimits::default();
        SnapshotCommand::Restore(RestoreSnapshot { collection_id, name, database, new_name, ts, limits })
    }

    /// Takes the snapshot `s`, and plans its restore into `copy`. Returns the job.
    pub(super) fn begin_restore(&mut self) -> i64 {
        self.take_snapshot("s");
        let reply = self.run_at(START_MS, Command::CollectionSnapshot(self.restore_command("s", "copy")));
        let Reply::CollectionCreated { collection_id: job, .. } = reply else { panic!("{reply:?}") };
        self.run_due_steps(START_MS);
        job
    }

    fn assign(&mut self, job: i64, task: u64) -> store::RestoreTask {
        self.run(SnapshotCommand::Assign(AssignCopy { job, task, node: 5, node_revision: 1 }));
        self.snapshots().task(job, task).unwrap().unwrap()
    }

    fn copy_all(&mut self, job: i64) {
        for task in 0..self.job(job).tasks {
            let attempt = self.assign(job, task).attempt;
            assert_eq!(self.run(SnapshotCommand::Finish(FinishCopy { job, task, attempt })), SnapshotReply::Done);
        }
    }

    pub(super) fn job(&self, id: i64) -> store::RestoreJob {
        self.snapshots().job(id).unwrap().unwrap()
    }

    pub(super) fn segments_in(&self, job: i64, state: SegmentState) -> Vec<store::Segment> {
        let mut all = self.world.view().segments().by_collection(job, None).unwrap();
        all.retain(|row| row.state() == state);
        all
    }
}

#[test]
fn nothing_shows_before_all_is_copied_and_then_deletes_come_first() {
    let mut fixture = Fixture::new();
    fixture.put_sorted(1..6);
    fixture.put(store::Segment {
        sorted: false,
        invisible: true,
        partition_id: fixture.partitions[1],
        ..fixture.sorted(6)
    });
    fixture.put(store::Segment { level: SegmentLevel::L0.into(), partition_id: -1, ..fixture.sorted(7) });
    let job = fixture.begin_restore();
    assert_eq!(fixture.error_code(fixture.drop_command("s")), 2601);
    fixture.copy_all(job);
    assert_eq!(fixture.segments_in(job, SegmentState::Importing).len(), 7);

    fixture.run(SnapshotCommand::Advance(AdvanceSnapshot { id: job }));
    let first: Vec<_> = fixture.segments_in(job, SegmentState::Flushed).iter().map(|row| row.level()).collect();
    assert_eq!(first, [SegmentLevel::L0]);
    fixture.run_due_steps(START_MS);
    assert_eq!(fixture.job(job).stage(), RestoreStage::Completed);

    let view = fixture.world.view();
    let copy = view.collection_by_id(job).unwrap().unwrap();
    let index = view.indexes(job).unwrap().remove(0);
    let shard = |row: &store::Segment| copy.vchannels.iter().position(|vchannel| *vchannel == row.vchannel).unwrap();
    let rows = fixture.segments_in(job, SegmentState::Flushed);
    assert_eq!(rows.iter().map(shard).collect::<Vec<_>>(), [1, 1, 0, 1, 0, 1, 0], "in the order 7, 1 to 5, 6");
    assert!(rows.iter().all(|row| !row.importing && !row.invisible));
    assert_eq!(rows[6].partition_id, view.partition(job, "p").unwrap().unwrap().id);
    assert!(view.tasks().has_task(rows[6].id, TaskKind::Sort).unwrap());
    assert_ne!(index.id, fixture.index);
    assert_eq!(view.tasks().index_totals(job, index.id).unwrap().finished_segments, 5);
    drop(view);

    fixture.run(fixture.drop_command("s"));
    fixture.run_due_steps(START_MS + DAY_MS);
    assert_eq!(fixture.snapshot_row_count(), 0);
}

#[test]
fn a_restored_collection_knows_the_imports_of_its_source() {
    let mut fixture = Fixture::new();
    let books = store::Collection { has_l0_import: true, ..fixture.books.clone() };
    fixture.edit(|txn| tables::COLLECTIONS.put(txn, &books.id, &books));
    let job = fixture.begin_restore();
    assert!(fixture.world.view().collection_by_id(job).unwrap().unwrap().has_l0_import);
}

#[test]
fn a_new_attempt_has_its_own_files_and_the_old_one_no_longer_counts() {
    let mut fixture = Fixture::new();
    fixture.put_sorted(1..2);
    let job = fixture.begin_restore();
    let old = fixture.assign(job, 0);
    let new = fixture.assign(job, 0);
    assert_ne!(old.copies[0].builds[&(1 + BUILD_ID_OFFSET)], new.copies[0].builds[&(1 + BUILD_ID_OFFSET)]);
    let dropped = fixture.segments_in(job, SegmentState::Dropped);
    assert_eq!(dropped.iter().map(|row| (row.id, row.importing)).collect::<Vec<_>>(), [(old.copies[0].target, false)]);
    assert_eq!(
        fixture.run(SnapshotCommand::Finish(FinishCopy { job, task: 0, attempt: old.attempt })),
        SnapshotReply::Gone
    );
}

#[test]
fn a_restore_survives_the_drop_of_its_source_collection() {
    let mut fixture = Fixture::new();
    fixture.put_sorted(1..6);
    let job = fixture.begin_restore();
    fixture.drop_collection("books");
    fixture.run_due_steps(START_MS);
    assert_eq!(fixture.retained_segments().len(), 5);
    fixture.copy_all(job);
    fixture.run_due_steps(START_MS);
    assert_eq!((fixture.segments_in(job, SegmentState::Flushed).len(), fixture.retained_segments().len()), (5, 0));
}

#[test]
fn a_failed_restore_leaves_only_garbage() {
    type End = fn(&mut Fixture, i64);
    let ends: [(&str, End); 3] = [
        ("no space", |fixture, job| {
            _ = fixture.run(SnapshotCommand::Fail(FailSnapshotJob { job, reason: "no space".into() }))
        }),
        ("timeout", |fixture, _| fixture.run_due_steps(START_MS + DAY_MS)),
        ("dropped", |fixture, _| fixture.drop_collection("copy")),
    ];
    for (reason, end) in ends {
        let mut fixture = Fixture::new();
        fixture.put_sorted(1..6);
        let job = fixture.begin_restore();
        fixture.assign(job, 1);
        end(&mut fixture, job);
        fixture.run_due_steps(START_MS);
        assert_eq!(fixture.job(job).stage(), RestoreStage::Failed);
        assert!(fixture.job(job).reason.ends_with(reason), "{:?}", fixture.job(job));
        let left = fixture.world.view().segments().by_collection(job, None).unwrap();
        assert!(left.len() == 2 && left.iter().all(|row| row.state() == SegmentState::Dropped && !row.importing));
        assert_eq!(fixture.world.view().collection_by_id(job).unwrap(), None);
        assert_eq!(fixture.run(fixture.drop_command("s")), SnapshotReply::Done);
    }
}

#[test]
fn a_failed_restore_keeps_a_collection_with_client_rows() {
    let mut fixture = Fixture::new();
    fixture.put_sorted(1..2);
    let job = fixture.begin_restore();
    let copy = fixture.world.view().collection_by_id(job).unwrap().unwrap();
    fixture.put(flushed(50, &copy, ROWS).0);
    fixture.run(SnapshotCommand::Fail(FailSnapshotJob { job, reason: "no space".into() }));
    fixture.run_due_steps(START_MS);
    assert_eq!(fixture.job(job).stage(), RestoreStage::Failed);
    assert_eq!(fixture.segments_in(job, SegmentState::Flushed).len(), 1);
}

#[test]
fn the_target_is_not_loaded_until_the_restore_ends() {
    let mut fixture = Fixture::new();
    fixture.put_sorted(1..2);
    let job = fixture.begin_restore();
    let load = Command::Load(LoadCommand::Collection(load_command(job)));
    fixture.copy_all(job);
    assert!(fixture.world.run_rejected(load.clone()).reason().contains("is being restored"));
    fixture.run_due_steps(START_MS);
    assert!(matches!(fixture.run_at(START_MS, load), Reply::Load(_)));
}

#[test]
fn a_truncation_fails_the_restore_even_after_copying() {
    let mut fixture = Fixture::new();
    fixture.put_sorted(1..2);
    let job = fixture.begin_restore();
    fixture.copy_all(job);
    fixture.run_at(START_MS, change(CollectionChange::Truncate(truncate_collection("copy", TS + 300))));
    fixture.run_due_steps(START_MS);
    assert_eq!(fixture.job(job).stage(), RestoreStage::Failed);
    assert!(fixture.job(job).reason.ends_with("truncated"));
    assert!(fixture.world.view().collection_by_id(job).unwrap().is_some());
}

#[test]
fn a_partial_restore_is_not_undropped() {
    let mut fixture = Fixture::new();
    fixture.put_sorted(1..6);
    let job = fixture.begin_restore();
    fixture.copy_all(job);
    fixture.run(SnapshotCommand::Advance(AdvanceSnapshot { id: job }));
    fixture.drop_collection("copy");
    fixture.run_due_steps(START_MS);
    let dropped = undrop::UndropView::new(&fixture.world.tables).get(job).unwrap().unwrap();
    assert_eq!(dropped.state(), store::DroppedState::Expired);
}

#[test]
fn a_segment_with_a_manifest_fails_the_restore() {
    let mut fixture = Fixture::new();
    fixture.put(store::Segment { manifest_path: "elsewhere".into(), ..fixture.sorted(1) });
    let job = fixture.begin_restore();
    fixture.run(SnapshotCommand::Assign(AssignCopy { job, task: 0, node: 5, node_revision: 1 }));
    fixture.run_due_steps(START_MS);
    assert!(fixture.job(job).has_ended() && fixture.job(job).reason.ends_with("has a manifest"));
}

#[test]
fn a_restore_needs_a_snapshot_and_a_free_name() {
    let mut fixture = Fixture::new();
    fixture.take_snapshot("s");
    for (name, new_name, code) in [("other", "copy", 2600), ("s", "books", 1100), ("s", "1", 1100)] {
        assert_eq!(fixture.error_code(fixture.restore_command(name, new_name)), code, "{name} as {new_name}");
    }
}

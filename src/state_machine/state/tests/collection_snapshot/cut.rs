//! Tests of snapshots that wait for their flush.

use super::*;
use crate::pb::common::SegmentLevel;
use crate::state::data::collection_snapshot::{BeginSnapshot, CutSnapshot, FailSnapshotJob};
use crate::state::data::task::CompactionSpec;
use crate::state::data::task::PlanCompactions;
use crate::state::tests::golden;

/// Between the segments of the fixture and its checkpoints.
const CUT_TS: u64 = TS + 50;

impl Fixture {
    fn begin_snapshot(&mut self, name: &str) -> i64 {
        let SnapshotCommand::Create(create) = self.create_command(name, 0) else { panic!("no creation") };
        let SnapshotReply::Created { id } = self.run(SnapshotCommand::Begin(BeginSnapshot { snapshot: create })) else {
            panic!("not begun")
        };
        id
    }

    fn cut(&mut self, id: i64, ts: u64) -> SnapshotReply {
        let cut = self.books.vchannels.iter().map(|vchannel| (vchannel.clone(), ts)).collect();
        let reply = self.run(SnapshotCommand::Cut(CutSnapshot { id, cut }));
        self.run_due_steps(START_MS);
        reply
    }

    fn queue_merge(&mut self, input: i64) -> store::Task {
        let store::Segment { collection_id, partition_id, vchannel, .. } = self.sorted(input);
        let kind = store::TaskKind::Merge.into();
        let inputs = vec![input];
        let spec = CompactionSpec { kind, collection_id, partition_id, vchannel, inputs, max_bytes: 1, request: 0 };
        let reply = self.world.run(Command::Task(TaskCommand::Compact(PlanCompactions { plans: vec![spec] })));
        let Reply::Task(TaskReply::Planned { tasks }) = reply else { panic!("{reply:?}") };
        self.world.view().tasks().task(tasks[0]).unwrap().unwrap()
    }

    fn is_blocked(&self, task: &store::Task) -> bool {
        self.world.view().tasks().is_blocked(task).unwrap()
    }
}

#[test]
fn a_snapshot_has_the_rows_and_deletes_before_its_cut_and_no_later_ones() {
    let mut fixture = Fixture::new();
    let id = fixture.begin_snapshot("s");
    for (segment, ts) in [(1, CUT_TS - 1), (3, CUT_TS + 1)] {
        let start_position = position_at("", ts);
        fixture.put(store::Segment { start_position: start_position.clone(), ..fixture.sorted(segment) });
        fixture.put(store::Segment { start_position, level: SegmentLevel::L0.into(), ..fixture.sorted(segment + 1) });
    }
    let unflushed = fixture.books.vchannels.iter().map(|vchannel| (vchannel.clone(), CHECKPOINT_TS + 1)).collect();
    assert_eq!(fixture.error_code(SnapshotCommand::Cut(CutSnapshot { id, cut: unflushed })), 1100);
    assert_eq!(fixture.cut(id, CUT_TS), SnapshotReply::Done);
    assert_eq!(fixture.retained_segments(), [1, 2]);
    assert_eq!(fixture.snapshots().get(id).unwrap().unwrap().complete_until_ts(), CUT_TS);
}

#[test]
fn only_compactions_that_are_queued_after_a_snapshot_wait_for_its_cut() {
    let mut fixture = Fixture::new();
    fixture.put_sorted(1..3);
    let earlier = fixture.queue_merge(1);
    let first = fixture.begin_snapshot("first");
    let later = fixture.queue_merge(2);
    fixture.begin_snapshot("second");
    assert_eq!([&earlier, &later].map(|task| fixture.is_blocked(task)), [false, true]);
    fixture.cut(first, CUT_TS);
    assert!(!fixture.is_blocked(&later));
}

#[test]
fn a_change_that_overtakes_the_flush_asks_for_another() {
    let mut fixture = Fixture::new();
    let id = fixture.begin_snapshot("s");
    fixture.world.run(drop_partition("books", "p"));
    assert_eq!(fixture.cut(id, CUT_TS), SnapshotReply::Gone);
    let collection_id = fixture.books.id;
    fixture.edit(|txn| on_rows_changed(txn, collection_id, Some(CUT_TS)).unwrap());
    assert_eq!(fixture.cut(id, CUT_TS), SnapshotReply::Gone);
    assert_eq!(fixture.cut(id, CUT_TS + 1), SnapshotReply::Done);
    assert_eq!(fixture.snapshots().definition(id).unwrap().partitions.len(), 1);
}

#[test]
fn a_snapshot_without_a_flush_ends_and_leaves_nothing() {
    let mut fixture = Fixture::new();
    let refused = fixture.begin_snapshot("refused");
    fixture.begin_snapshot("late");
    fixture.run(SnapshotCommand::Fail(FailSnapshotJob { job: refused, reason: "r".into() }));
    fixture.run_due_steps(START_MS + 60_000);
    assert_eq!(fixture.snapshots().flushing(None).unwrap().len(), 1);
    fixture.run_due_steps(START_MS + 600_000);
    assert_eq!((fixture.snapshot_row_count(), fixture.world.count(FLUSHING.tag())), (0, 0));
}

#[test]
fn stored_bytes() {
    golden::check(&[("flushing", FLUSHING.key(&(1, 3)))], &[("flushing", "3e80000000000000018000000000000003")]);
}

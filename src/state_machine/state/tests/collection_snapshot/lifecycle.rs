//! Tests of which segments a collection snapshot retains, and for how long.

use super::*;
use crate::pb::common::SegmentState;
use crate::pb::store::TaskKind;
use crate::state::data::collection_snapshot::{PinSnapshot, UnpinSnapshot};
use crate::state::data::garbage::{DISCARDED_INDEXES, DISCARDED_SEGMENTS, DiscardRecords, PurgeRecords};
use crate::state::data::segment::SetSegmentState;
use crate::state::data::task::CompactionSpec;
use crate::state::data::task::PlanCompactions;

impl Fixture {
    fn drop_segments(&mut self, segments: &[i64]) {
        let command = SetSegmentState { segments: segments.to_vec(), state: SegmentState::Dropped.into() };
        self.run_at(START_MS, Command::Segment(SegmentCommand::SetState(command)));
    }

    fn pin(&mut self, for_ms: u64) -> i64 {
        match self.run(SnapshotCommand::Pin(PinSnapshot { collection_id: self.books.id, name: "s".into(), for_ms })) {
            SnapshotReply::Created { id } => id,
            reply => panic!("{reply:?}"),
        }
    }

    /// Returns whether the merge was queued.
    fn merge(&mut self, inputs: &[i64]) -> bool {
        let order = CompactionSpec {
            kind: TaskKind::Merge.into(),
            collection_id: self.books.id,
            partition_id: self.partitions[0],
            vchannel: self.books.vchannels[0].clone(),
            inputs: inputs.to_vec(),
            max_bytes: 1 << 30,
            request: 0,
        };
        self.world.run(Command::Task(TaskCommand::Compact(PlanCompactions { plans: vec![order] })))
            != Reply::Task(TaskReply::Planned { tasks: vec![0] })
    }
}

#[test]
fn a_snapshot_has_the_visible_segments_before_the_checkpoint() {
    let mut fixture = Fixture::new();
    fixture.put_sorted(1..3);
    fixture.put(store::Segment { state: SegmentState::Growing.into(), sorted: false, ..fixture.sorted(3) });
    fixture.put(store::Segment { importing: true, ..fixture.sorted(4) });
    fixture.put(store::Segment { start_position: position_at("", CHECKPOINT_TS), ..fixture.sorted(5) });
    fixture.drop_segments(&[2]);
    fixture.take_snapshot("s");
    assert_eq!(fixture.retained_segments(), [1, 3]);
    assert_eq!(fixture.snapshots().unflushed_segments().unwrap(), [3]);
    assert_eq!(fixture.error_code(fixture.create_command("s", 0)), 1100);
}

#[test]
fn a_snapshot_is_isolated_from_concurrent_changes() {
    let mut fixture = Fixture::new();
    fixture.put_sorted(1..8);
    fixture.put(store::Segment { partition_id: fixture.partitions[1], ..fixture.sorted(8) });
    fixture.put(store::Segment { importing: true, ..fixture.sorted(9) });
    fixture.run(fixture.create_command("s", 0));
    assert_eq!((fixture.retained_segments(), fixture.error_code(fixture.create_command("t", 0))), (vec![1, 2, 3], 2));

    // A merge of a copied segment and of a later one, a completed import, and a dropped partition.
    fixture.drop_segments(&[2, 6]);
    fixture.put_sorted(10..11);
    fixture.put(fixture.sorted(9));
    fixture.run_at(START_MS, drop_partition("books", "p"));
    fixture.run_due_steps(START_MS);
    assert_eq!(fixture.retained_segments(), [1, 2, 3, 4, 5, 6, 7, 8]);
    let size = fixture.snapshots().get_by_name(fixture.books.id, "s").unwrap().unwrap().size.unwrap();
    assert_eq!((size.segments, size.rows), (8, 8 * ROWS.unsigned_abs()));
}

#[test]
fn a_snapshot_retains_discarded_records_until_it_is_dropped() {
    let mut fixture = Fixture::new();
    fixture.put_sorted(1..3);
    fixture.take_snapshot("s");
    fixture.drop_segments(&[1]);
    fixture
        .world
        .run(Command::Index(IndexCommand::Drop(DropIndex { collection_id: fixture.books.id, name: "v".into() })));
    let segments = vec![1];
    let indexes = vec![(2, fixture.index)];
    let discard = DiscardRecords { segments: segments.clone(), indexes: indexes.clone(), drop_tolerance_ms: 0 };
    let forget = Command::Garbage(GarbageCommand::Purge(PurgeRecords { segments, indexes, vchannels: Vec::new() }));
    let left =
        |fixture: &Fixture| [DISCARDED_SEGMENTS.tag(), DISCARDED_INDEXES.tag()].map(|tag| fixture.world.count(tag));
    fixture.run_at(START_MS, Command::Garbage(GarbageCommand::Discard(discard)));
    fixture.run_at(START_MS, forget.clone());
    assert_eq!(left(&fixture), [1, 1]);

    fixture.run(fixture.drop_command("s"));
    fixture.run_due_steps(START_MS + 5);
    assert_eq!(fixture.world.view().garbage().discarded_segment(1).unwrap().unwrap().at_ms, START_MS + 5);
    fixture.run_at(START_MS, forget);
    assert_eq!((left(&fixture), fixture.snapshot_row_count()), ([0, 0], 0));
    assert_eq!(fixture.run(fixture.drop_command("s")), SnapshotReply::Gone);
}

#[test]
fn a_pinned_snapshot_outlives_its_collection() {
    let mut fixture = Fixture::new();
    fixture.put_sorted(1..6);
    fixture.take_snapshot("s");
    fixture.take_snapshot("unpinned");
    let lasting = fixture.pin(0);
    fixture.pin(1000);
    assert_eq!(fixture.error_code(fixture.drop_command("s")), 2601);
    fixture.drop_collection("books");
    assert_eq!(fixture.run(SnapshotCommand::Unpin(UnpinSnapshot { pin: lasting })), SnapshotReply::Done);
    fixture.run_due_steps(START_MS + 999);
    assert_eq!((fixture.snapshots().ids(None).unwrap().len(), fixture.retained_segments().len()), (1, 5));
    fixture.run_due_steps(START_MS + 1000);
    assert_eq!(fixture.snapshot_row_count(), 0);
}

#[test]
fn protected_segments_are_not_merged() {
    let mut fixture = Fixture::new();
    fixture.put_sorted(2..7);
    assert!(fixture.merge(&[6]));
    let earlier = fixture.world.view().tasks().tasks(0, 1).unwrap().remove(0);
    fixture.run(fixture.create_command("s", 1000));
    fixture.run_due_steps(START_MS);
    fixture.put_sorted(8..9);
    assert_eq!(fixture.world.view().tasks().live_inputs(&earlier).unwrap(), None);
    assert_eq!((fixture.merge(&[2, 8]), fixture.merge(&[8])), (false, true));
    fixture.run_due_steps(START_MS + 1000);
    assert!(fixture.merge(&[2, 4]));
}

#[test]
fn a_2_6_data_node_disables_snapshots_but_allows_drops() {
    let mut fixture = Fixture::new();
    fixture.take_snapshot("s");
    fixture.world.register(registration("old", WorkerRole::DataNode));
    let error = fixture.world.run_rejected(Command::CollectionSnapshot(fixture.create_command("t", 0)));
    assert!(error.to_string().contains("needs Milvus 3.0"), "{error}");
    assert_eq!(fixture.run(fixture.drop_command("s")), SnapshotReply::Done);
}

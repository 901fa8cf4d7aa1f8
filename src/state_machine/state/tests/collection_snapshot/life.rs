//! What a snapshot holds, and for how long.

use super::*;
use crate::pb::common::SegmentState;
use crate::pb::store::TaskKind;
use crate::state::garbage::{DISCARDED_INDEXES, DISCARDED_SEGMENTS, Discard, Forget};
use crate::state::segment::SetState;
use crate::state::task::OrderCompaction;

impl Shelf {
    fn drop_segments(&mut self, segments: &[i64]) {
        let command = SetState { segments: segments.to_vec(), state: SegmentState::Dropped.into() };
        self.run_at(START_MS, Command::Segment(SegmentCommand::SetState(command)));
    }

    fn pin(&mut self, for_ms: u64) -> i64 {
        match self.run(SnapshotCommand::Pin { collection_id: self.books.id, name: "s".into(), for_ms }) {
            SnapshotReply::Created { id } => id,
            reply => panic!("{reply:?}"),
        }
    }

    /// Returns whether the merge was queued.
    fn merge(&mut self, inputs: &[i64]) -> bool {
        let order = OrderCompaction {
            kind: TaskKind::Merge.into(),
            collection_id: self.books.id,
            partition_id: self.partitions[0],
            vchannel: self.books.vchannels[0].clone(),
            inputs: inputs.to_vec(),
            max_bytes: 1 << 30,
            request: 0,
        };
        self.world.run(Command::Task(TaskCommand::Compact(vec![order])))
            != Reply::Task(TaskReply::Ordered { tasks: vec![0] })
    }
}

#[test]
fn it_has_the_visible_segments_that_begin_before_their_checkpoint() {
    let mut shelf = Shelf::new();
    shelf.put_sorted(1..3);
    shelf.put(store::Segment { state: SegmentState::Growing.into(), sorted: false, ..shelf.sorted(3) });
    shelf.put(store::Segment { importing: true, ..shelf.sorted(4) });
    shelf.put(store::Segment { start_position: at("", SAVED_TS), ..shelf.sorted(5) });
    shelf.drop_segments(&[2]);
    shelf.take("s");
    assert_eq!(shelf.held(), [1, 3]);
    assert_eq!(shelf.snapshots().unflushed_segments().unwrap(), [3]);
    assert_eq!(shelf.refused(shelf.creation("s", 0)), 1100);
}

#[test]
fn changes_between_its_steps_do_not_reach_it() {
    let mut shelf = Shelf::new();
    shelf.put_sorted(1..8);
    shelf.put(store::Segment { partition_id: shelf.partitions[1], ..shelf.sorted(8) });
    shelf.put(store::Segment { importing: true, ..shelf.sorted(9) });
    shelf.run(shelf.creation("s", 0));
    assert_eq!((shelf.held(), shelf.refused(shelf.creation("t", 0))), (vec![1, 2, 3], 2));

    // A merge of a copied segment and of a later one, a completed import, and a dropped partition.
    shelf.drop_segments(&[2, 6]);
    shelf.put_sorted(10..11);
    shelf.put(shelf.sorted(9));
    shelf.run_at(START_MS, drop_partition("books", "p"));
    shelf.tend(START_MS);
    assert_eq!(shelf.held(), [1, 2, 3, 4, 5, 6, 7, 8]);
    let size = shelf.snapshots().named(shelf.books.id, "s").unwrap().unwrap().size.unwrap();
    assert_eq!((size.segments, size.rows), (8, 8 * ROWS.unsigned_abs()));
}

#[test]
fn discarded_records_stay_until_its_drop_and_then_count_as_discarded_anew() {
    let mut shelf = Shelf::new();
    shelf.put_sorted(1..3);
    shelf.take("s");
    shelf.drop_segments(&[1]);
    shelf.world.run(Command::Index(IndexCommand::Drop(DropIndex { collection_id: shelf.books.id, name: "v".into() })));
    let (segments, indexes) = (vec![1], vec![(2, shelf.index)]);
    let discard = Discard { segments: segments.clone(), indexes: indexes.clone(), drop_tolerance_ms: 0 };
    let forget = Command::Garbage(GarbageCommand::Forget(Forget { segments, indexes, vchannels: Vec::new() }));
    let left = |shelf: &Shelf| [DISCARDED_SEGMENTS.tag(), DISCARDED_INDEXES.tag()].map(|tag| shelf.world.count(tag));
    shelf.run_at(START_MS, Command::Garbage(GarbageCommand::Discard(discard)));
    shelf.run_at(START_MS, forget.clone());
    assert_eq!(left(&shelf), [1, 1]);

    shelf.run(shelf.removal("s"));
    shelf.tend(START_MS + 5);
    assert_eq!(shelf.world.view().garbage().discarded_segment(1).unwrap().unwrap().at_ms, START_MS + 5);
    shelf.run_at(START_MS, forget);
    assert_eq!((left(&shelf), shelf.own_rows()), ([0, 0], 0));
    assert_eq!(shelf.run(shelf.removal("s")), SnapshotReply::Gone);
}

#[test]
fn pins_keep_it_beyond_its_collection_until_the_last_has_ended() {
    let mut shelf = Shelf::new();
    shelf.put_sorted(1..6);
    shelf.take("s");
    shelf.take("unpinned");
    let lasting = shelf.pin(0);
    shelf.pin(1000);
    assert_eq!(shelf.refused(shelf.removal("s")), 2601);
    shelf.drop_collection("books");
    assert_eq!(shelf.run(SnapshotCommand::Unpin { pin: lasting }), SnapshotReply::Done);
    shelf.tend(START_MS + 999);
    assert_eq!((shelf.snapshots().ids(None).unwrap().len(), shelf.held().len()), (1, 5));
    shelf.tend(START_MS + 1000);
    assert_eq!(shelf.own_rows(), 0);
}

#[test]
fn its_segments_are_not_merged_while_it_protects_them() {
    let mut shelf = Shelf::new();
    shelf.put_sorted(2..7);
    assert!(shelf.merge(&[6]));
    let earlier = shelf.world.view().tasks().tasks(0, 1).unwrap().remove(0);
    shelf.run(shelf.creation("s", 1000));
    shelf.tend(START_MS);
    shelf.put_sorted(8..9);
    assert_eq!(shelf.world.view().tasks().wanted(&earlier).unwrap(), None);
    assert_eq!((shelf.merge(&[2, 8]), shelf.merge(&[8])), (false, true));
    shelf.tend(START_MS + 1000);
    assert!(shelf.merge(&[2, 4]));
}

#[test]
fn a_data_node_of_2_6_closes_the_feature_but_not_the_drop() {
    let mut shelf = Shelf::new();
    shelf.take("s");
    shelf.world.register(registration("old", WorkerRole::DataNode));
    let refusal = shelf.world.rejected(Command::CollectionSnapshot(shelf.creation("t", 0)));
    assert!(refusal.to_string().contains("needs Milvus 3.0"), "{refusal}");
    assert_eq!(shelf.run(shelf.removal("s")), SnapshotReply::Done);
}

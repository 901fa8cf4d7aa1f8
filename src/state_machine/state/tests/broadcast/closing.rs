//! Tests of a drop that waits for its flush, and of what it keeps for an undrop.

use super::outbox::{enable, put};
use super::positions::checkpoint;
use super::*;
use crate::pb::common::{SegmentLevel, SegmentState};
use crate::pb::messages::MessageType;
use crate::pb::store;
use crate::state::catalog::collection::CloseCollection;
use crate::state::closing::CLOSING;
use crate::state::data::segment::DropChannel;
use crate::state::data::segment::{AllocSegment, FilesChange, SaveSegment, WalPosition};
use crate::state::engine::tables::PCHANNEL_ROWS;
use crate::state::testing::segments::flushed;
use crate::state::tests::golden;
use crate::state::undrop::{AdvanceDropped, UndropView};

const NODE: i64 = 7;
const ROWS: i64 = 10;

/// A collection with one shard, whose WAL has a node.
struct Fixture {
    world: World,
    row: store::Collection,
    partition_id: i64,
}

impl Fixture {
    /// The creation has begun, but is not acknowledged.
    fn announcing() -> Self {
        let mut world = World::default();
        world.run(alloc(1));
        enable(&mut world);
        world.run(Command::CreateCollection(create_collection("", "c")));
        world.begin_pending(MessageType::CreateCollection);
        let row = world.row("c");
        let partition_id = world.view().partitions(row.id).unwrap()[0].id;
        let mut fixture = Fixture { world, row, partition_id };
        fixture.assign(2);
        fixture
    }

    fn new() -> Self {
        let mut fixture = Fixture::announcing();
        fixture.deliver(MessageType::CreateCollection);
        fixture
    }

    fn assign(&mut self, term: i64) {
        let name = self.row.pchannels[0].clone();
        let node = Some(store::StreamingNode { server_id: NODE, ..Default::default() });
        let row =
            store::PChannel { name, term, node, state: store::PChannelState::Assigned.into(), ..Default::default() };
        put(&mut self.world, |txn| PCHANNEL_ROWS.put(txn, &row.name, &row));
    }

    fn deliver(&mut self, kind: MessageType) {
        let task = self.world.begin_pending(kind);
        self.world.ack_with_checkpoints(task.id, vec![(self.row.vchannels[0].clone(), checkpoint("f", TS + 1))]);
    }

    fn drop_collection(&mut self) {
        self.world.run(drop_collection("", "c"));
    }

    fn close(&mut self, is_flushed: bool) -> Reply {
        self.world.run(change(CollectionChange::Close(CloseCollection { collection_id: self.row.id, is_flushed })))
    }

    fn can_begin_drop(&mut self) -> bool {
        let id = self.world.begin_pending(MessageType::DropCollection).id;
        self.world.view().broadcasts().task(id).unwrap().unwrap().begun
    }

    /// Saves a new segment, as a node does at a full buffer, or with `dropped` when it reads the drop.
    fn save(&mut self, segment_id: i64, level: SegmentLevel, dropped: bool) {
        let store::Collection { id: collection_id, .. } = self.row;
        let partition_id = self.partition_id;
        let vchannel = self.row.vchannels[0].clone();
        let alloc = AllocSegment {
            segment_id,
            collection_id,
            partition_id,
            vchannel: vchannel.clone(),
            storage_version: 2,
            created_by_streaming: true,
        };
        if level == SegmentLevel::L1 {
            self.world.run(Command::Segment(SegmentCommand::Alloc(alloc)));
        }
        let position = WalPosition { message_id: vec![1], timestamp: TS + 5, ..Default::default() };
        let save = SaveSegment {
            segment_id,
            collection_id,
            partition_id,
            vchannel,
            node: NODE,
            level: level.into(),
            storage_version: 2,
            flushed: level == SegmentLevel::L0,
            dropped,
            unsorted: true,
            files: FilesChange::between(0, &Default::default(), &flushed(segment_id, &self.row, ROWS).1),
            checkpoint: Some(position.clone()),
            start_positions: vec![(segment_id, position)],
            manifest_path: String::new(),
        };
        assert_eq!(
            self.world.run(Command::Segment(SegmentCommand::Save(Box::new(save)))),
            Reply::Segment(SegmentReply::Done)
        );
    }

    fn dropped(&self) -> store::DroppedCollection {
        UndropView::new(&self.world.tables).get(self.row.id).unwrap().unwrap()
    }

    fn has_ended(&self) -> bool {
        UndropView::new(&self.world.tables).pending_drop_reason(self.row.id).unwrap().is_none()
    }
}

#[test]
fn a_drop_keeps_the_writes_before_and_after_its_flush() {
    let mut fixture = Fixture::new();
    fixture.drop_collection();
    fixture.save(1001, SegmentLevel::L1, false);
    fixture.save(1002, SegmentLevel::L0, false);
    fixture.world.run(erase_collection(fixture.row.id));
    let expire = AdvanceDropped { collection_id: fixture.row.id, drop_tolerance_ms: 0, limits: DdlLimits::default() };
    fixture.world.run(change(CollectionChange::AdvanceDropped(expire)));
    assert!(!fixture.can_begin_drop());

    fixture.close(true);
    assert!(fixture.can_begin_drop());
    fixture.save(1003, SegmentLevel::L1, true);
    fixture.save(1004, SegmentLevel::L0, true);
    let vchannel = fixture.row.vchannels[0].clone();
    fixture.world.run(Command::Segment(SegmentCommand::DropChannel(DropChannel { vchannel })));
    assert_eq!((fixture.has_ended(), fixture.dropped().rows), (false, ROWS), "the flushed rows are shown meanwhile");
    fixture.deliver(MessageType::DropCollection);

    let dropped = fixture.dropped();
    assert_eq!((dropped.segments, dropped.rows, dropped.is_complete), (4, 2 * ROWS, true));
    assert!(fixture.has_ended() && dropped.due_since_ms.is_some());
    assert_eq!(fixture.world.view().segments().get(1001).unwrap().unwrap().state(), SegmentState::Dropped);
}

#[test]
fn a_new_collection_of_the_name_does_not_wait_for_the_flush() {
    let mut fixture = Fixture::new();
    fixture.drop_collection();
    assert_eq!(fixture.world.view().broadcasts().undelivered(fixture.row.id).unwrap(), []);
    fixture.world.run(Command::CreateCollection(create_collection("", "c")));
    assert_eq!(fixture.world.row("c").pchannels, fixture.row.pchannels);
    let create = fixture.world.begin_pending(MessageType::CreateCollection);
    assert_eq!(fixture.world.begin_tasks(&[create.id]), [create.id]);
}

#[test]
fn a_drop_stays_behind_its_creation_which_gives_the_flush_a_position() {
    let mut fixture = Fixture::announcing();
    fixture.drop_collection();
    assert_eq!(fixture.close(false), Reply::CollectionErased { more: true });
    assert!(!fixture.can_begin_drop());
    fixture.deliver(MessageType::CreateCollection);
    assert!(fixture.world.view().segments().checkpoint(&fixture.row.vchannels[0]).unwrap().is_some());
    fixture.close(true);
    assert!(fixture.can_begin_drop());
}

#[test]
fn a_drop_that_may_have_lost_writes_is_incomplete() {
    type Ending = fn(&mut Fixture);
    let endings: [(&str, Ending); 4] = [
        ("the flush is given up", |fixture| drop(fixture.close(false))),
        ("a restored WAL has the drop already", |_| {}),
        ("the WAL moves", |fixture| {
            fixture.close(true);
            fixture.assign(3);
        }),
        ("a save follows the acknowledgement", |fixture| {
            fixture.close(true);
            fixture.deliver(MessageType::DropCollection);
            fixture.save(1001, SegmentLevel::L0, false);
        }),
    ];
    for (name, ending) in endings {
        let mut fixture = Fixture::new();
        fixture.drop_collection();
        ending(&mut fixture);
        if !fixture.has_ended() {
            fixture.deliver(MessageType::DropCollection);
        }
        let dropped = fixture.dropped();
        assert_eq!(
            (fixture.has_ended(), dropped.is_complete, dropped.saved_until_ts),
            (true, false, Some(TS + 1)),
            "{name}"
        );
    }
}

#[test]
fn a_truncation_that_the_drop_cancels_still_excludes_its_rows() {
    let mut fixture = Fixture::new();
    fixture.save(1001, SegmentLevel::L1, false);
    fixture.world.run(change(CollectionChange::Truncate(truncate_collection("c", TS + 9))));
    fixture.drop_collection();
    fixture.close(true);
    fixture.deliver(MessageType::DropCollection);
    assert_eq!((fixture.has_ended(), fixture.dropped().rows), (true, 0));
}

#[test]
fn before_its_apply_version_a_drop_is_sent_at_once() {
    let mut fixture = Fixture::new();
    fixture.world.apply_version = 12;
    fixture.drop_collection();
    assert!(fixture.can_begin_drop() && !fixture.dropped().is_complete);
}

#[test]
fn stored_bytes() {
    golden::check(&[("closing", CLOSING.key(&1))], &[("closing", "3d8000000000000001")]);
}

//! Tests how segment records and checkpoints are discarded and purged.

use super::*;
use crate::pb::common::SegmentState;
use crate::pb::msg::MsgPosition;
use crate::state::data::segment;
use crate::state::engine::tables::{CHECKPOINTS, SEGMENT_FILES};

impl World {
    /// Writes a segment that was dropped at the start, with rows up to timestamp 50.
    fn add_dropped(&mut self, collection: &store::Collection, id: i64, inputs: &[i64]) {
        let row = store::Segment {
            id,
            collection_id: collection.id,
            partition_id: 7,
            vchannel: collection.vchannels[0].clone(),
            state: SegmentState::Dropped.into(),
            dropped_at_ms: START_MS,
            dml_position: Some(MsgPosition { timestamp: 50, ..MsgPosition::default() }),
            compaction_from: inputs.to_vec(),
            ..store::Segment::default()
        };
        self.write(|txn| {
            segment::write(txn, &row).unwrap();
            SEGMENT_FILES.put(txn, &id, &store::SegmentFiles::default());
        });
    }

    fn set_checkpoint(&mut self, collection: &store::Collection, timestamp: u64) {
        let position = Some(MsgPosition { timestamp, ..MsgPosition::default() });
        self.write(|txn| CHECKPOINTS.put(txn, &collection.vchannels[0], &store::Checkpoint { position }));
    }

    fn discard_at(&mut self, at_ms: u64, segments: &[i64]) -> u32 {
        let discard = DiscardRecords { segments: segments.to_vec(), indexes: Vec::new(), drop_tolerance_ms: HOUR_MS };
        match self.apply_gc_at(at_ms, GarbageCommand::Discard(discard)) {
            GarbageReply::Discarded { segments, .. } => segments,
            reply => panic!("{reply:?}"),
        }
    }
}

#[test]
fn segments_are_discarded_once_nothing_needs_them() {
    let (mut world, collection) = world();
    world.add_dropped(&collection, 1001, &[]);
    world.add_dropped(&collection, 1002, &[1001]);
    let later = START_MS + HOUR_MS;
    world.set_checkpoint(&collection, 49);
    assert_eq!(world.discard_at(later, &[1001]), 0, "a node would read its rows from the log again");
    world.set_checkpoint(&collection, 50);
    assert_eq!(world.discard_at(later, &[1002]), 0, "its input is still there");
    world.apply_gc(pause(collection.id, "backup", 1000));
    assert_eq!(world.discard_at(later, &[1001]), 0, "the collection is paused");
    world.apply_gc(resume(collection.id, "backup"));
    assert_eq!(world.discard_at(later, &[1001, 1002, 1003]), 2);
    assert!(world.view().segments().is_empty(collection.id, None).unwrap());
    assert!(!world.garbage().is_purged(collection.id, Some(7)).unwrap());
    assert_eq!(world.garbage().discarded_segments(Some(1001), 9).unwrap()[0].segment.as_ref().unwrap().id, 1002);

    let forget = PurgeRecords { segments: vec![1001, 1002, 1003], ..PurgeRecords::default() };
    world.apply_gc(GarbageCommand::Purge(forget));
    assert!(world.garbage().is_purged(collection.id, Some(7)).unwrap());
    assert!(world.garbage().is_purged(collection.id, None).unwrap());
    let too_many = DiscardRecords { segments: (0..65).collect(), ..DiscardRecords::default() };
    world.run_rejected(Command::Garbage(GarbageCommand::Discard(too_many)));
}

#[test]
fn a_segment_is_kept_for_the_tolerance_and_while_it_lives() {
    let (mut world, collection) = world();
    world.set_checkpoint(&collection, 50);
    world.add_dropped(&collection, 1001, &[]);
    assert_eq!(world.discard_at(START_MS + HOUR_MS - 1, &[1001]), 0);
    let mut live = world.view().segments().get(1001).unwrap().unwrap();
    live.id = 1002;
    live.set_state(SegmentState::Flushed);
    world.write(|txn| segment::write(txn, &live).unwrap());
    let mut importing = world.view().segments().get(1001).unwrap().unwrap();
    (importing.id, importing.importing) = (1003, true);
    world.write(|txn| segment::write(txn, &importing).unwrap());
    assert_eq!(world.discard_at(START_MS + HOUR_MS, &[1001, 1002, 1003]), 1);
    assert!(world.view().segments().get(1002).unwrap().is_some());
    assert!(world.view().segments().get(1003).unwrap().is_some(), "its import has not ended");
}

#[test]
fn checkpoints_of_missing_collections_are_deleted_after_their_segments() {
    let (mut world, collection) = world();
    world.set_checkpoint(&collection, 50);
    world.add_dropped(&collection, 1001, &[]);
    let vchannel = collection.vchannels[0].clone();
    let forget = |world: &mut World| {
        let forget = PurgeRecords { vchannels: vec![vchannel.clone()], ..PurgeRecords::default() };
        world.apply_gc(GarbageCommand::Purge(forget));
        world.view().segments().checkpoint(&vchannel).unwrap().is_none()
    };
    assert!(!forget(&mut world), "the collection exists");
    world.run(drop_collection("", "c"));
    // A late report from a node may leave a checkpoint behind.
    world.set_checkpoint(&collection, 60);
    assert!(!forget(&mut world), "a segment is left");
    assert_eq!(world.discard_at(START_MS + HOUR_MS, &[1001]), 1);
    assert!(!forget(&mut world), "its files are left");
    world.apply_gc(GarbageCommand::Purge(PurgeRecords { segments: vec![1001], ..PurgeRecords::default() }));
    assert_eq!(world.garbage().unused_channels().unwrap(), std::slice::from_ref(&vchannel));
    assert!(forget(&mut world));
}

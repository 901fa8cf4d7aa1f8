//! Test helpers that write flushed segments directly to the tables.

use roost_machine::kv::Txn;
use roost_machine::machine::Machine;

use super::{START_MS, TS};
use crate::pb::common::{SegmentLevel, SegmentState};
use crate::pb::data::{Binlog, FieldBinlog};
use crate::pb::store;
use crate::state::data::segment;
use crate::state::data::task::enqueue_next;
use crate::state::engine::tables::SEGMENT_FILES;
use crate::state::{CommandContext, Event, Roost, Rules};

/// Returns a flushed segment with the given number of rows in two column groups, as a streaming node writes it.
pub fn flushed(id: i64, collection: &store::Collection, rows: i64) -> (store::Segment, store::SegmentFiles) {
    let log = |log_id| Binlog {
        entries_num: rows,
        timestamp_from: TS + 1,
        timestamp_to: TS + 9,
        log_size: 100,
        memory_size: 200,
        log_id,
        ..Binlog::default()
    };
    let group = |field_id, child_fields: &[i64], log_id| FieldBinlog {
        field_id,
        binlogs: vec![log(log_id)],
        child_fields: child_fields.to_vec(),
        format: String::new(),
    };
    let files = store::SegmentFiles {
        binlogs: vec![group(0, &[100, 0, 1], 1001), group(101, &[101], 1002)],
        statslogs: vec![group(100, &[], 1)],
        ..store::SegmentFiles::default()
    };
    let segment = store::Segment {
        id,
        collection_id: collection.id,
        partition_id: 7,
        vchannel: collection.vchannels[0].clone(),
        state: SegmentState::Flushed.into(),
        level: SegmentLevel::L1.into(),
        rows,
        storage_version: 2,
        invisible: true,
        created_by_streaming: true,
        ..store::Segment::default()
    };
    (segment, files)
}

/// Writes a segment like the command that saves its files.
pub fn write(txn: &mut Txn<'_>, segment: &store::Segment, files: &store::SegmentFiles) -> Vec<Event> {
    let mut events = Vec::new();
    segment::write(txn, segment).unwrap();
    SEGMENT_FILES.put(txn, &segment.id, files);
    let mut ctx = CommandContext {
        txn,
        now_ms: START_MS,
        index: 1,
        rules: Rules::at(Roost::APPLY_VERSION),
        principal: "",
        source: "",
        events: &mut events,
    };
    enqueue_next(&mut ctx, segment).unwrap();
    events
}

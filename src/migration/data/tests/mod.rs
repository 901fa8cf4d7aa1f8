//! Helpers for the DataCoord migration tests, which add keys for each scenario to those of the recorded cluster.

mod compactions;
mod damage;
mod jobs;
mod live_move;
mod rollback;
mod segments;
mod snapshots;

use prost::Message;
use roost_state_machine::pb::common::{IndexState, SegmentState};
use roost_state_machine::pb::data::{Binlog, FieldBinlog, SegmentInfo, SegmentLevel};
use roost_state_machine::pb::index;
use roost_state_machine::pb::msg::MsgPosition;
use roost_state_machine::pb::store::{self, TaskKind};
use roost_state_machine::state::testing::World;

use super::path;
use crate::ReportLines;
use crate::testing::{KeyMap, ROOT, message, put, recorded, remove, report, run_export, run_import};

/// A recorded collection with a JSON field, followed by one of its partitions, a vchannel and two indexes.
const COLLECTION: i64 = 471_221_620_495_877_213;
const PARTITION: i64 = 471_221_620_495_877_217;
const VCHANNEL: &str = "by-dev-rootcoord-dml_0_471221620495877213v0";
const VECTOR_INDEX: i64 = 471_221_620_496_398_247;
const TEXT_INDEX: i64 = 471_221_620_496_398_255;
/// Segments created by tests have ids below this limit; recorded segments have higher ids.
const TEST_ID_LIMIT: i64 = 1000;
const ROWS: i64 = 2000;

fn segment_path(id: i64) -> String {
    format!("{COLLECTION}/{PARTITION}/{id}")
}

fn flushed(id: i64, inputs: &[i64]) -> SegmentInfo {
    let position = Some(MsgPosition { channel_name: VCHANNEL.into(), timestamp: 5, ..MsgPosition::default() });
    SegmentInfo {
        id,
        collection_id: COLLECTION,
        partition_id: PARTITION,
        insert_channel: VCHANNEL.into(),
        num_of_rows: ROWS,
        state: SegmentState::Flushed.into(),
        level: SegmentLevel::L1.into(),
        start_position: position.clone(),
        dml_position: position,
        is_sorted: true,
        created_by_compaction: !inputs.is_empty(),
        compaction_from: inputs.to_vec(),
        ..SegmentInfo::default()
    }
}

fn compacted(info: SegmentInfo) -> SegmentInfo {
    SegmentInfo { state: SegmentState::Dropped.into(), compacted: true, dropped_at: 7_000_000, ..info }
}

fn field_binlog(field_id: i64, log_id: i64) -> FieldBinlog {
    let log = Binlog { log_id, entries_num: ROWS, log_size: 10, memory_size: 20, ..Binlog::default() };
    FieldBinlog { field_id, binlogs: vec![log], ..FieldBinlog::default() }
}

fn put_segment(keys: &mut KeyMap, info: &SegmentInfo) {
    let key = format!("{}{}/{}/{}", path::SEGMENTS, info.collection_id, info.partition_id, info.id);
    put(keys, &key, info.encode_to_vec());
}

fn put_binlogs(keys: &mut KeyMap, prefix: &str, id: i64, group: &FieldBinlog) {
    put(keys, &format!("{prefix}{}/{}", segment_path(id), group.field_id), group.encode_to_vec());
}

fn build(segment_id: i64, index_id: i64, build_id: i64, state: IndexState) -> index::SegmentIndex {
    index::SegmentIndex {
        collection_id: COLLECTION,
        partition_id: PARTITION,
        segment_id,
        index_id,
        build_id,
        num_rows: ROWS,
        state: state.into(),
        index_version: 1,
        index_file_keys: vec!["HNSW".into()],
        serialize_size: 50,
        mem_size: 70,
        ..index::SegmentIndex::default()
    }
}

fn put_build(keys: &mut KeyMap, build: &index::SegmentIndex) {
    let key = format!("{}{}/{}", path::SEGMENT_INDEXES, segment_path(build.segment_id), build.build_id);
    put(keys, &key, build.encode_to_vec());
}

fn keys_with(segments: &[SegmentInfo]) -> KeyMap {
    let mut keys = recorded();
    for info in segments.iter() {
        put_segment(&mut keys, info);
    }
    keys
}

fn row(world: &World, id: i64) -> store::Segment {
    world.view().segments().get(id).unwrap().unwrap()
}

/// Returns the ids of the test-created segments that are not dropped.
fn live(world: &World) -> Vec<i64> {
    let rows = world.view().segments().page(None, usize::MAX).unwrap();
    rows.iter().filter(|row| row.id < TEST_ID_LIMIT && row.state() != SegmentState::Dropped).map(|row| row.id).collect()
}

fn tasks_of(world: &World, id: i64) -> Vec<(TaskKind, i64)> {
    let tasks = world.view().tasks().tasks(0, usize::MAX).unwrap();
    tasks.iter().filter(|task| task.segment_id == id).map(|task| (task.kind(), task.index_id)).collect()
}

fn stored(keys: &KeyMap, id: i64) -> SegmentInfo {
    message(keys, &format!("{}{}", path::SEGMENTS, segment_path(id)))
}

/// Returns the keys under a prefix, with the prefix stripped.
fn suffixes(keys: &KeyMap, prefix: &str) -> Vec<String> {
    let prefix = format!("{ROOT}/meta/{prefix}");
    keys.keys().filter_map(|key| str::from_utf8(key).ok()?.strip_prefix(&prefix).map(str::to_owned)).collect()
}

#[track_caller]
fn assert_mentions(notes: &ReportLines, text: &str) {
    assert!(notes.lines.iter().any(|line| line.contains(text)), "{text:?} is not in {:#?}", notes.lines);
}

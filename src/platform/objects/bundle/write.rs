//! Describes a snapshot's segment for a bundle.

use roost_state_machine::pb::data::{Binlog, FieldBinlog, JsonKeyStats, TextIndexStats};
use roost_state_machine::pb::msg::MsgPosition;
use roost_state_machine::pb::store;
use roost_state_machine::state::data::segment::V2;
use serde_json::{Value, json};

use super::{avro, json_dir, text_dir};
use crate::objects::files::{BinlogKind, SegmentPath, index_prefix, with_paths};

/// `root` is the key of the bundle's directory `files`, and `indexes` are the collection's.
pub fn encode_segment(
    member: &store::SnapshotSegment,
    root: &str,
    indexes: &[store::Index],
) -> Result<Vec<u8>, String> {
    let (Some(segment), Some(files)) = (&member.segment, &member.files) else { return Err("no segment".to_owned()) };
    let location = SegmentPath::of(segment);
    // The lists of a V3 segment are summaries. Without a path, Milvus skips them, and Roost keeps their sizes.
    let logs = |kind, groups: &[FieldBinlog]| -> Value {
        let groups = if segment.has_manifest() { groups.to_vec() } else { with_paths(root, kind, location, groups) };
        groups.iter().map(group).collect()
    };
    let paths = |dir: String, names: &[String]| -> Value {
        let path = |name: &String| if segment.has_manifest() { name.clone() } else { format!("{root}/{dir}/{name}") };
        names.iter().map(path).collect()
    };
    let text = |(id, text): (&i64, &TextIndexStats)| {
        json!({"field_id": id, "stats": {
            "field_id": id, "version": text.version, "files": paths(text_dir(location, *id, text), &text.files),
            "log_size": text.log_size, "memory_size": text.memory_size, "build_id": text.build_id,
        }})
    };
    let keys = |(id, keys): (&i64, &JsonKeyStats)| {
        json!({"field_id": id, "stats": {
            "field_id": id, "version": keys.version, "files": paths(json_dir(location, *id, keys), &keys.files),
            "log_size": keys.log_size, "memory_size": keys.memory_size, "build_id": keys.build_id,
            "json_key_stats_data_format": keys.json_key_stats_data_format,
        }})
    };
    let position = |position: &Option<MsgPosition>| {
        let MsgPosition { msg_id, timestamp, .. } = position.clone().unwrap_or_default();
        let timestamp = timestamp.cast_signed();
        json!({"channel_name": segment.vchannel, "msg_id": msg_id, "msg_group": "", "timestamp": timestamp})
    };
    avro::encode(json!({
        "segment_id": segment.id,
        "partition_id": segment.partition_id,
        "segment_level": segment.level,
        "channel_name": segment.vchannel,
        "num_of_rows": segment.rows,
        "start_position": position(&segment.start_position),
        "dml_position": position(&segment.dml_position),
        // Milvus demands a manifest of every V3 segment, but one of deletes has none.
        "storage_version": if segment.is_v3() && !segment.has_manifest() { V2 } else { segment.storage_version },
        "is_sorted": segment.sorted,
        "commit_timestamp": segment.commit_ts.cast_signed(),
        "binlog_files": logs(BinlogKind::Insert, &files.binlogs),
        "deltalog_files": logs(BinlogKind::Deltas, &files.deltalogs),
        "statslog_files": logs(BinlogKind::Stats, &files.statslogs),
        "bm25_statslog_files": logs(BinlogKind::Bm25, &files.bm25_logs),
        "index_files": Value::from_iter(member.indexes.iter().filter_map(|build| index(build, root, indexes))),
        "text_index_files": Value::from_iter(files.text_stats.iter().map(text)),
        "json_key_index_files": Value::from_iter(files.json_stats.iter().map(keys)),
    }))
}

fn group(group: &FieldBinlog) -> Value {
    let log = |log: &Binlog| {
        json!({
            "entries_num": log.entries_num, "log_size": log.log_size, "memory_size": log.memory_size,
            "timestamp_from": log.timestamp_from.cast_signed(), "timestamp_to": log.timestamp_to.cast_signed(),
            "log_path": log.log_path, "log_id": log.log_id,
        })
    };
    let logs: Value = group.binlogs.iter().map(log).collect();
    json!({"field_id": group.field_id, "child_fields": group.child_fields, "format": group.format, "binlogs": logs})
}

fn index(build: &store::SegmentIndex, root: &str, indexes: &[store::Index]) -> Option<Value> {
    let index = indexes.iter().find(|index| index.id == build.index_id)?;
    let dir = index_prefix(root, build);
    let pair = |pair: &store::Property| json!({"key": pair.key, "value": pair.value});
    Some(json!({
        "segment_id": build.segment_id,
        "field_id": index.field_id,
        "index_id": index.id,
        "build_id": build.build_id,
        "index_name": index.name,
        "index_params": Value::from_iter(index.index_params.iter().chain(&index.type_params).map(pair)),
        "index_file_paths": Value::from_iter(build.files.iter().map(|file| format!("{dir}/{file}"))),
        "serialized_size": build.disk_bytes.cast_signed(),
        "index_version": build.version,
        "num_rows": build.rows,
        "current_index_version": build.engine_version,
        "mem_size": build.memory_bytes.cast_signed(),
        "current_scalar_index_version": build.scalar_engine_version,
        "index_store_path_version": 0,
    }))
}

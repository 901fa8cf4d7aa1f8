//! Parses a data node's QueryTask response for an import task. An unknown state means a retry, never success.

use std::collections::BTreeMap;

use prost::Message;
use roost_platform::objects::files;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::data::{
    FieldBinlog, ImportFileStats, ImportSegmentInfo, QueryImportResponse, QueryPreImportResponse,
};
use roost_state_machine::pb::index::{JobState, QueryTaskResponse};
use roost_state_machine::pb::store;
use roost_state_machine::state::data::import::WrittenSegment;
use roost_state_machine::state::to_pairs;

use super::task::ImportSpec;
use super::{options, request};

/// The state of a task on its node.
#[derive(Debug, PartialEq)]
pub(super) enum TaskStatus {
    Running {
        /// Rows that were written so far.
        rows: i64,
    },
    /// A pre-import (scan) task has finished. Holds an encoded `store::ImportedFiles`.
    Scanned(Vec<u8>),
    /// A write task (`task.writes`) has finished. Holds all its segments, including empty ones.
    Written(Vec<WrittenSegment>),
    /// The job cannot succeed.
    Failed(String),
    Retry(String),
}

pub(super) fn parse_status(spec: &ImportSpec, response: QueryTaskResponse) -> TaskStatus {
    let status = response.status.unwrap_or_default();
    if status.code != 0 {
        return TaskStatus::Retry(format!("the node answered {}: {}", status.code, status.reason));
    }
    let property = |name: &str| response.properties.get(name).cloned().unwrap_or_default();
    let state = property("task_state");
    let reason = property("task_reason");
    match JobState::from_str_name(&state) {
        Some(JobState::Init | JobState::InProgress) => {
            TaskStatus::Running { rows: imported_rows(spec, &response.payload) }
        }
        Some(JobState::Finished) if spec.task.writes => parse_write_result(spec, &response.payload),
        Some(JobState::Finished) => parse_scan_result(spec, &response.payload),
        Some(JobState::Failed) => TaskStatus::Failed(reason),
        _ => TaskStatus::Retry(format!("{state}: {reason}")),
    }
}

fn imported_rows(spec: &ImportSpec, payload: &[u8]) -> i64 {
    if !spec.task.writes {
        return 0;
    }
    let segments = QueryImportResponse::decode(payload).unwrap_or_default().import_segments_info;
    segments.iter().map(|segment| segment.imported_rows).fold(0, i64::saturating_add)
}

fn parse_scan_result(spec: &ImportSpec, payload: &[u8]) -> TaskStatus {
    let reported = match QueryPreImportResponse::decode(payload) {
        Ok(response) => response.file_stats,
        Err(error) => return TaskStatus::Retry(format!("the result cannot be read: {error}")),
    };
    let mut files = Vec::with_capacity(spec.task.files.len());
    for file in &spec.task.files {
        let file_id = spec.input.files.get(file.position as usize).map(|file| file.id);
        let is_match = |stats: &&ImportFileStats| stats.import_file.as_ref().map(|file| file.id) == file_id;
        let Some(stats) = reported.iter().find(is_match) else {
            return TaskStatus::Retry("the result lacks a file".to_owned());
        };
        match parse_placements(spec, stats) {
            Ok(placements) => files.push(store::ImportedFile {
                position: file.position,
                disk_bytes: stats.file_size.max(0),
                memory_bytes: stats.total_memory_size.max(0),
                rows: stats.total_rows.max(0),
                places: placements,
            }),
            Err(reason) => return TaskStatus::Failed(reason),
        }
    }
    TaskStatus::Scanned(store::ImportedFiles { files }.encode_to_vec())
}

/// Returns the shards and partitions that a file's rows go to. Errors are permanent: a retry would get the same result.
fn parse_placements(spec: &ImportSpec, stats: &ImportFileStats) -> Result<Vec<store::ImportPlace>, String> {
    // Auto-generated keys do not exist yet, so the node estimates: it divides the rows by the number of shards and
    // rounds down. Rows may therefore land in a shard for which it reported none.
    let schema = request::schema(&spec.input).unwrap_or_default();
    let is_estimate = stats.total_rows > 0 && schema.fields.iter().any(|field| field.auto_id);
    let mut placements = Vec::new();
    for (vchannel, shard_stats) in &stats.hashed_stats {
        for (partition, _) in shard_stats.partition_rows.iter().filter(|(_, rows)| is_estimate || **rows > 0) {
            let vchannel_pos = spec.job.vchannels.iter().position(|other| other == vchannel);
            let partition_pos = spec.job.partitions.iter().position(|other| other == partition);
            let to_u32 = |position: Option<usize>| position.and_then(|position| u32::try_from(position).ok());
            let (Some(vchannel), Some(partition_pos)) = (to_u32(vchannel_pos), to_u32(partition_pos)) else {
                return Err(format!("a data node found rows for partition {partition} in vchannel {vchannel}"));
            };
            let bytes = shard_stats.partition_data_size.get(partition).copied().unwrap_or_default().max(0);
            placements.push(store::ImportPlace { vchannel, partition: partition_pos, bytes });
        }
    }
    if placements.is_empty() && stats.total_rows > 0 {
        Err(format!("a data node reported {} rows without a shard or partition", stats.total_rows))
    } else {
        Ok(placements)
    }
}

fn parse_write_result(spec: &ImportSpec, payload: &[u8]) -> TaskStatus {
    let reported = match QueryImportResponse::decode(payload) {
        Ok(response) => response.import_segments_info,
        Err(error) => return TaskStatus::Retry(format!("the result cannot be read: {error}")),
    };
    let mut by_id = merge_by_id(reported);
    let rows = by_id.values().map(rows_in_files).fold(0, i64::saturating_add);
    let ids = (spec.task.first_segment..).take(spec.task.places.len());
    let segments =
        ids.map(|id| to_written_segment(id, &by_id.remove(&id).unwrap_or_default())).collect::<Result<Vec<_>, _>>();
    match (segments, by_id.keys().next()) {
        (Ok(segments), None) => {
            row_count_mismatch(spec, rows).map_or(TaskStatus::Written(segments), TaskStatus::Failed)
        }
        (Ok(_), Some(id)) => TaskStatus::Retry(format!("the result has a foreign segment {id}")),
        (Err(rejection), _) => TaskStatus::Retry(rejection.reason()),
    }
}

fn merge_by_id(reported: Vec<ImportSegmentInfo>) -> BTreeMap<i64, ImportSegmentInfo> {
    let mut by_id: BTreeMap<i64, ImportSegmentInfo> = BTreeMap::new();
    for info in reported {
        let merged = by_id.entry(info.segment_id).or_default();
        merged.imported_rows = merged.imported_rows.saturating_add(info.imported_rows);
        merged.binlogs.extend(info.binlogs);
        merged.statslogs.extend(info.statslogs);
        merged.deltalogs.extend(info.deltalogs);
        merged.bm25logs.extend(info.bm25logs);
        merged.manifest_path = info.manifest_path;
    }
    by_id
}

/// Parses the result of a write task with only one segment, which may have stayed empty.
pub(crate) fn written_segment(payload: &[u8], id: i64) -> Result<WrittenSegment, String> {
    let response =
        QueryImportResponse::decode(payload).map_err(|error| format!("the result cannot be read: {error}"))?;
    let mut by_id = merge_by_id(response.import_segments_info);
    let info = by_id.remove(&id).unwrap_or_default();
    match by_id.keys().next() {
        Some(other) => Err(format!("the result has a foreign segment {other}")),
        None => to_written_segment(id, &info).map_err(|rejection| rejection.reason()),
    }
}

/// Counts rows from the binlogs, like the state machine. `imported_rows` may lag if several files feed one segment.
fn rows_in_files(info: &ImportSegmentInfo) -> i64 {
    let rows = |group: &FieldBinlog| group.binlogs.iter().map(|binlog| binlog.entries_num).fold(0, i64::saturating_add);
    info.binlogs.iter().map(rows).max().filter(|rows| *rows > 0).unwrap_or(info.imported_rows)
}

/// Describes a mismatch between written and scanned rows. Backups are exempt, as nodes filter their rows while reading.
fn row_count_mismatch(spec: &ImportSpec, written: i64) -> Option<String> {
    let is_backup = spec.job.is_l0 || options::is_backup(&to_pairs(&spec.input.options));
    let scanned = spec.task.scanned_rows();
    if is_backup || written == scanned {
        return None;
    }
    let files: Vec<String> = request::files(spec).into_iter().flat_map(|file| file.paths).collect();
    Some(format!(
        "{scanned} rows were counted, but {written} were written; files must not change during an import: {}",
        files.join(", ")
    ))
}

fn to_written_segment(id: i64, info: &ImportSegmentInfo) -> Result<WrittenSegment, Rejection> {
    // The node takes both from the file that reported last, which need not have written last.
    if !info.manifest_path.is_empty() && info.imported_rows < rows_in_files(info) {
        return Err(Rejection::invalid(format!("the manifest of segment {id} lacks some of its rows")));
    }
    let files = store::SegmentFiles {
        binlogs: files::without_paths(&info.binlogs)?,
        statslogs: files::without_paths(&info.statslogs)?,
        deltalogs: files::without_paths(&info.deltalogs)?,
        bm25_logs: files::without_paths(&info.bm25logs)?,
        ..store::SegmentFiles::default()
    };
    let rows = info.imported_rows.max(0);
    let manifest_path = info.manifest_path.clone();
    Ok(WrittenSegment { id, rows, manifest_path, files: files.encode_to_vec() })
}

#[cfg(test)]
mod tests {
    use roost_state_machine::pb::data::Binlog;

    use super::*;

    #[test]
    fn a_manifest_from_before_the_last_file_is_not_committed() {
        let binlogs = [1, 2].map(|log_id| Binlog { log_id, entries_num: 5, ..Binlog::default() }).to_vec();
        let binlogs = vec![FieldBinlog { binlogs, ..FieldBinlog::default() }];
        let v2 = ImportSegmentInfo { imported_rows: 5, binlogs, ..ImportSegmentInfo::default() };
        let stale = ImportSegmentInfo { manifest_path: "first".to_owned(), ..v2.clone() };
        let whole = ImportSegmentInfo { imported_rows: 10, ..stale.clone() };
        assert_eq!([v2, stale, whole].map(|info| to_written_segment(1, &info).is_ok()), [true, false, true]);
    }
}

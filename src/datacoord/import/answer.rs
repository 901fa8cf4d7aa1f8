//! Interprets a data node's answer about a task. An unclear answer means a retry, never success.

use std::collections::BTreeMap;

use prost::Message;
use roost_core::objects::files;
use roost_core::pb::data::{
    FieldBinlog, ImportFileStats, ImportSegmentInfo, QueryImportResponse, QueryPreImportResponse,
};
use roost_core::pb::index::{JobState, QueryTaskResponse};
use roost_core::pb::store;
use roost_core::state::import::WrittenSegment;
use roost_core::state::pairs;

use super::task::Subject;
use super::{options, order};

/// The state of a task on its node.
#[derive(Debug, PartialEq)]
pub(super) enum Answer {
    Running {
        /// Rows that were written so far.
        rows: i64,
    },
    /// An encoded `store::ImportedFiles`.
    Scanned(Vec<u8>),
    /// All segments of the task, also those without rows.
    Written(Vec<WrittenSegment>),
    /// The job cannot succeed.
    Failed(String),
    Retry(String),
}

/// Interprets the answer to QueryTask.
pub(super) fn answer(subject: &Subject, response: QueryTaskResponse) -> Answer {
    let status = response.status.unwrap_or_default();
    if status.code != 0 {
        return Answer::Retry(format!("the node answered {}: {}", status.code, status.reason));
    }
    let property = |name: &str| response.properties.get(name).cloned().unwrap_or_default();
    let (state, reason) = (property("task_state"), property("task_reason"));
    match JobState::from_str_name(&state) {
        Some(JobState::Init | JobState::InProgress) => Answer::Running { rows: rows(subject, &response.payload) },
        Some(JobState::Finished) if subject.task.writes => written(subject, &response.payload),
        Some(JobState::Finished) => scanned(subject, &response.payload),
        Some(JobState::Failed) => Answer::Failed(reason),
        _ => Answer::Retry(format!("{state}: {reason}")),
    }
}

fn rows(subject: &Subject, payload: &[u8]) -> i64 {
    if !subject.task.writes {
        return 0;
    }
    let segments = QueryImportResponse::decode(payload).unwrap_or_default().import_segments_info;
    segments.iter().map(|segment| segment.imported_rows).fold(0, i64::saturating_add)
}

fn scanned(subject: &Subject, payload: &[u8]) -> Answer {
    let found = match QueryPreImportResponse::decode(payload) {
        Ok(response) => response.file_stats,
        Err(error) => return Answer::Retry(format!("the result cannot be read: {error}")),
    };
    let mut counted = Vec::with_capacity(subject.task.files.len());
    for file in &subject.task.files {
        let own = subject.input.files.get(file.position as usize).map(|file| file.id);
        let is_own = |stats: &&ImportFileStats| stats.import_file.as_ref().map(|file| file.id) == own;
        let Some(stats) = found.iter().find(is_own) else {
            return Answer::Retry("the result lacks a file".to_owned());
        };
        match places(subject, stats) {
            Ok(places) => counted.push(store::ImportedFile {
                position: file.position,
                disk_bytes: stats.file_size.max(0),
                memory_bytes: stats.total_memory_size.max(0),
                rows: stats.total_rows.max(0),
                places,
            }),
            Err(reason) => return Answer::Failed(reason),
        }
    }
    Answer::Scanned(store::ImportedFiles { files: counted }.encode_to_vec())
}

/// Returns the shards and partitions of a file's rows. Another attempt would find the same ones.
fn places(subject: &Subject, stats: &ImportFileStats) -> Result<Vec<store::ImportPlace>, String> {
    // Generated keys do not exist yet. A node then divides the rows by the number of shards and rounds down, so rows
    // may arrive where it has counted none.
    let schema = order::schema(&subject.input).unwrap_or_default();
    let is_estimate = stats.total_rows > 0 && schema.fields.iter().any(|field| field.auto_id);
    let mut places = Vec::new();
    for (vchannel, shares) in &stats.hashed_stats {
        for (partition, _) in shares.partition_rows.iter().filter(|(_, rows)| is_estimate || **rows > 0) {
            let of_vchannel = subject.job.vchannels.iter().position(|own| own == vchannel);
            let of_partition = subject.job.partitions.iter().position(|own| own == partition);
            let number = |position: Option<usize>| position.and_then(|position| u32::try_from(position).ok());
            let (Some(vchannel), Some(of_partition)) = (number(of_vchannel), number(of_partition)) else {
                return Err(format!("a data node found rows for partition {partition} in vchannel {vchannel}"));
            };
            let bytes = shares.partition_data_size.get(partition).copied().unwrap_or_default().max(0);
            places.push(store::ImportPlace { vchannel, partition: of_partition, bytes });
        }
    }
    match places.is_empty() && stats.total_rows > 0 {
        true => Err(format!("a data node found {} rows without a place", stats.total_rows)),
        false => Ok(places),
    }
}

fn written(subject: &Subject, payload: &[u8]) -> Answer {
    let found = match QueryImportResponse::decode(payload) {
        Ok(response) => response.import_segments_info,
        Err(error) => return Answer::Retry(format!("the result cannot be read: {error}")),
    };
    let mut by_id: BTreeMap<i64, ImportSegmentInfo> = BTreeMap::new();
    for info in found {
        let known = by_id.entry(info.segment_id).or_default();
        known.imported_rows = known.imported_rows.saturating_add(info.imported_rows);
        known.binlogs.extend(info.binlogs);
        known.statslogs.extend(info.statslogs);
        known.deltalogs.extend(info.deltalogs);
        known.bm25logs.extend(info.bm25logs);
        known.manifest_path = info.manifest_path;
    }
    let rows = by_id.values().map(rows_in_files).fold(0, i64::saturating_add);
    let own = (subject.task.first_segment..).take(subject.task.places.len());
    let segments = own.map(|id| segment(id, &by_id.remove(&id).unwrap_or_default())).collect::<Result<Vec<_>, _>>();
    match (segments, by_id.keys().next()) {
        (Ok(segments), None) => difference(subject, rows).map_or(Answer::Written(segments), Answer::Failed),
        (Ok(_), Some(id)) => Answer::Retry(format!("the result has a foreign segment {id}")),
        (Err(rejection), _) => Answer::Retry(rejection.reason()),
    }
}

/// Counts rows as the state machine does. A node's own count may lag if several files go into one segment.
fn rows_in_files(info: &ImportSegmentInfo) -> i64 {
    let rows = |group: &FieldBinlog| group.binlogs.iter().map(|log| log.entries_num).fold(0, i64::saturating_add);
    info.binlogs.iter().map(rows).max().filter(|rows| *rows > 0).unwrap_or(info.imported_rows)
}

/// Explains why the written rows are not those of the scan. A node filters the rows of a backup while it reads them.
fn difference(subject: &Subject, written: i64) -> Option<String> {
    let is_backup = subject.job.is_l0 || options::of_backup(&pairs(&subject.input.options));
    let scanned = subject.task.scanned_rows();
    if is_backup || written == scanned {
        return None;
    }
    let files: Vec<String> = order::files(subject).into_iter().flat_map(|file| file.paths).collect();
    Some(format!(
        "{scanned} rows were counted, but {written} were written; files must not change during an import: {}",
        files.join(", ")
    ))
}

fn segment(id: i64, info: &ImportSegmentInfo) -> Result<WrittenSegment, roost_core::error::Rejection> {
    let files = store::SegmentFiles {
        binlogs: files::without_paths(&info.binlogs)?,
        statslogs: files::without_paths(&info.statslogs)?,
        deltalogs: files::without_paths(&info.deltalogs)?,
        bm25_logs: files::without_paths(&info.bm25logs)?,
        ..store::SegmentFiles::default()
    };
    let (rows, manifest_path) = (info.imported_rows.max(0), info.manifest_path.clone());
    Ok(WrittenSegment { id, rows, manifest_path, files: files.encode_to_vec() })
}

//! Interprets a data node's QueryTask response: running, finished with a result, failed, or to be retried. An ambiguous
//! response means a retry, never success.

use std::collections::BTreeMap;

use prost::Message;
use roost_state_machine::pb::common::IndexState;
use roost_state_machine::pb::data::{
    Binlog, CompactionPlanResult, CompactionSegment, CompactionStateResponse, CompactionTaskState, FieldBinlog,
};
use roost_state_machine::pb::index::query_jobs_v2_response::Result as Jobs;
use roost_state_machine::pb::index::{IndexTaskInfo, JobState, QueryJobsV2Response, QueryTaskResponse, StatsResult};
use roost_state_machine::pb::store::{self, TaskKind};
use roost_state_machine::state::data::task::{BuiltIndex, CompactedSegment, SortedSegment, TaskOutput, WrittenDeletes};

use super::manifests::NodeManifest;

/// Number of row expiry quantiles that a node reports for a segment.
const QUANTILE_COUNT: usize = 5;

/// The state of a task on its node.
#[derive(Debug, PartialEq)]
pub(super) enum TaskStatus {
    Running,
    Finished(TaskOutput, NodeManifest),
    Failed(String),
    Retry(String),
}

pub(super) fn parse_response(task: &store::Task, response: QueryTaskResponse) -> TaskStatus {
    let status = response.status.unwrap_or_default();
    if status.code != 0 {
        return TaskStatus::Retry(format!("the node answered {}: {}", status.code, status.reason));
    }
    let property = |name: &str| response.properties.get(name).cloned().unwrap_or_default();
    let state = property("task_state");
    let reason = property("task_reason");
    match JobState::from_str_name(&state) {
        Some(JobState::Init | JobState::InProgress) => TaskStatus::Running,
        Some(JobState::Finished) => parse_result(task, &response.payload)
            .unwrap_or_else(|reason| TaskStatus::Retry(format!("the result {reason}"))),
        Some(JobState::Failed) => TaskStatus::Failed(reason_or_default(reason)),
        Some(JobState::Retry) => TaskStatus::Retry(reason_or_default(reason)),
        _ => TaskStatus::Retry(format!("{state}: {reason}")),
    }
}

fn finished(output: TaskOutput) -> TaskStatus {
    TaskStatus::Finished(output, NodeManifest::default())
}

/// Milvus' data nodes give no reason for a failed compaction.
fn reason_or_default(reason: String) -> String {
    if reason.is_empty() { "the node gave no reason, which only its own log has".to_owned() } else { reason }
}

fn parse_result(task: &store::Task, payload: &[u8]) -> Result<TaskStatus, String> {
    if matches!(task.kind(), TaskKind::Sort | TaskKind::L0Compaction | TaskKind::Merge | TaskKind::Cluster) {
        let results = CompactionStateResponse::decode(payload).map_err(|error| error.to_string())?.results;
        let result =
            results.into_iter().find(|result| result.plan_id == task.task_id()).ok_or("is not of this plan")?;
        return match result.state() {
            CompactionTaskState::Completed => compaction_output(task, &result).map(finished),
            state => Ok(TaskStatus::Retry(format!("the plan is {}", state.as_str_name()))),
        };
    }
    let result = QueryJobsV2Response::decode(payload).map_err(|error| error.to_string())?.result;
    match result {
        Some(Jobs::IndexJobResults(jobs)) if task.kind() == TaskKind::Index => jobs
            .results
            .into_iter()
            .find(|result| result.build_id == task.task_id())
            .map(index_status)
            .ok_or("is not there".into()),
        Some(Jobs::StatsJobResults(jobs)) => jobs
            .results
            .into_iter()
            .find(|result| result.task_id == task.task_id())
            .map(stats_status)
            .ok_or("is not there".into()),
        _ => Err("is of another kind".into()),
    }
}

fn compaction_output(task: &store::Task, result: &CompactionPlanResult) -> Result<TaskOutput, String> {
    match (task.kind(), result.segments.as_slice()) {
        // The id after the task's is reserved for the sorted segment.
        (TaskKind::Sort, [segment]) if segment.segment_id == task.id + 1 => {
            Ok(TaskOutput::Sorted(segment_content(segment)?))
        }
        (TaskKind::Sort, [segment]) => Err(format!("is segment {}, not {}", segment.segment_id, task.id + 1)),
        (TaskKind::Sort, segments) => Err(format!("has {} segments, not one", segments.len())),
        (TaskKind::L0Compaction, segments) => written_deletes(segments).map(TaskOutput::Deletes),
        // Only a merge may end without segments, if all rows were deleted. Milvus rejects this result too.
        (TaskKind::Cluster, []) => Err("has no segments".to_owned()),
        (_, segments) => {
            let convert = |segment: &CompactionSegment| {
                let id = segment.segment_id;
                let is_sorted = segment.is_sorted;
                Ok(CompactedSegment { id, is_sorted, content: segment_content(segment)? })
            };
            Ok(TaskOutput::Compacted(segments.iter().map(convert).collect::<Result<_, String>>()?))
        }
    }
}

/// Returns one entry per segment, because each gets one new manifest.
fn written_deletes(segments: &[CompactionSegment]) -> Result<Vec<WrittenDeletes>, String> {
    let mut by_id = BTreeMap::<i64, store::SegmentFiles>::new();
    for segment in segments {
        by_id.entry(segment.segment_id).or_default().deltalogs.extend(with_log_ids(&segment.deltalogs)?);
    }
    Ok(by_id
        .into_iter()
        .map(|(segment_id, files)| WrittenDeletes { segment_id, files: files.encode_to_vec() })
        .collect())
}

fn segment_content(segment: &CompactionSegment) -> Result<SortedSegment, String> {
    let files = store::SegmentFiles {
        binlogs: with_log_ids(&segment.insert_logs)?,
        statslogs: with_log_ids(&segment.field2_statslog_paths)?,
        deltalogs: with_log_ids(&segment.deltalogs)?,
        bm25_logs: with_log_ids(&segment.bm25logs)?,
        text_stats: segment.text_stats_logs.clone(),
        expiry_quantiles: segment.expir_quantiles.iter().copied().take(QUANTILE_COUNT).collect(),
        ..store::SegmentFiles::default()
    };
    Ok(SortedSegment {
        rows: segment.num_of_rows,
        storage_version: segment.storage_version,
        manifest_path: segment.manifest.clone(),
        files: files.encode_to_vec(),
    })
}

/// Replaces each binlog's path with its log id, which is the last component of the path.
fn with_log_ids(groups: &[FieldBinlog]) -> Result<Vec<FieldBinlog>, String> {
    let convert = |log: &Binlog| {
        let last = log.log_path.rsplit('/').next().unwrap_or_default();
        let log_id = match log.log_id {
            0 => last.parse().map_err(|_| format!("has a binlog `{}` without a number", log.log_path))?,
            id => id,
        };
        Ok(Binlog { log_id, log_path: String::new(), ..log.clone() })
    };
    let group = |group: &FieldBinlog| {
        Ok(FieldBinlog { binlogs: group.binlogs.iter().map(convert).collect::<Result<_, String>>()?, ..group.clone() })
    };
    groups.iter().map(group).collect()
}

fn index_status(result: IndexTaskInfo) -> TaskStatus {
    match result.state() {
        IndexState::Finished => finished(TaskOutput::Index(BuiltIndex {
            files: result.index_file_keys,
            disk_bytes: result.serialized_size,
            memory_bytes: result.mem_size,
            engine_version: result.current_index_version,
            scalar_engine_version: result.current_scalar_index_version,
        })),
        IndexState::Failed => TaskStatus::Failed(result.fail_reason),
        state => TaskStatus::Retry(format!("the index is {}: {}", state.as_str_name(), result.fail_reason)),
    }
}

fn stats_status(result: StatsResult) -> TaskStatus {
    match result.state() {
        JobState::Finished => {
            let text_stats = result.text_stats_logs;
            let json_stats = result.json_key_stats_logs;
            let files = store::SegmentFiles { text_stats, json_stats, ..store::SegmentFiles::default() };
            let written = NodeManifest { base: result.base_manifest, new: result.manifest };
            TaskStatus::Finished(TaskOutput::Statistics(files.encode_to_vec()), written)
        }
        JobState::Failed => TaskStatus::Failed(result.fail_reason),
        state => TaskStatus::Retry(format!("the statistics are {}: {}", state.as_str_name(), result.fail_reason)),
    }
}

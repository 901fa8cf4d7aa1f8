//! Interprets a data node's answer about a task: running, done with a result, failed, or to be retried. An unclear
//! answer means a retry, never success.

use prost::Message;
use roost_core::pb::common::IndexState;
use roost_core::pb::data::{
    Binlog, CompactionPlanResult, CompactionSegment, CompactionStateResponse, CompactionTaskState, FieldBinlog,
};
use roost_core::pb::index::query_jobs_v2_response::Result as Jobs;
use roost_core::pb::index::{IndexTaskInfo, JobState, QueryJobsV2Response, QueryTaskResponse, StatsResult};
use roost_core::pb::store::{self, TaskKind};
use roost_core::state::task::{BuiltIndex, CompactedSegment, SortedSegment, TaskOutput, WrittenDeletes};

/// A node reports the expiry of a segment's rows in fifths.
const QUANTILES: usize = 5;

/// The state of a task on its node.
#[derive(Debug, PartialEq)]
pub(super) enum Answer {
    Running,
    Finished(TaskOutput),
    Failed(String),
    Retry(String),
}

/// Interprets the answer to QueryTask.
pub(super) fn answer(task: &store::Task, response: QueryTaskResponse) -> Answer {
    let status = response.status.unwrap_or_default();
    if status.code != 0 {
        return Answer::Retry(format!("the node answered {}: {}", status.code, status.reason));
    }
    let property = |name: &str| response.properties.get(name).cloned().unwrap_or_default();
    let (state, reason) = (property("task_state"), property("task_reason"));
    match JobState::from_str_name(&state) {
        Some(JobState::Init | JobState::InProgress) => Answer::Running,
        Some(JobState::Finished) => {
            made(task, &response.payload).unwrap_or_else(|why| Answer::Retry(format!("the result {why}")))
        }
        Some(JobState::Failed) => Answer::Failed(explained(reason)),
        Some(JobState::Retry) => Answer::Retry(explained(reason)),
        _ => Answer::Retry(format!("{state}: {reason}")),
    }
}

/// Milvus' data nodes give no reason for a failed compaction.
fn explained(reason: String) -> String {
    if reason.is_empty() { "the node gave no reason, which only its own log has".to_owned() } else { reason }
}

fn made(task: &store::Task, payload: &[u8]) -> Result<Answer, String> {
    if matches!(task.kind(), TaskKind::Sort | TaskKind::L0Compaction | TaskKind::Merge | TaskKind::Cluster) {
        let results = CompactionStateResponse::decode(payload).map_err(|error| error.to_string())?.results;
        let result =
            results.into_iter().find(|result| result.plan_id == task.task_id()).ok_or("is not of this plan")?;
        return match result.state() {
            CompactionTaskState::Completed => compacted(task, &result).map(Answer::Finished),
            state => Ok(Answer::Retry(format!("the plan is {}", state.as_str_name()))),
        };
    }
    let result = QueryJobsV2Response::decode(payload).map_err(|error| error.to_string())?.result;
    match result {
        Some(Jobs::IndexJobResults(all)) if task.kind() == TaskKind::Index => all
            .results
            .into_iter()
            .find(|result| result.build_id == task.task_id())
            .map(index)
            .ok_or("is not there".into()),
        Some(Jobs::StatsJobResults(all)) => all
            .results
            .into_iter()
            .find(|result| result.task_id == task.task_id())
            .map(statistics)
            .ok_or("is not there".into()),
        _ => Err("is of another kind".into()),
    }
}

fn compacted(task: &store::Task, result: &CompactionPlanResult) -> Result<TaskOutput, String> {
    match (task.kind(), result.segments.as_slice()) {
        (TaskKind::Sort, [segment]) if segment.segment_id == task.id + 1 => Ok(TaskOutput::Sorted(content(segment)?)),
        (TaskKind::Sort, [segment]) => Err(format!("is segment {}, not {}", segment.segment_id, task.id + 1)),
        (TaskKind::Sort, segments) => Err(format!("has {} segments, not one", segments.len())),
        (TaskKind::L0Compaction, segments) => {
            let one = |segment: &CompactionSegment| {
                let deltalogs = numbered(&segment.deltalogs)?;
                let files = store::SegmentFiles { deltalogs, ..store::SegmentFiles::default() };
                Ok(WrittenDeletes { segment_id: segment.segment_id, files: files.encode_to_vec() })
            };
            Ok(TaskOutput::Deletes(segments.iter().map(one).collect::<Result<_, String>>()?))
        }
        // Only a merge may end without segments, if all rows were deleted. Milvus rejects this result too.
        (TaskKind::Cluster, []) => Err("has no segments".to_owned()),
        (_, segments) => {
            let one = |segment: &CompactionSegment| {
                let (id, is_sorted) = (segment.segment_id, segment.is_sorted);
                Ok(CompactedSegment { id, is_sorted, content: content(segment)? })
            };
            Ok(TaskOutput::Compacted(segments.iter().map(one).collect::<Result<_, String>>()?))
        }
    }
}

fn content(segment: &CompactionSegment) -> Result<SortedSegment, String> {
    let files = store::SegmentFiles {
        binlogs: numbered(&segment.insert_logs)?,
        statslogs: numbered(&segment.field2_statslog_paths)?,
        deltalogs: numbered(&segment.deltalogs)?,
        bm25_logs: numbered(&segment.bm25logs)?,
        text_stats: segment.text_stats_logs.clone(),
        expiry_quantiles: segment.expir_quantiles.iter().copied().take(QUANTILES).collect(),
        ..store::SegmentFiles::default()
    };
    Ok(SortedSegment {
        rows: segment.num_of_rows,
        storage_version: segment.storage_version,
        manifest_path: segment.manifest.clone(),
        files: files.encode_to_vec(),
    })
}

/// Returns the same logs with numbers instead of paths. The number is the last part of the path.
fn numbered(groups: &[FieldBinlog]) -> Result<Vec<FieldBinlog>, String> {
    let one = |log: &Binlog| {
        let last = log.log_path.rsplit('/').next().unwrap_or_default();
        let log_id = match log.log_id {
            0 => last.parse().map_err(|_| format!("has a log `{}` without a number", log.log_path))?,
            id => id,
        };
        Ok(Binlog { log_id, log_path: String::new(), ..log.clone() })
    };
    let group = |group: &FieldBinlog| {
        Ok(FieldBinlog { binlogs: group.binlogs.iter().map(one).collect::<Result<_, String>>()?, ..group.clone() })
    };
    groups.iter().map(group).collect()
}

fn index(result: IndexTaskInfo) -> Answer {
    match result.state() {
        IndexState::Finished => Answer::Finished(TaskOutput::Index(BuiltIndex {
            files: result.index_file_keys,
            disk_bytes: result.serialized_size,
            memory_bytes: result.mem_size,
            engine_version: result.current_index_version,
            scalar_engine_version: result.current_scalar_index_version,
        })),
        IndexState::Failed => Answer::Failed(result.fail_reason),
        state => Answer::Retry(format!("the index is {}: {}", state.as_str_name(), result.fail_reason)),
    }
}

fn statistics(result: StatsResult) -> Answer {
    match result.state() {
        JobState::Finished => {
            let (text_stats, json_stats) = (result.text_stats_logs, result.json_key_stats_logs);
            let files = store::SegmentFiles { text_stats, json_stats, ..store::SegmentFiles::default() };
            Answer::Finished(TaskOutput::Statistics(files.encode_to_vec()))
        }
        JobState::Failed => Answer::Failed(result.fail_reason),
        state => Answer::Retry(format!("the statistics are {}: {}", state.as_str_name(), result.fail_reason)),
    }
}

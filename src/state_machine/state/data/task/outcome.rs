//! Applies task results from data nodes. A result is accepted only if it is from the latest attempt, its segments still
//! exist, and their files are unchanged. The same Raft entry then stores the result and removes the task.

use prost::Message;
use serde::{Deserialize, Serialize};

use super::command::{FinishTask, TaskReply};
use super::manifests::{self, ManifestUpdate};
use super::queue::{is_compaction, live_inputs, remove, unassign};
use super::{deletes, exclusion, failure, manual, replace, totals};
use crate::error::Rejection;
use crate::pb::common::{IndexState, SegmentState};
use crate::pb::store::{self, CompactionPlanState, TaskKind};
use crate::state::catalog::collection::ADD_FUNCTION_SINCE;
use crate::state::cluster::worker;
use crate::state::data::segment;
use crate::state::engine::context::{ApplyError, CommandContext};
use crate::state::engine::event::Event;
use crate::state::engine::tables::{COLLECTIONS, SEGMENT_FILES, SEGMENT_INDEXES, SEGMENTS, TASKS};

/// The first apply version in which an attempt records the row expiry (TTL) rule that it uses.
const EXPIRY_RULE_SINCE: u32 = 11;

/// The Raft log stores variants by index: only append variants, never reorder, change or remove them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TaskOutput {
    Sorted(SortedSegment),
    Index(BuiltIndex),
    /// An encoded [`store::SegmentFiles`] that contains only text or JSON statistics.
    Statistics(Vec<u8>),
    /// The new segments of a merge.
    Compacted(Vec<CompactedSegment>),
    /// The new deltalogs of an L0 compaction's target segments.
    Deletes(Vec<WrittenDeletes>),
}

/// The rows of a segment, sorted by primary key in a new segment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SortedSegment {
    /// 0 if all rows were deleted.
    pub rows: i64,
    pub storage_version: i64,
    pub manifest_path: String,
    /// An encoded [`store::SegmentFiles`].
    pub files: Vec<u8>,
}

/// An output segment of a merge or clustering compaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompactedSegment {
    /// An id from the range that was preallocated for the task.
    pub id: i64,
    pub is_sorted: bool,
    pub content: SortedSegment,
}

/// The deltalogs that an L0 compaction wrote for one target segment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WrittenDeletes {
    pub segment_id: i64,
    /// An encoded [`store::SegmentFiles`] that contains only deletes.
    pub files: Vec<u8>,
}

/// The names of an index's files, with the properties that query nodes need.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BuiltIndex {
    pub files: Vec<String>,
    pub disk_bytes: u64,
    pub memory_bytes: u64,
    pub engine_version: i32,
    pub scalar_engine_version: i32,
}

pub(super) fn finish(
    ctx: &mut CommandContext<'_, '_>,
    command: &FinishTask,
    updates: &[ManifestUpdate],
) -> Result<TaskReply, ApplyError> {
    let FinishTask { id, attempt, ref output } = *command;
    let is_current = |task: &store::Task| task.attempt == attempt && task.node != 0;
    let Some(task) = TASKS.get(ctx.txn, &id)?.filter(is_current) else { return Ok(TaskReply::Gone) };
    let is_truncating = exclusion::is_truncating(ctx.txn, task.kind(), &task.vchannel)?;
    let Some(segments) = live_inputs(ctx.txn, &task)?.filter(|_| !is_truncating) else {
        end(ctx, &task, CompactionPlanState::Failed, Vec::new())?;
        return Ok(TaskReply::Gone);
    };
    if is_outdated(ctx, &task, &segments)? || !manifests::swap_all(ctx, &task, output, updates)? {
        unassign(ctx, &task);
        return Ok(TaskReply::Outdated);
    }
    let mut targets = Vec::new();
    match (task.kind(), output) {
        (TaskKind::Sort, TaskOutput::Sorted(sorted)) => replace::finish_sort(ctx, &task, segments, sorted)?,
        (TaskKind::Index, TaskOutput::Index(index)) => finish_index(ctx, &task, index)?,
        (TaskKind::Text | TaskKind::Json, TaskOutput::Statistics(files)) => add_statistics(ctx, segments, files)?,
        (TaskKind::Merge | TaskKind::Cluster, TaskOutput::Compacted(output)) => {
            targets = replace::finish_merge(ctx, &task, segments, output)?;
        }
        (TaskKind::L0Compaction, TaskOutput::Deletes(output)) => {
            targets = add_deletes(ctx, &task, output)?;
            drop_inputs(ctx, segments, &[])?;
        }
        _ => return Err(Rejection::invalid(format!("the result does not match the kind of work {id}")).into()),
    }
    end(ctx, &task, CompactionPlanState::Completed, targets)?;
    Ok(TaskReply::Done)
}

/// Returns the expiry rule by which an attempt that starts now would discard rows.
pub(super) fn expiry_rule(ctx: &CommandContext<'_, '_>, task: &store::Task) -> Result<String, ApplyError> {
    let rewrites = matches!(task.kind(), TaskKind::Sort | TaskKind::Merge | TaskKind::Cluster);
    if !rewrites || ctx.apply_version < EXPIRY_RULE_SINCE {
        return Ok(String::new());
    }
    Ok(COLLECTIONS.get(ctx.txn, &task.collection_id)?.map(|row| row.expiry_rule()).unwrap_or_default())
}

/// Returns the schema version of the segments that an attempt which starts now would write. After a move back, Milvus
/// builds no index for a segment that is behind a schema with functions.
pub(super) fn schema_version(ctx: &CommandContext<'_, '_>, task: &store::Task) -> Result<i32, ApplyError> {
    if ctx.apply_version < ADD_FUNCTION_SINCE || !worker::is_rollback_blocked(ctx.txn)? {
        return Ok(0);
    }
    Ok(COLLECTIONS.get(ctx.txn, &task.collection_id)?.map_or(0, |row| row.schema_version))
}

/// Whether the result is stale: it misses deletes or target rows written after the task was assigned (at Raft index
/// `given_index`), or it may have discarded rows under an expiry rule that has since changed.
fn is_outdated(
    ctx: &CommandContext<'_, '_>,
    task: &store::Task,
    segments: &[store::Segment],
) -> Result<bool, ApplyError> {
    let has_changed = |segment: &store::Segment| segment.files_revision > task.given_index;
    match task.kind() {
        TaskKind::Sort | TaskKind::Merge | TaskKind::Cluster => {
            let rule_changed = !task.expiry_rule.is_empty() && task.expiry_rule != expiry_rule(ctx, task)?;
            Ok(rule_changed || segments.iter().any(has_changed))
        }
        TaskKind::L0Compaction => {
            Ok(segments.iter().any(has_changed) || !deletes::has_all_targets(ctx, segments, &task.targets)?)
        }
        // Deletes do not affect indexes or statistics.
        TaskKind::Index | TaskKind::Text | TaskKind::Json | TaskKind::Unspecified => Ok(false),
    }
}

/// Removes a task, and records how it has ended. `targets` are the segments that the compaction wrote.
pub(super) fn end(
    ctx: &mut CommandContext<'_, '_>,
    task: &store::Task,
    state: CompactionPlanState,
    targets: Vec<i64>,
) -> Result<(), ApplyError> {
    remove(ctx.txn, task);
    manual::end_plan(ctx.txn, task, state, targets)?;
    let is_done = state == CompactionPlanState::Completed;
    let failure = failure::for_task(ctx.txn, task)?.filter(|failure| !is_done && failure.task_id == task.id);
    let action = match task.kind() {
        TaskKind::Index if is_done => Some("built"),
        TaskKind::Index => Some("failed"),
        kind if is_compaction(kind) => Some(if is_done { "completed" } else { "failed" }),
        _ => failure.as_ref().map(|_| "failed"),
    };
    if let Some(action) = action {
        failure::event(task, action, failure.as_ref()).write(ctx)?;
    }
    // A failed index build keeps its reason in the segment index row.
    if is_done || task.kind() == TaskKind::Index {
        failure::clear(ctx.txn, task)?;
    }
    if is_compaction(task.kind()) || task.kind() == TaskKind::Sort {
        // Tasks that were blocked by this one may start now.
        ctx.events.push(Event::TasksChanged { collection_id: task.collection_id });
    }
    Ok(())
}

/// Drops the inputs of a finished compaction. Their records remain until their files are deleted.
pub(super) fn drop_inputs(
    ctx: &mut CommandContext<'_, '_>,
    inputs: Vec<store::Segment>,
    new: &[i64],
) -> Result<(), ApplyError> {
    for input in inputs {
        segment::drop_segment(ctx, store::Segment { compacted: true, compacted_to: new.to_vec(), ..input })?;
    }
    Ok(())
}

/// Appends the new deltalogs to their target segments, and returns the ids of these segments.
fn add_deletes(
    ctx: &mut CommandContext<'_, '_>,
    task: &store::Task,
    output: &[WrittenDeletes],
) -> Result<Vec<i64>, ApplyError> {
    let mut changed = Vec::with_capacity(output.len());
    for WrittenDeletes { segment_id, files } in output {
        if task.targets.binary_search(segment_id).is_err() {
            let detail = format!("work {} has no segment {segment_id}", task.id);
            return Err(Rejection::invalid(detail).into());
        }
        let is_live = |row: &store::Segment| row.state() == SegmentState::Flushed;
        let Some(target) = SEGMENTS.get(ctx.txn, segment_id)?.filter(is_live) else { continue };
        let mut stored = SEGMENT_FILES.get_or_default(ctx.txn, segment_id)?;
        for group in decode(files)?.deltalogs {
            match stored.deltalogs.iter_mut().find(|old| old.field_id == group.field_id) {
                Some(old) => old.binlogs.extend(group.binlogs),
                None => stored.deltalogs.push(group),
            }
        }
        segment::save_files(ctx, target, &stored)?;
        changed.push(*segment_id);
    }
    Ok(changed)
}

fn finish_index(ctx: &mut CommandContext<'_, '_>, task: &store::Task, output: &BuiltIndex) -> Result<(), ApplyError> {
    let key = (task.segment_id, task.index_id);
    let Some(row) = SEGMENT_INDEXES.get(ctx.txn, &key)? else { return Err(SEGMENT_INDEXES.missing(&key).into()) };
    let row = store::SegmentIndex {
        state: IndexState::Finished.into(),
        fail_reason: String::new(),
        build_id: task.task_id(),
        version: task.attempt,
        files: output.files.clone(),
        disk_bytes: output.disk_bytes,
        memory_bytes: output.memory_bytes,
        engine_version: output.engine_version,
        scalar_engine_version: output.scalar_engine_version,
        ..row
    };
    totals::put(ctx.txn, &row)?;
    ctx.events.push(Event::TasksChanged { collection_id: task.collection_id });
    Ok(())
}

fn add_statistics(
    ctx: &mut CommandContext<'_, '_>,
    segments: Vec<store::Segment>,
    stats: &[u8],
) -> Result<(), ApplyError> {
    let stats = decode(stats)?;
    for segment in segments {
        let mut files = SEGMENT_FILES.get_or_default(ctx.txn, &segment.id)?;
        files.text_stats.extend(stats.text_stats.clone());
        files.json_stats.extend(stats.json_stats.clone());
        SEGMENT_FILES.put(ctx.txn, &segment.id, &files);
        ctx.events.push(Event::SegmentsChanged { collection_id: segment.collection_id });
    }
    Ok(())
}

/// Records a failed task. A failed index build is not retried, and users see the reason. A sort is mandatory, so it is
/// retried. Statistics only speed up searches, so the leader requeues them much later. The inputs of a failed
/// compaction become available to other compactions.
pub(super) fn fail(
    ctx: &mut CommandContext<'_, '_>,
    id: i64,
    attempt: i64,
    reason: &str,
) -> Result<TaskReply, ApplyError> {
    let Some(task) = TASKS.get(ctx.txn, &id)?.filter(|task| task.attempt == attempt) else {
        return Ok(TaskReply::Gone);
    };
    let is_needed = live_inputs(ctx.txn, &task)?.is_some();
    if task.kind() == TaskKind::Sort && is_needed {
        return Ok(TaskReply::Done);
    }
    end(ctx, &task, CompactionPlanState::Failed, Vec::new())?;
    let key = (task.segment_id, task.index_id);
    if let Some(row) = SEGMENT_INDEXES.get(ctx.txn, &key)?.filter(|row| is_needed && row.build_id == task.id) {
        let state = IndexState::Failed.into();
        let fail_reason = reason.to_owned();
        totals::put(ctx.txn, &store::SegmentIndex { state, fail_reason, ..row })?;
        ctx.events.push(Event::TasksChanged { collection_id: task.collection_id });
    }
    Ok(TaskReply::Done)
}

/// Aborts a compaction that no node has finished. A sort is mandatory, so it is requeued instead. While assigned, it
/// would block L0 compactions, which in turn block all other sorts.
pub(super) fn abort(ctx: &mut CommandContext<'_, '_>, id: i64, attempt: i64) -> Result<TaskReply, ApplyError> {
    let is_current = |task: &store::Task| task.attempt == attempt;
    let Some(task) = TASKS.get(ctx.txn, &id)?.filter(is_current) else { return Ok(TaskReply::Gone) };
    match task.kind() {
        TaskKind::Sort if task.node != 0 => unassign(ctx, &task),
        kind if is_compaction(kind) => end(ctx, &task, CompactionPlanState::Timeout, Vec::new())?,
        _ => return Ok(TaskReply::Gone),
    }
    Ok(TaskReply::Done)
}

pub(super) fn decode(files: &[u8]) -> Result<store::SegmentFiles, Rejection> {
    store::SegmentFiles::decode(files).map_err(|error| Rejection::invalid(format!("files of a segment: {error}")))
}

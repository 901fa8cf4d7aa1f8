//! The results of nodes. A result is accepted only if it is from the latest attempt, its segments still exist, and
//! their files have not changed since. The same entry then stores the result and removes the task.

use prost::Message;
use serde::{Deserialize, Serialize};

use super::command::TaskReply;
use super::queue::{is_compaction, remove, take_back, wanted};
use super::{deletes, exclude, failure, record, replace, totals};
use crate::error::Rejection;
use crate::pb::common::{IndexState, SegmentState};
use crate::pb::store::{self, CompactionPlanState, TaskKind};
use crate::state::context::{CommandContext, Refusal};
use crate::state::event::Event;
use crate::state::segment;
use crate::state::tables::{COLLECTIONS, SEGMENT_FILES, SEGMENT_INDEXES, SEGMENTS, TASKS};

/// The first apply version in which an attempt records by which rule its rows expire.
const EXPIRY_RULE_SINCE: u32 = 11;

/// The log stores variants by index: only append variants, never reorder, change or remove them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TaskOutput {
    Sorted(SortedSegment),
    Index(BuiltIndex),
    /// An encoded [`store::SegmentFiles`] that contains only statistics of texts or JSON.
    Statistics(Vec<u8>),
    /// The new segments of a merge.
    Compacted(Vec<CompactedSegment>),
    /// The new files of the segments that contain deleted rows.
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

/// A segment with rows of several others.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompactedSegment {
    /// An id from the task's range.
    pub id: i64,
    pub is_sorted: bool,
    pub content: SortedSegment,
}

/// The deletes that concern one segment.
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
    id: i64,
    attempt: i64,
    made: &TaskOutput,
) -> Result<TaskReply, Refusal> {
    let is_current = |task: &store::Task| task.attempt == attempt && task.node != 0;
    let Some(task) = TASKS.get(ctx.txn, &id)?.filter(is_current) else { return Ok(TaskReply::Gone) };
    let is_truncating = exclude::is_truncating(ctx.txn, task.kind(), &task.vchannel)?;
    let Some(segments) = wanted(ctx.txn, &task)?.filter(|_| !is_truncating) else {
        end(ctx, &task, CompactionPlanState::Failed, Vec::new())?;
        return Ok(TaskReply::Gone);
    };
    if is_outdated(ctx, &task, &segments)? {
        take_back(ctx, &task);
        return Ok(TaskReply::Outdated);
    }
    let mut targets = Vec::new();
    match (task.kind(), made) {
        (TaskKind::Sort, TaskOutput::Sorted(sorted)) => replace::sorted(ctx, &task, segments, sorted)?,
        (TaskKind::Index, TaskOutput::Index(index)) => built(ctx, &task, index)?,
        (TaskKind::Text | TaskKind::Json, TaskOutput::Statistics(files)) => add_statistics(ctx, segments, files)?,
        (TaskKind::Merge | TaskKind::Cluster, TaskOutput::Compacted(made)) => {
            targets = replace::merged(ctx, &task, segments, made)?;
        }
        (TaskKind::L0Compaction, TaskOutput::Deletes(made)) => {
            targets = add_deletes(ctx, &task, made)?;
            drop_inputs(ctx, segments, &[])?;
        }
        _ => return Err(Rejection::invalid(format!("the result does not match the kind of work {id}")).into()),
    }
    end(ctx, &task, CompactionPlanState::Completed, targets)?;
    Ok(TaskReply::Done)
}

/// Returns the rule by which an attempt of this task would leave out rows now.
pub(super) fn expiry_rule(ctx: &CommandContext<'_, '_>, task: &store::Task) -> Result<String, Refusal> {
    let rewrites = matches!(task.kind(), TaskKind::Sort | TaskKind::Merge | TaskKind::Cluster);
    if !rewrites || ctx.apply_version < EXPIRY_RULE_SINCE {
        return Ok(String::new());
    }
    Ok(COLLECTIONS.get(ctx.txn, &task.collection_id)?.map(|row| row.expiry_rule()).unwrap_or_default())
}

/// Whether the result lacks deletes, or rows that deletes concern, because they were written after the node got the
/// task. Or whether it may lack rows that no longer expire.
fn is_outdated(ctx: &CommandContext<'_, '_>, task: &store::Task, segments: &[store::Segment]) -> Result<bool, Refusal> {
    let has_changed = |segment: &store::Segment| segment.files_revision > task.given_index;
    match task.kind() {
        TaskKind::Sort | TaskKind::Merge | TaskKind::Cluster => {
            let has_other_rule = !task.expiry_rule.is_empty() && task.expiry_rule != expiry_rule(ctx, task)?;
            Ok(has_other_rule || segments.iter().any(has_changed))
        }
        TaskKind::L0Compaction => {
            Ok(segments.iter().any(has_changed) || !deletes::are_complete(ctx, segments, &task.targets)?)
        }
        // Deletes change no index and no statistics.
        TaskKind::Index | TaskKind::Text | TaskKind::Json | TaskKind::Unspecified => Ok(false),
    }
}

/// Removes a task, and records how it has ended. `targets` are the new segments.
pub(super) fn end(
    ctx: &mut CommandContext<'_, '_>,
    task: &store::Task,
    state: CompactionPlanState,
    targets: Vec<i64>,
) -> Result<(), Refusal> {
    remove(ctx.txn, task);
    record::end(ctx.txn, task, state, targets)?;
    let is_done = state == CompactionPlanState::Completed;
    let failure = failure::of_task(ctx.txn, task)?.filter(|failure| !is_done && failure.task_id == task.id);
    let action = match task.kind() {
        TaskKind::Index if is_done => Some("built"),
        TaskKind::Index => Some("failed"),
        kind if is_compaction(kind) => Some(if is_done { "completed" } else { "failed" }),
        _ => failure.as_ref().map(|_| "failed"),
    };
    if let Some(action) = action {
        failure::event(task, action, failure.as_ref()).write(ctx)?;
    }
    // The row of a failed index has the reason.
    if is_done || task.kind() == TaskKind::Index {
        failure::forget(ctx.txn, task)?;
    }
    if is_compaction(task.kind()) || task.kind() == TaskKind::Sort {
        // Tasks that were held may begin.
        ctx.events.push(Event::TasksChanged { collection_id: task.collection_id });
    }
    Ok(())
}

/// Drops segments whose content is now in others. Their records stay until their files are deleted.
pub(super) fn drop_inputs(
    ctx: &mut CommandContext<'_, '_>,
    inputs: Vec<store::Segment>,
    new: &[i64],
) -> Result<(), Refusal> {
    for input in inputs {
        segment::drop_one(ctx, store::Segment { compacted: true, compacted_to: new.to_vec(), ..input })?;
    }
    Ok(())
}

/// Adds deletes to the segments that they concern. Returns these segments.
fn add_deletes(
    ctx: &mut CommandContext<'_, '_>,
    task: &store::Task,
    made: &[WrittenDeletes],
) -> Result<Vec<i64>, Refusal> {
    let mut changed = Vec::with_capacity(made.len());
    for WrittenDeletes { segment_id, files } in made {
        if task.targets.binary_search(segment_id).is_err() {
            let detail = format!("work {} has no segment {segment_id}", task.id);
            return Err(Rejection::invalid(detail).into());
        }
        let is_live = |row: &store::Segment| row.state() == SegmentState::Flushed;
        let Some(target) = SEGMENTS.get(ctx.txn, segment_id)?.filter(is_live) else { continue };
        let mut files_now = SEGMENT_FILES.get_or_default(ctx.txn, segment_id)?;
        for group in decode(files)?.deltalogs {
            match files_now.deltalogs.iter_mut().find(|known| known.field_id == group.field_id) {
                Some(known) => known.binlogs.extend(group.binlogs),
                None => files_now.deltalogs.push(group),
            }
        }
        segment::save_files(ctx, target, &files_now)?;
        changed.push(*segment_id);
    }
    Ok(changed)
}

fn built(ctx: &mut CommandContext<'_, '_>, task: &store::Task, made: &BuiltIndex) -> Result<(), Refusal> {
    let key = (task.segment_id, task.index_id);
    let Some(row) = SEGMENT_INDEXES.get(ctx.txn, &key)? else { return Err(SEGMENT_INDEXES.missing(&key).into()) };
    let row = store::SegmentIndex {
        state: IndexState::Finished.into(),
        fail_reason: String::new(),
        build_id: task.task_id(),
        version: task.attempt,
        files: made.files.clone(),
        disk_bytes: made.disk_bytes,
        memory_bytes: made.memory_bytes,
        engine_version: made.engine_version,
        scalar_engine_version: made.scalar_engine_version,
        ..row
    };
    totals::put(ctx.txn, &row)?;
    ctx.events.push(Event::TasksChanged { collection_id: task.collection_id });
    Ok(())
}

fn add_statistics(ctx: &mut CommandContext<'_, '_>, segments: Vec<store::Segment>, made: &[u8]) -> Result<(), Refusal> {
    let made = decode(made)?;
    for segment in segments {
        let mut files = SEGMENT_FILES.get_or_default(ctx.txn, &segment.id)?;
        files.text_stats.extend(made.text_stats.clone());
        files.json_stats.extend(made.json_stats.clone());
        SEGMENT_FILES.put(ctx.txn, &segment.id, &files);
        ctx.events.push(Event::SegmentsChanged { collection_id: segment.collection_id });
    }
    Ok(())
}

/// Records a failed task. A failed index is not retried, and users see the reason. Sorting is required, so it is tried
/// again. Statistics only make searches faster, so the leader orders them again much later. The segments of a failed
/// compaction are free for another one.
pub(super) fn fail(
    ctx: &mut CommandContext<'_, '_>,
    id: i64,
    attempt: i64,
    reason: &str,
) -> Result<TaskReply, Refusal> {
    let Some(task) = TASKS.get(ctx.txn, &id)?.filter(|task| task.attempt == attempt) else {
        return Ok(TaskReply::Gone);
    };
    let is_wanted = wanted(ctx.txn, &task)?.is_some();
    if task.kind() == TaskKind::Sort && is_wanted {
        return Ok(TaskReply::Done);
    }
    end(ctx, &task, CompactionPlanState::Failed, Vec::new())?;
    let key = (task.segment_id, task.index_id);
    if let Some(row) = SEGMENT_INDEXES.get(ctx.txn, &key)?.filter(|row| is_wanted && row.build_id == task.id) {
        let (state, fail_reason) = (IndexState::Failed.into(), reason.to_owned());
        totals::put(ctx.txn, &store::SegmentIndex { state, fail_reason, ..row })?;
        ctx.events.push(Event::TasksChanged { collection_id: task.collection_id });
    }
    Ok(TaskReply::Done)
}

/// Ends a compaction that no node has finished. A sort is required, so it returns to the queue. Deletes wait for the
/// sorts that nodes have, and all other sorts wait for the deletes.
pub(super) fn give_up(ctx: &mut CommandContext<'_, '_>, id: i64, attempt: i64) -> Result<TaskReply, Refusal> {
    let is_meant = |task: &store::Task| task.attempt == attempt;
    let Some(task) = TASKS.get(ctx.txn, &id)?.filter(is_meant) else { return Ok(TaskReply::Gone) };
    match task.kind() {
        TaskKind::Sort if task.node != 0 => take_back(ctx, &task),
        kind if is_compaction(kind) => end(ctx, &task, CompactionPlanState::Timeout, Vec::new())?,
        _ => return Ok(TaskReply::Gone),
    }
    Ok(TaskReply::Done)
}

pub(super) fn decode(files: &[u8]) -> Result<store::SegmentFiles, Rejection> {
    store::SegmentFiles::decode(files).map_err(|error| Rejection::invalid(format!("files of a segment: {error}")))
}

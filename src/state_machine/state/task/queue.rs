//! The queue of tasks: first those that nodes have, then the waiting ones by urgency and age. A segment has at most one
//! task of each kind, and one for each index.

use std::io;

use roost_raft::kv::{Read, Txn};

use super::command::{AssignTask, TaskReply};
use super::{deletes, exclude, needs, outcome, totals};
use crate::error::Rejection;
use crate::pb::common::{IndexState, SegmentState};
use crate::pb::store::{self, CollectionState, CompactionPlanState, TaskKind};
use crate::state::context::{CommandContext, Refusal};
use crate::state::event::Event;
use crate::state::limits::MAX_LOG_IDS;
use crate::state::tables::{COLLECTIONS, INDEXES, SEGMENT_INDEXES, SEGMENT_TASKS, SEGMENTS, TASK_QUEUE, TASKS};
use crate::state::{garbage, id};

/// The place in the queue of tasks that were assigned to a node.
pub const ASSIGNED: u8 = 0;
/// The last place in the queue of tasks that are urgent: sorts, and the deletes that sorts wait for.
pub const SORTS: u8 = 1;
/// The place of tasks that make searches faster.
const INDEXING: u8 = 2;
/// The number of ids for the new segments of a compaction.
const NEW_SEGMENTS: u32 = 10_000;

impl store::Task {
    /// Returns the id of the current attempt on its node. A node's answers do not say which attempt they belong to.
    pub fn task_id(&self) -> i64 {
        if self.plan_id == 0 { self.id } else { self.plan_id }
    }
}

/// Returns the kind as encoded in keys. The numbers are small.
pub(super) fn kind_key(kind: TaskKind) -> u8 {
    u8::try_from(i32::from(kind)).unwrap_or(u8::MAX)
}

/// Returns the place in the queue of waiting tasks of this kind. Tasks at the same place are ordered by age.
pub fn place_of(kind: TaskKind) -> u8 {
    match kind {
        TaskKind::Sort | TaskKind::L0Compaction => SORTS,
        TaskKind::Index | TaskKind::Merge | TaskKind::Cluster => INDEXING,
        TaskKind::Text | TaskKind::Json | TaskKind::Unspecified => kind_key(kind),
    }
}

fn place(task: &store::Task) -> u8 {
    if task.node == 0 { place_of(task.kind()) } else { ASSIGNED }
}

/// Whether tasks of this kind have several inputs.
pub fn is_compaction(kind: TaskKind) -> bool {
    matches!(kind, TaskKind::L0Compaction | TaskKind::Merge | TaskKind::Cluster)
}

/// Returns the segments that the task reads and replaces.
pub(super) fn inputs(task: &store::Task) -> &[i64] {
    if is_compaction(task.kind()) { &task.inputs } else { std::slice::from_ref(&task.segment_id) }
}

/// Queues a task unless the segment has it already. Returns its id.
pub(super) fn order(
    ctx: &mut CommandContext<'_, '_>,
    kind: TaskKind,
    segment: &store::Segment,
    index_id: i64,
) -> Result<i64, Refusal> {
    if let Some(reference) = SEGMENT_TASKS.get(ctx.txn, &(segment.id, kind_key(kind), index_id))? {
        return Ok(reference.id);
    }
    // The sorted segment gets the id after the task's id.
    let id = id::take(ctx, if kind == TaskKind::Sort { 2 } else { 1 })?;
    let task = store::Task {
        id,
        kind: kind.into(),
        collection_id: segment.collection_id,
        partition_id: segment.partition_id,
        vchannel: segment.vchannel.clone(),
        segment_id: segment.id,
        index_id,
        ..store::Task::default()
    };
    add(ctx.txn, &task);
    ctx.events.push(match kind {
        TaskKind::Sort => Event::SortQueued,
        _ => Event::TasksChanged { collection_id: segment.collection_id },
    });
    Ok(id)
}

/// Adds a new task to the queue.
pub(super) fn add(txn: &mut Txn<'_>, task: &store::Task) {
    for segment_id in inputs(task) {
        let key = (*segment_id, kind_key(task.kind()), task.index_id);
        SEGMENT_TASKS.put(txn, &key, &store::Reference { id: task.id });
    }
    if is_compaction(task.kind()) {
        exclude::enter(txn, task);
    }
    TASK_QUEUE.put(txn, &(place(task), task.id), &store::Present {});
    TASKS.put(txn, &task.id, task);
}

pub(super) fn remove(txn: &mut Txn<'_>, task: &store::Task) {
    for segment_id in inputs(task) {
        SEGMENT_TASKS.delete(txn, &(*segment_id, kind_key(task.kind()), task.index_id));
    }
    if is_compaction(task.kind()) || (task.kind() == TaskKind::Sort && task.node != 0) {
        exclude::leave(txn, task);
    }
    TASK_QUEUE.delete(txn, &(place(task), task.id));
    TASKS.delete(txn, &task.id);
}

/// Takes a task from its node. The next node gets it as a new attempt, so a late result of this one is rejected.
pub(super) fn take_back(ctx: &mut CommandContext<'_, '_>, task: &store::Task) {
    requeue(ctx, task, task.attempt.saturating_add(1));
}

/// Lets a task wait for a node again. `attempt` is the number before that of its next attempt.
pub(super) fn requeue(ctx: &mut CommandContext<'_, '_>, task: &store::Task, attempt: i64) {
    remove(ctx.txn, task);
    add(ctx.txn, &store::Task { node: 0, node_revision: 0, attempt, ..task.clone() });
    ctx.events.push(Event::TasksChanged { collection_id: task.collection_id });
}

/// Returns the segments that a task reads, or `None` if the task is no longer needed.
pub(super) fn wanted(read: &dyn Read, task: &store::Task) -> io::Result<Option<Vec<store::Segment>>> {
    let created = |row: store::Collection| row.state() == CollectionState::Created;
    let is_known = COLLECTIONS.get(read, &task.collection_id)?.is_some_and(created)
        && (task.kind() != TaskKind::Index || INDEXES.get(read, &(task.collection_id, task.index_id))?.is_some());
    if !is_known || exclude::is_protected(read, task.kind(), task.collection_id, &task.inputs)? {
        return Ok(None);
    }
    let mut segments = Vec::with_capacity(inputs(task).len());
    for id in inputs(task) {
        match SEGMENTS.get(read, id)?.filter(|segment| segment.state() == SegmentState::Flushed) {
            Some(segment) => segments.push(segment),
            None => return Ok(None),
        }
    }
    Ok(Some(segments))
}

pub(super) fn assign(ctx: &mut CommandContext<'_, '_>, command: &AssignTask) -> Result<TaskReply, Refusal> {
    if command.node <= 0 || command.logs > MAX_LOG_IDS {
        let detail = format!("work {} for node {} with {} ids", command.id, command.node, command.logs);
        return Err(Rejection::invalid(detail).into());
    }
    let Some(mut task) = TASKS.get(ctx.txn, &command.id)? else { return Ok(TaskReply::Gone) };
    let Some(segments) = wanted(ctx.txn, &task)? else {
        outcome::end(ctx, &task, CompactionPlanState::Failed, Vec::new())?;
        return Ok(TaskReply::Gone);
    };
    if exclude::holds(ctx.txn, &task)? {
        return Ok(TaskReply::Held);
    }
    if needs::skip_index(ctx, &task, &segments)? {
        outcome::end(ctx, &task, CompactionPlanState::Completed, Vec::new())?;
        return Ok(TaskReply::Done);
    }
    if task.kind() == TaskKind::L0Compaction {
        match deletes::targets(ctx, &segments)? {
            Some(targets) if targets.is_empty() => {
                outcome::drop_inputs(ctx, segments, &[])?;
                outcome::end(ctx, &task, CompactionPlanState::Completed, Vec::new())?;
                return Ok(TaskReply::Done);
            }
            Some(targets) => task.targets = targets,
            None => {
                outcome::end(ctx, &task, CompactionPlanState::Failed, Vec::new())?;
                return Ok(TaskReply::Gone);
            }
        }
    }
    TASK_QUEUE.delete(ctx.txn, &(place(&task), task.id));
    task.attempt = task.attempt.saturating_add(1);
    task.node = command.node;
    task.node_revision = command.node_revision;
    (task.given_index, task.given_ms) = (ctx.index, ctx.now_ms);
    task.expiry_rule = outcome::expiry_rule(ctx, &task)?;
    task.logs = command.logs.into();
    task.first_log = if command.logs == 0 { 0 } else { id::take(ctx, command.logs)? };
    // The original of a restored cluster may have written files under the task's id.
    let is_inherited = ctx.apply_version >= id::FIRST_KEPT_SINCE && task.id < garbage::first_id(ctx.txn)?;
    if is_compaction(task.kind()) || task.kind() == TaskKind::Sort || task.attempt > 1 || is_inherited {
        task.plan_id = id::take(ctx, 1)?;
    }
    if matches!(task.kind(), TaskKind::Merge | TaskKind::Cluster) {
        (task.first_segment, task.segments) = (id::take(ctx, NEW_SEGMENTS)?, NEW_SEGMENTS.into());
    }
    if task.kind() == TaskKind::Sort {
        exclude::enter(ctx.txn, &task);
    }
    TASK_QUEUE.put(ctx.txn, &(ASSIGNED, task.id), &store::Present {});
    TASKS.put(ctx.txn, &task.id, &task);
    let key = (task.segment_id, task.index_id);
    if let Some(mut built) = SEGMENT_INDEXES.get(ctx.txn, &key)?.filter(|built| built.build_id == task.id) {
        built.state = IndexState::InProgress.into();
        totals::put(ctx.txn, &built)?;
    }
    Ok(TaskReply::Assigned { attempt: task.attempt })
}

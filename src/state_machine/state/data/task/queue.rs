//! The task queue, ordered by rank and then by age: assigned tasks first, then pending tasks by urgency. A segment has
//! at most one task of each kind, except that it has one build per index.

use std::io;

use roost_machine::kv::{Read, Txn};

use super::exclusion;
use crate::pb::common::SegmentState;
use crate::pb::store::{self, CollectionState, TaskKind};
use crate::state::cluster::id;
use crate::state::engine::tables::{COLLECTIONS, INDEXES, SEGMENT_TASKS, SEGMENTS, TASK_QUEUE, TASKS};
use crate::state::{ApplyError, CommandContext, Event};

/// The queue rank of tasks that are assigned to a node.
pub const RANK_ASSIGNED: u8 = 0;
/// The queue rank of urgent tasks: sorts, and the L0 compactions that sorts wait for.
pub const RANK_URGENT: u8 = 1;
/// The queue rank of tasks that make searches faster.
const RANK_INDEXING: u8 = 2;

impl store::Task {
    /// Returns the id under which the node knows the current attempt. Node responses carry no attempt number.
    pub fn task_id(&self) -> i64 {
        if self.plan_id == 0 { self.id } else { self.plan_id }
    }

    /// Whether conflicting tasks may have to wait for this one.
    pub(crate) fn excludes_others(&self) -> bool {
        is_compaction(self.kind()) || (self.kind() == TaskKind::Sort && (self.node != 0 || self.has_turn))
    }
}

/// Returns the kind as encoded in keys. The enum values fit in a byte.
pub(super) fn kind_key(kind: TaskKind) -> u8 {
    u8::try_from(i32::from(kind)).unwrap_or(u8::MAX)
}

/// Returns the queue rank of pending tasks of this kind. Tasks of equal rank are ordered by age.
pub fn kind_rank(kind: TaskKind) -> u8 {
    match kind {
        TaskKind::Sort | TaskKind::L0Compaction => RANK_URGENT,
        TaskKind::Index | TaskKind::Merge | TaskKind::Cluster => RANK_INDEXING,
        TaskKind::Text | TaskKind::Json | TaskKind::Unspecified => kind_key(kind),
    }
}

pub(super) fn rank(task: &store::Task) -> u8 {
    if task.node == 0 { kind_rank(task.kind()) } else { RANK_ASSIGNED }
}

/// Whether this is an L0, merge or clustering compaction. Unlike in Milvus, a sort does not count as one.
pub fn is_compaction(kind: TaskKind) -> bool {
    matches!(kind, TaskKind::L0Compaction | TaskKind::Merge | TaskKind::Cluster)
}

pub(super) fn inputs(task: &store::Task) -> &[i64] {
    if is_compaction(task.kind()) { &task.inputs } else { std::slice::from_ref(&task.segment_id) }
}

/// Queues a task unless the segment has it already. Returns its id.
pub(super) fn enqueue(
    ctx: &mut CommandContext<'_, '_>,
    kind: TaskKind,
    segment: &store::Segment,
    index_id: i64,
) -> Result<i64, ApplyError> {
    if let Some(reference) = SEGMENT_TASKS.get(ctx.txn, &(segment.id, kind_key(kind), index_id))? {
        return Ok(reference.id);
    }
    // A sort reserves a second id, task id + 1, for its output segment.
    let id = id::alloc(ctx, if kind == TaskKind::Sort { 2 } else { 1 })?;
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

pub(super) fn add(txn: &mut Txn<'_>, task: &store::Task) {
    for segment_id in inputs(task) {
        let key = (*segment_id, kind_key(task.kind()), task.index_id);
        SEGMENT_TASKS.put(txn, &key, &store::Reference { id: task.id });
    }
    if is_compaction(task.kind()) {
        exclusion::register(txn, task);
    }
    TASK_QUEUE.put(txn, &(rank(task), task.id), &store::Present {});
    TASKS.put(txn, &task.id, task);
}

pub(super) fn remove(txn: &mut Txn<'_>, task: &store::Task) {
    for segment_id in inputs(task) {
        SEGMENT_TASKS.delete(txn, &(*segment_id, kind_key(task.kind()), task.index_id));
    }
    if task.excludes_others() {
        exclusion::unregister(txn, task);
    }
    TASK_QUEUE.delete(txn, &(rank(task), task.id));
    TASKS.delete(txn, &task.id);
}

/// Takes a task away from its node. The attempt number advances, so a late result from that node is rejected.
pub(super) fn unassign(ctx: &mut CommandContext<'_, '_>, task: &store::Task) {
    requeue(ctx, task, task.attempt.saturating_add(1));
}

/// Makes a task pending again. Its next assignment gets the number `attempt + 1`.
pub(super) fn requeue(ctx: &mut CommandContext<'_, '_>, task: &store::Task, attempt: i64) {
    remove(ctx.txn, task);
    add(ctx.txn, &store::Task { node: 0, node_revision: 0, has_turn: false, attempt, ..task.clone() });
    ctx.events.push(Event::TasksChanged { collection_id: task.collection_id });
}

/// Returns the segments that a task reads, or `None` if the task is no longer needed.
pub(super) fn live_inputs(read: &dyn Read, task: &store::Task) -> io::Result<Option<Vec<store::Segment>>> {
    let is_created = |row: store::Collection| row.state() == CollectionState::Created;
    let is_live = COLLECTIONS.get(read, &task.collection_id)?.is_some_and(is_created)
        && (task.kind() != TaskKind::Index || INDEXES.get(read, &(task.collection_id, task.index_id))?.is_some());
    if !is_live || exclusion::is_protected(read, task.kind(), task.collection_id, &task.inputs)? {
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

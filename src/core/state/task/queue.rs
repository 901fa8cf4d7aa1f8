//! The queue of works: first those that nodes have, then the waiting ones by urgency and age. A segment has at most one
//! work of each kind, and one for each index.

use std::io;

use roost_raft::kv::{Read, Txn};

use super::command::{AssignWork, BuildReply};
use super::{deletes, exclude, needs, outcome, totals};
use crate::error::Rejection;
use crate::pb::common::{IndexState, SegmentState};
use crate::pb::store::{self, CollectionState, CompactionPlanState, WorkKind};
use crate::state::context::{CommandContext, Refusal};
use crate::state::event::Event;
use crate::state::limits::MAX_LOG_IDS;
use crate::state::tables::{COLLECTIONS, INDEXES, SEGMENT_INDEXES, SEGMENT_WORKS, SEGMENTS, WORK_QUEUE, WORKS};
use crate::state::{garbage, id};

/// The place in the queue of works that were assigned to a node.
pub const GIVEN: u8 = 0;
/// The last place in the queue of works that are urgent: sorts, and the deletes that sorts wait for.
pub const SORTS: u8 = 1;
/// The place of works that make searches faster.
const INDEXING: u8 = 2;
/// The number of ids for the new segments of a compaction.
const NEW_SEGMENTS: u32 = 10_000;

impl store::Work {
    /// Returns the id of the current attempt on its node. A node's answers do not say which attempt they belong to.
    pub fn task_id(&self) -> i64 {
        if self.plan_id == 0 { self.id } else { self.plan_id }
    }
}

/// Returns the kind as encoded in keys. The numbers are small.
pub(super) fn kind_key(kind: WorkKind) -> u8 {
    u8::try_from(i32::from(kind)).unwrap_or(u8::MAX)
}

/// Returns the place in the queue of waiting works of this kind. Works at the same place are ordered by age.
pub fn place_of(kind: WorkKind) -> u8 {
    match kind {
        WorkKind::Sort | WorkKind::Deletes => SORTS,
        WorkKind::Index | WorkKind::Merge | WorkKind::Cluster => INDEXING,
        WorkKind::Text | WorkKind::Json | WorkKind::Unspecified => kind_key(kind),
    }
}

fn place(work: &store::Work) -> u8 {
    if work.node == 0 { place_of(work.kind()) } else { GIVEN }
}

/// Whether works of this kind have several inputs.
pub fn is_compaction(kind: WorkKind) -> bool {
    matches!(kind, WorkKind::Deletes | WorkKind::Merge | WorkKind::Cluster)
}

/// Returns the segments that the work reads and replaces.
pub(super) fn inputs(work: &store::Work) -> &[i64] {
    if is_compaction(work.kind()) { &work.inputs } else { std::slice::from_ref(&work.segment_id) }
}

/// Queues a work unless the segment has it already. Returns its id.
pub(super) fn order(
    ctx: &mut CommandContext<'_, '_>,
    kind: WorkKind,
    segment: &store::Segment,
    index_id: i64,
) -> Result<i64, Refusal> {
    if let Some(reference) = SEGMENT_WORKS.get(ctx.txn, &(segment.id, kind_key(kind), index_id))? {
        return Ok(reference.id);
    }
    // The sorted segment gets the id after the work's id.
    let id = id::take(ctx, if kind == WorkKind::Sort { 2 } else { 1 })?;
    let work = store::Work {
        id,
        kind: kind.into(),
        collection_id: segment.collection_id,
        partition_id: segment.partition_id,
        vchannel: segment.vchannel.clone(),
        segment_id: segment.id,
        index_id,
        ..store::Work::default()
    };
    add(ctx.txn, &work);
    ctx.events.push(match kind {
        WorkKind::Sort => Event::SortQueued,
        _ => Event::BuildsChanged { collection_id: segment.collection_id },
    });
    Ok(id)
}

/// Adds a new work to the queue.
pub(super) fn add(txn: &mut Txn<'_>, work: &store::Work) {
    for segment_id in inputs(work) {
        let key = (*segment_id, kind_key(work.kind()), work.index_id);
        SEGMENT_WORKS.put(txn, &key, &store::Reference { id: work.id });
    }
    if is_compaction(work.kind()) {
        exclude::enter(txn, work);
    }
    WORK_QUEUE.put(txn, &(place(work), work.id), &store::Present {});
    WORKS.put(txn, &work.id, work);
}

pub(super) fn remove(txn: &mut Txn<'_>, work: &store::Work) {
    for segment_id in inputs(work) {
        SEGMENT_WORKS.delete(txn, &(*segment_id, kind_key(work.kind()), work.index_id));
    }
    if is_compaction(work.kind()) || (work.kind() == WorkKind::Sort && work.node != 0) {
        exclude::leave(txn, work);
    }
    WORK_QUEUE.delete(txn, &(place(work), work.id));
    WORKS.delete(txn, &work.id);
}

/// Takes a work from its node. The next node gets it as a new attempt, so a late result of this one is rejected.
pub(super) fn take_back(ctx: &mut CommandContext<'_, '_>, work: &store::Work) {
    requeue(ctx, work, work.attempt.saturating_add(1));
}

/// Lets a work wait for a node again. `attempt` is the number before that of its next attempt.
pub(super) fn requeue(ctx: &mut CommandContext<'_, '_>, work: &store::Work, attempt: i64) {
    remove(ctx.txn, work);
    add(ctx.txn, &store::Work { node: 0, node_revision: 0, attempt, ..work.clone() });
    ctx.events.push(Event::BuildsChanged { collection_id: work.collection_id });
}

/// Returns the segments that a work reads, or `None` if the work is no longer needed.
pub(super) fn wanted(read: &dyn Read, work: &store::Work) -> io::Result<Option<Vec<store::Segment>>> {
    let created = |row: store::Collection| row.state() == CollectionState::Created;
    let is_known = COLLECTIONS.get(read, &work.collection_id)?.is_some_and(created)
        && (work.kind() != WorkKind::Index || INDEXES.get(read, &(work.collection_id, work.index_id))?.is_some());
    if !is_known {
        return Ok(None);
    }
    let mut segments = Vec::with_capacity(inputs(work).len());
    for id in inputs(work) {
        match SEGMENTS.get(read, id)?.filter(|segment| segment.state() == SegmentState::Flushed) {
            Some(segment) => segments.push(segment),
            None => return Ok(None),
        }
    }
    Ok(Some(segments))
}

pub(super) fn give(ctx: &mut CommandContext<'_, '_>, command: &AssignWork) -> Result<BuildReply, Refusal> {
    if command.node <= 0 || command.logs > MAX_LOG_IDS {
        let detail = format!("work {} for node {} with {} ids", command.id, command.node, command.logs);
        return Err(Rejection::invalid(detail).into());
    }
    let Some(mut work) = WORKS.get(ctx.txn, &command.id)? else { return Ok(BuildReply::Gone) };
    let Some(segments) = wanted(ctx.txn, &work)? else {
        outcome::end(ctx, &work, CompactionPlanState::Failed, Vec::new())?;
        return Ok(BuildReply::Gone);
    };
    if exclude::holds(ctx.txn, &work)? {
        return Ok(BuildReply::Held);
    }
    if needs::skip_index(ctx, &work, &segments)? {
        outcome::end(ctx, &work, CompactionPlanState::Completed, Vec::new())?;
        return Ok(BuildReply::Done);
    }
    if work.kind() == WorkKind::Deletes {
        match deletes::targets(ctx.txn, &segments)? {
            Some(targets) if targets.is_empty() => {
                outcome::drop_inputs(ctx, segments, &[])?;
                outcome::end(ctx, &work, CompactionPlanState::Completed, Vec::new())?;
                return Ok(BuildReply::Done);
            }
            Some(targets) => work.targets = targets,
            None => {
                outcome::end(ctx, &work, CompactionPlanState::Failed, Vec::new())?;
                return Ok(BuildReply::Gone);
            }
        }
    }
    WORK_QUEUE.delete(ctx.txn, &(place(&work), work.id));
    work.attempt = work.attempt.saturating_add(1);
    work.node = command.node;
    work.node_revision = command.node_revision;
    (work.given_index, work.given_ms) = (ctx.index, ctx.now_ms);
    work.logs = command.logs.into();
    work.first_log = if command.logs == 0 { 0 } else { id::take(ctx, command.logs)? };
    // The original of a restored cluster may have written files under the work's id.
    let is_inherited = ctx.apply_version >= id::FIRST_KEPT_SINCE && work.id < garbage::first_id(ctx.txn)?;
    if is_compaction(work.kind()) || work.kind() == WorkKind::Sort || work.attempt > 1 || is_inherited {
        work.plan_id = id::take(ctx, 1)?;
    }
    if matches!(work.kind(), WorkKind::Merge | WorkKind::Cluster) {
        (work.first_segment, work.segments) = (id::take(ctx, NEW_SEGMENTS)?, NEW_SEGMENTS.into());
    }
    if work.kind() == WorkKind::Sort {
        exclude::enter(ctx.txn, &work);
    }
    WORK_QUEUE.put(ctx.txn, &(GIVEN, work.id), &store::Present {});
    WORKS.put(ctx.txn, &work.id, &work);
    let key = (work.segment_id, work.index_id);
    if let Some(mut built) = SEGMENT_INDEXES.get(ctx.txn, &key)?.filter(|built| built.build_id == work.id) {
        built.state = IndexState::InProgress.into();
        totals::put(ctx.txn, &built)?;
    }
    Ok(BuildReply::Given { attempt: work.attempt })
}

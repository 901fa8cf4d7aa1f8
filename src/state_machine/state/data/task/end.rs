//! What all ways to end a task share: removing it, recording how it has ended, and dropping its inputs.

use super::queue::{is_compaction, remove};
use super::{failure, manual};
use crate::pb::store::{self, CompactionPlanState, TaskKind};
use crate::state::data::segment;
use crate::state::{ApplyError, CommandContext, Event};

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

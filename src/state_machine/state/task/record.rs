//! The compactions that users requested, with the state of their parts.

use std::io;

use roost_raft::kv::Txn;

use crate::pb::store::{self, CompactionPlanState};
use crate::state::context::CommandContext;
use crate::state::limits::scaled;
use crate::state::tables::COMPACTIONS;

/// How long the result of a compaction is available.
const KEPT_MS: u64 = 24 * 60 * 60 * 1000;
/// The number of old records that a new compaction checks. More than one, so that their number decreases.
const CHECKED_AT_ONCE: usize = 8;

/// Returns the record of a queued task.
pub(super) fn plan(task: &store::Task) -> store::CompactionPlan {
    store::CompactionPlan {
        task_id: task.id,
        state: CompactionPlanState::Executing.into(),
        sources: task.inputs.clone(),
        targets: Vec::new(),
    }
}

/// Records a new compaction, and deletes some old records.
pub(super) fn begin(ctx: &mut CommandContext<'_, '_>, compaction: store::Compaction) -> io::Result<()> {
    for (id, old) in COMPACTIONS.page(ctx.txn, &(), None, scaled(CHECKED_AT_ONCE))? {
        let is_running = old.plans.iter().any(|plan| plan.state() == CompactionPlanState::Executing);
        if !is_running && ctx.now_ms.saturating_sub(old.started_ms) > KEPT_MS {
            COMPACTIONS.delete(ctx.txn, &id);
        }
    }
    COMPACTIONS.put(ctx.txn, &compaction.id, &compaction);
    Ok(())
}

/// Adds a task to the compaction that it belongs to.
pub(super) fn add(txn: &mut Txn<'_>, task: &store::Task) -> io::Result<()> {
    if let Some(mut compaction) = COMPACTIONS.get(txn, &task.request)? {
        compaction.plans.push(plan(task));
        COMPACTIONS.put(txn, &compaction.id, &compaction);
    }
    Ok(())
}

/// Records how a task has ended. Does nothing for tasks that the leader planned itself.
pub(super) fn end(
    txn: &mut Txn<'_>,
    task: &store::Task,
    state: CompactionPlanState,
    targets: Vec<i64>,
) -> io::Result<()> {
    if task.request == 0 {
        return Ok(());
    }
    let Some(mut compaction) = COMPACTIONS.get(txn, &task.request)? else { return Ok(()) };
    if let Some(plan) = compaction.plans.iter_mut().find(|plan| plan.task_id == task.id) {
        plan.set_state(state);
        plan.targets = targets;
        COMPACTIONS.put(txn, &compaction.id, &compaction);
    }
    Ok(())
}

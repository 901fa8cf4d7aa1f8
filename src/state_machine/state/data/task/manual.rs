//! Records manual (user-requested) compactions and the state of their plans, so that users can query them.

use std::io;

use roost_machine::kv::Txn;

use crate::pb::store::{self, CompactionPlanState};
use crate::state::CommandContext;
use crate::state::engine::limits::test_scaled;
use crate::state::engine::tables::COMPACTIONS;

/// How long the record of a manual compaction is retained.
const RETENTION_MS: u64 = 24 * 60 * 60 * 1000;
/// How many old records each new compaction checks for expiry. More than one, so that a backlog shrinks.
const GC_BATCH_SIZE: usize = 8;

pub(super) fn new_plan(task: &store::Task) -> store::CompactionPlan {
    store::CompactionPlan {
        task_id: task.id,
        state: CompactionPlanState::Executing.into(),
        sources: task.inputs.clone(),
        targets: Vec::new(),
    }
}

/// Records a new compaction, and deletes some old records.
pub(super) fn begin(ctx: &mut CommandContext<'_, '_>, compaction: store::Compaction) -> io::Result<()> {
    for (id, old) in COMPACTIONS.page(ctx.txn, &(), None, test_scaled(GC_BATCH_SIZE))? {
        let is_running = old.plans.iter().any(|plan| plan.state() == CompactionPlanState::Executing);
        if !is_running && old.deferred.is_none() && ctx.now_ms.saturating_sub(old.started_ms) > RETENTION_MS {
            COMPACTIONS.delete(ctx.txn, &id);
        }
    }
    COMPACTIONS.put(ctx.txn, &compaction.id, &compaction);
    Ok(())
}

/// Adds a task to its manual compaction, whose id is `task.request` (0 for none).
pub(super) fn add_plan(txn: &mut Txn<'_>, task: &store::Task) -> io::Result<()> {
    if let Some(mut compaction) = COMPACTIONS.get(txn, &task.request)? {
        compaction.plans.push(new_plan(task));
        COMPACTIONS.put(txn, &compaction.id, &compaction);
    }
    Ok(())
}

/// Records a task's final state. Does nothing unless the task belongs to a manual compaction.
pub(super) fn end_plan(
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

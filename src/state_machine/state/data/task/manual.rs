//! Records manual (user-requested) compactions and the state of their plans, so that users can query them.

use std::io;

use roost_machine::kv::Txn;
use serde::{Deserialize, Serialize};

use super::command::TaskReply;
use crate::pb::store::{self, CompactionPlanState};
use crate::state::cluster::id;
use crate::state::engine::context::{ApplyError, CommandContext};
use crate::state::engine::limits::test_scaled;
use crate::state::engine::tables::COMPACTIONS;

/// How long the record of a manual compaction is retained.
const RETENTION_MS: u64 = 24 * 60 * 60 * 1000;
/// How many old records each new compaction checks for expiry. More than one, so that a backlog shrinks.
const GC_BATCH_SIZE: usize = 8;

/// The first apply version in which a manual compaction waits until its segments are sorted and indexed.
pub const DEFERRED_SINCE: u32 = 12;

/// Records a manual compaction whose segments are not ready yet; the leader queues its tasks later. `segment_bytes_max`
/// is the largest segment that nodes can handle, and `query_nodes` their number per shard of a replica.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeferCompaction {
    pub collection_id: i64,
    pub partition_id: i64,
    pub vchannel: String,
    pub target_mib: i64,
    pub is_clustering: bool,
    pub segment_bytes_max: u64,
    pub query_nodes: u64,
}

impl DeferCompaction {
    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<TaskReply, ApplyError> {
        let DeferCompaction { collection_id, partition_id, target_mib, is_clustering, .. } = *self;
        let deferred = Some(store::DeferredCompaction {
            partition_id,
            vchannel: self.vchannel.clone(),
            target_mib,
            is_clustering,
            segment_bytes_max: self.segment_bytes_max,
            query_nodes: self.query_nodes,
        });
        let id = id::alloc(ctx, 1)?;
        begin(ctx, store::Compaction { id, collection_id, started_ms: ctx.now_ms, plans: Vec::new(), deferred })?;
        Ok(TaskReply::Begun { id, tasks: Vec::new() })
    }
}

/// Records that all tasks of a deferred compaction have been queued.
pub(super) fn end_deferral(txn: &mut Txn<'_>, id: i64) -> Result<TaskReply, ApplyError> {
    let Some(row) = COMPACTIONS.get(txn, &id)?.filter(|row| row.deferred.is_some()) else { return Ok(TaskReply::Gone) };
    COMPACTIONS.put(txn, &id, &store::Compaction { deferred: None, ..row });
    Ok(TaskReply::Done)
}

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

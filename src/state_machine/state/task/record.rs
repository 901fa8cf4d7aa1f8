//! The compactions that users requested, with the state of their parts.

use std::io;

use roost_raft::kv::Txn;
use serde::{Deserialize, Serialize};

use super::command::TaskReply;
use crate::pb::store::{self, CompactionPlanState};
use crate::state::context::{CommandContext, Refusal};
use crate::state::id;
use crate::state::limits::scaled;
use crate::state::tables::COMPACTIONS;

/// How long the result of a compaction is available.
const KEPT_MS: u64 = 24 * 60 * 60 * 1000;
/// The number of old records that a new compaction checks. More than one, so that their number decreases.
const CHECKED_AT_ONCE: usize = 8;

/// The first apply version in which a user's compaction waits for the sorts and indexes of its segments.
pub const DEFERRED_SINCE: u32 = 12;

/// Records a user's compaction whose segments are not ready. The leader orders its tasks later. The other fields are
/// those of `store::DeferredCompaction`.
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
    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<TaskReply, Refusal> {
        let DeferCompaction { collection_id, partition_id, target_mib, is_clustering, .. } = *self;
        let deferred = Some(store::DeferredCompaction {
            partition_id,
            vchannel: self.vchannel.clone(),
            target_mib,
            is_clustering,
            segment_bytes_max: self.segment_bytes_max,
            query_nodes: self.query_nodes,
        });
        let id = id::take(ctx, 1)?;
        begin(ctx, store::Compaction { id, collection_id, started_ms: ctx.now_ms, plans: Vec::new(), deferred })?;
        Ok(TaskReply::Begun { id, tasks: Vec::new() })
    }
}

/// Records that all tasks of a deferred compaction are ordered.
pub(super) fn end_deferral(txn: &mut Txn<'_>, id: i64) -> Result<TaskReply, Refusal> {
    let Some(row) = COMPACTIONS.get(txn, &id)?.filter(|row| row.deferred.is_some()) else { return Ok(TaskReply::Gone) };
    COMPACTIONS.put(txn, &id, &store::Compaction { deferred: None, ..row });
    Ok(TaskReply::Done)
}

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
        if !is_running && old.deferred.is_none() && ctx.now_ms.saturating_sub(old.started_ms) > KEPT_MS {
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

//! Queues the builds of a new index for existing segments, one batch of segments per Raft log entry.

use std::sync::Arc;

use roost_cluster::call_error::CallError;
use roost_state_machine::state::data::task::StartIndex;

use super::wait_for_change;
use crate::context::TermContext;
use crate::limits;

pub(super) async fn run(ctx: &Arc<TermContext>) {
    let mut changes = ctx.leader.changes();
    loop {
        while let Err(error) = backfill(ctx).await {
            tracing::warn!(term = ctx.leader.term(), %error, "could not start an index; retrying");
            tokio::time::sleep(limits::TASK_RETRY_DELAY).await;
        }
        wait_for_change(&mut changes).await;
    }
}

/// Executes one step for each index in turn until none is left, so that a large collection does not delay the others.
async fn backfill(ctx: &TermContext) -> Result<(), CallError> {
    loop {
        let pending = ctx.leader.view()?.tasks().backfills(usize::MAX)?;
        if pending.is_empty() {
            return Ok(());
        }
        for (collection_id, index_id) in pending {
            ctx.leader.propose(StartIndex { collection_id, index_id }).await?;
        }
    }
}

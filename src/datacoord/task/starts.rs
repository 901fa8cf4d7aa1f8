//! Starts new indexes on the existing segments, a part of them with each log entry.

use std::sync::Arc;

use roost_core::cluster::call_error::CallError;
use roost_core::state::{TaskCommand, TaskReply};

use super::changed;
use crate::limits;
use crate::shared::Shared;

/// New indexes whose existing segments are processed in turn.
const INDEX_STARTS_AT_ONCE: usize = 16;

/// Runs until it is cancelled.
pub(super) async fn look(shared: &Arc<Shared>) {
    let mut changes = shared.leader.changes();
    loop {
        while let Err(error) = go_on(shared).await {
            tracing::warn!(term = shared.leader.term(), %error, "could not start an index; retrying");
            tokio::time::sleep(limits::TASKS_RETRY).await;
        }
        changed(&mut changes).await;
    }
}

/// Executes one step for each index in turn until none is left, so that a large collection does not delay the others.
async fn go_on(shared: &Shared) -> Result<(), CallError> {
    loop {
        let starts = shared.leader.view()?.tasks().starts(INDEX_STARTS_AT_ONCE)?;
        if starts.is_empty() {
            return Ok(());
        }
        for (collection_id, index_id) in starts {
            match shared.propose(TaskCommand::Start { collection_id, index_id }).await? {
                TaskReply::Started { .. } => {}
                other => tracing::error!(?other, "unexpected reply to the start of an index"),
            }
        }
    }
}

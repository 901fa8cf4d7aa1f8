//! Starts new indexes on the existing segments, a part of them with each log entry.

use std::sync::Arc;

use roost_core::cluster::call_error::CallError;
use roost_core::state::{TaskCommand, TaskReply, View};

use super::changed;
use super::drive::Shared;
use crate::limits;

/// New indexes whose existing segments are processed in turn.
const INDEX_STARTS_AT_ONCE: usize = 16;

/// Runs until the node stops.
pub(super) async fn look(shared: &Arc<Shared>) {
    let mut events = shared.replica.events();
    loop {
        while let Err(error) = go_on(shared).await {
            tracing::warn!(term = shared.term, %error, "could not start an index; retrying");
            tokio::time::sleep(limits::TASKS_RETRY).await;
        }
        if !changed(&mut events).await {
            return;
        }
    }
}

/// Executes one step for each index in turn until none is left, so that a large collection does not delay the others.
async fn go_on(shared: &Shared) -> Result<(), CallError> {
    loop {
        let starts = View::new(shared.replica.view()?.as_ref()).tasks().starts(INDEX_STARTS_AT_ONCE)?;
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

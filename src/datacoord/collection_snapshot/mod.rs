//! Snapshots of collections and their restores (`state/collection_snapshot` has the rules).
//!
//! - `calls`: what the calls of all services share; `by_id`: those of proxies; `by_name`: those of clients;
//! - `copying`: the leader's tasks for data nodes; `order`: their requests, and the check of their results;
//! - this file: the leader's steps.

mod by_id;
mod by_name;
pub(crate) mod calls;
mod copying;
mod order;

use std::time::Duration;

use roost_core::cluster::call_error::CallError;
use roost_core::cluster::replica::ChangeFeed;
use roost_core::error::Rejection;
use roost_core::state::collection_snapshot::{SnapshotCommand, SnapshotReply, SnapshotView};
use roost_core::state::{Command, Event, Reply};

pub(crate) use by_name::present_names;

use crate::limits;
use crate::shared::Shared;

/// How often the leader looks for what has become due by time alone.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Snapshots and restores that are read at once.
const PAGE: usize = 64;

/// Runs while this node leads.
pub(crate) async fn run(shared: &Shared) {
    tokio::join!(tend(shared), copying::run(shared));
}

async fn tend(shared: &Shared) {
    let mut changes = shared.leader.changes();
    loop {
        match step_due(shared).await {
            Ok(0) => _ = tokio::time::timeout(LOOK_EVERY, changed(&mut changes)).await,
            Ok(_) => {}
            Err(error) => {
                tracing::warn!(%error, "could not continue a snapshot of a collection or a restore; retrying");
                tokio::time::sleep(limits::TASKS_RETRY).await;
            }
        }
    }
}

/// Executes one step of each in turn, so that a large or a damaged one does not delay others. Returns their number.
async fn step_due(shared: &Shared) -> Result<usize, CallError> {
    let due = SnapshotView::new(shared.leader.view()?.as_ref()).due(shared.leader.now_ms(), PAGE)?;
    let mut outcome = Ok(due.len());
    for id in due {
        if let Err(error) = propose(shared, SnapshotCommand::Tend { id }).await {
            outcome = Err(error);
        }
    }
    outcome
}

async fn changed(changes: &mut ChangeFeed) {
    while !changes.next().await.may_include(|event| matches!(event, Event::CollectionSnapshotsChanged { .. })) {}
}

async fn propose(shared: &Shared, command: SnapshotCommand) -> Result<SnapshotReply, CallError> {
    match shared.leader.propose(Command::CollectionSnapshot(command)).await? {
        Reply::CollectionSnapshot(reply) => Ok(reply),
        other => {
            tracing::error!(?other, "unexpected reply to a command about a snapshot");
            Err(Rejection::Internal { detail: "unexpected reply of the state machine".into() }.into())
        }
    }
}

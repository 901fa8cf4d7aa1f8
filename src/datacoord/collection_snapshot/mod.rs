//! Collection snapshots and restores. The state transitions are in `state/data/collection_snapshot`.
//!
//! - `calls`: logic shared by all RPCs; `by_id`: proxy RPCs; `by_name`: client RPCs;
//! - `bundle_calls`: the RPCs about bundles; `location`: where these may be; `definition`: checks their collections;
//! - `jobs`: runs the long work: `export`, `ingest` (reads a snapshot's files), `leader_copy` and `copy_task`;
//! - `attempts`: the slots and retries of that work;
//! - `copy_task`: runs copy tasks on data nodes; `request`: builds their requests and verifies their results;
//! - `trim`: the request that cuts a copy off at a moment;
//! - this file: the leader loop that advances snapshots and restores step by step.

mod attempts;
mod bundle_calls;
mod by_id;
mod by_name;
pub(crate) mod calls;
mod copy_task;
mod definition;
mod export;
mod ingest;
mod jobs;
mod leader_copy;
mod location;
mod request;
mod trim;

use std::time::Duration;

use roost_cluster::call_error::CallError;
use roost_cluster::raft_node::ChangeFeed;
use roost_state_machine::state::Event;
use roost_state_machine::state::data::collection_snapshot::{AdvanceSnapshot, SnapshotView};

pub use bundle_calls::AnalyzerCheck;
pub(crate) use by_name::current_names;
pub(crate) use export::metadata_uri;
pub(crate) use location::root_dirs;

use crate::context::TermContext;
use crate::limits;

/// How often the leader checks for snapshots and restores that become due with time, without a state change.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Number of snapshots and restores fetched per read.
const PAGE_SIZE: usize = 64;

/// Runs while this node leads.
pub(crate) async fn run(ctx: &TermContext) {
    tokio::join!(advance_loop(ctx), jobs::run(ctx));
}

async fn advance_loop(ctx: &TermContext) {
    let mut changes = ctx.leader.changes();
    loop {
        match advance_due(ctx).await {
            Ok(0) => _ = tokio::time::timeout(POLL_INTERVAL, wait_for_change(&mut changes)).await,
            Ok(_) => {}
            Err(error) => {
                tracing::warn!(%error, "could not continue a snapshot of a collection or a restore; retrying");
                tokio::time::sleep(limits::TASK_RETRY_DELAY).await;
            }
        }
    }
}

/// Advances each due snapshot or restore by one step, so a large or corrupt one cannot starve the rest. Returns how
/// many were due.
async fn advance_due(ctx: &TermContext) -> Result<usize, CallError> {
    let due = SnapshotView::new(ctx.leader.view()?.as_ref()).due(ctx.leader.now_ms(), PAGE_SIZE)?;
    let mut outcome = Ok(due.len());
    for id in due {
        if let Err(error) = ctx.leader.propose(AdvanceSnapshot { id }).await {
            outcome = Err(error);
        }
    }
    outcome
}

async fn wait_for_change(changes: &mut ChangeFeed) {
    while !changes.next().await.may_include(|event| matches!(event, Event::CollectionSnapshotsChanged { .. })) {}
}

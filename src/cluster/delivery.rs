//! Waits until DDL broadcasts have been appended to the WAL. The wait reads replicated state, so it works on any node.

use std::collections::BTreeSet;
use std::io;
use std::time::Instant;

use roost_platform::trace::{self, CallPhase};
use roost_state_machine::pb::store::{BroadcastTask, WorkerRole};
use roost_state_machine::state::{Event, View};

use crate::raft_node::RaftNode;

#[derive(Clone, Debug, PartialEq)]
pub enum DeliveryOutcome {
    NothingPending,
    Complete,
    /// The deadline expired. Holds the broadcast that blocks the others.
    Blocked(BroadcastTask),
}

/// Returns whether a streaming node is registered. Without one, the WAL is neither written nor read.
pub fn has_streaming_node(view: &View<'_>) -> io::Result<bool> {
    Ok(view.workers()?.iter().any(|worker| worker.role() == WorkerRole::StreamingNode))
}

/// Waits for the broadcasts that `select` currently returns, and for any that supersede them. Ignores other later
/// broadcasts, and those that `select` stops returning after the workers have changed.
pub async fn wait_for_wal(
    raft: &dyn RaftNode,
    deadline: Instant,
    select: impl Fn(&View<'_>) -> io::Result<Vec<BroadcastTask>>,
) -> io::Result<DeliveryOutcome> {
    let select_ids =
        |view: &View<'_>| select(view).map(|tasks| tasks.iter().map(|task| task.id).collect::<BTreeSet<_>>());
    let mut awaited = select_ids(&raft.view()?)?;
    if awaited.is_empty() {
        return Ok(DeliveryOutcome::NothingPending);
    }
    let _phase = trace::enter(CallPhase::Wal);
    let mut changes = raft.changes();
    loop {
        {
            let view = raft.view()?;
            awaited = remaining(&view, &awaited, select_ids(&view)?)?;
            let Some(first) = awaited.first() else { return Ok(DeliveryOutcome::Complete) };
            if Instant::now() >= deadline {
                return find_blocker(&view, *first).map(DeliveryOutcome::Blocked);
            }
        }
        // A collection's broadcasts complete in order, so it is enough to watch the last one.
        let last = awaited.last().copied();
        let is_relevant = |event: &Event| match event {
            Event::BroadcastChanged { id } => Some(*id) == last,
            Event::WorkerChanged { .. } => true,
            _ => false,
        };
        let changed = async { while !changes.next().await.may_include(is_relevant) {} };
        // After a timeout the state is read once more.
        let _ = tokio::time::timeout_at(deadline.into(), changed).await;
    }
}

/// Returns the ids still to wait for. A deleted broadcast was cancelled, and any pending one may carry its change.
fn remaining(view: &View<'_>, awaited: &BTreeSet<i64>, pending: BTreeSet<i64>) -> io::Result<BTreeSet<i64>> {
    for id in awaited.difference(&pending) {
        if view.broadcasts().task(*id)?.is_none() {
            return Ok(pending);
        }
    }
    Ok(awaited & &pending)
}

fn find_blocker(view: &View<'_>, mut id: i64) -> io::Result<BroadcastTask> {
    loop {
        let task = view.broadcasts().task(id)?.unwrap_or_default();
        match view.broadcasts().blocked_by(&task)? {
            Some(earlier) => id = earlier,
            None => return Ok(task),
        }
    }
}

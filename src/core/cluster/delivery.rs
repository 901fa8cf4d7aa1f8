//! Waits until broadcasts are in Milvus' logs. It follows the replicated state, so it works on any node.

use std::collections::BTreeSet;
use std::io;
use std::time::Instant;

use crate::cluster::replica::Replica;
use crate::pb::store::{BroadcastTask, WorkerRole};
use crate::state::{Event, View};
use crate::trace::{self, Phase};

/// How a wait for the logs has ended.
#[derive(Clone, Debug, PartialEq)]
pub enum Delivery {
    NothingPending,
    Complete,
    /// The time is up. This broadcast is the one that holds up the others.
    HeldUp(BroadcastTask),
}

/// Without a streaming node, the logs are neither written nor read.
pub fn has_streaming_node(view: &View<'_>) -> io::Result<bool> {
    Ok(view.workers()?.iter().any(|worker| worker.role() == WorkerRole::StreamingNode))
}

/// Waits for the broadcasts that `select` returns now, and for those that replace them. It does not wait for other
/// later ones, nor for those that `select` leaves out after workers have changed.
pub async fn wait_for_logs(
    replica: &dyn Replica,
    until: Instant,
    select: impl Fn(&View<'_>) -> io::Result<Vec<BroadcastTask>>,
) -> io::Result<Delivery> {
    let selected =
        |view: &View<'_>| select(view).map(|tasks| tasks.iter().map(|task| task.id).collect::<BTreeSet<_>>());
    let mut awaited = selected(&replica.view()?)?;
    if awaited.is_empty() {
        return Ok(Delivery::NothingPending);
    }
    let _phase = trace::enter(Phase::Wal);
    let mut changes = replica.changes();
    loop {
        {
            let view = replica.view()?;
            awaited = remaining(&view, &awaited, selected(&view)?)?;
            let Some(first) = awaited.first() else { return Ok(Delivery::Complete) };
            if Instant::now() >= until {
                return head_of_queue(&view, *first).map(Delivery::HeldUp);
            }
        }
        // The broadcasts of a collection end in order.
        let last = awaited.last().copied();
        let concerns = |event: &Event| match event {
            Event::BroadcastChanged { id } => Some(*id) == last,
            Event::WorkerChanged { .. } => true,
            _ => false,
        };
        let changed = async { while !changes.next().await.may_include(concerns) {} };
        // After a timeout the state is read once more.
        let _ = tokio::time::timeout_at(until.into(), changed).await;
    }
}

/// Returns what is still awaited. A broadcast without a row was cancelled, and a later one may carry its change.
fn remaining(view: &View<'_>, awaited: &BTreeSet<i64>, pending: BTreeSet<i64>) -> io::Result<BTreeSet<i64>> {
    for id in awaited.difference(&pending) {
        if view.broadcasts().task(*id)?.is_none() {
            return Ok(pending);
        }
    }
    Ok(awaited & &pending)
}

fn head_of_queue(view: &View<'_>, mut id: i64) -> io::Result<BroadcastTask> {
    loop {
        let task = view.broadcasts().task(id)?.unwrap_or_default();
        match view.broadcasts().waits_for(&task)? {
            Some(earlier) => id = earlier,
            None => return Ok(task),
        }
    }
}

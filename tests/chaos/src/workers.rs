//! The worker checks that run after healing: sessions and channel assignments converge, and the simulated WALs contain
//! every acknowledged append and broadcast.

use std::collections::{BTreeMap, BTreeSet};

use roost_state_machine::pb::roost_streaming::ListBroadcastsRequest;
use roost_state_machine::pb::roost_streaming::streaming_client::StreamingClient;
use roost_state_machine::pb::session::Worker;
use tokio::time::{Instant, sleep, timeout};

use crate::check::{append, broadcast};
use crate::cluster::{Cluster, STREAMING_COUNT};
use crate::history::{Checker, Violation};
use crate::support::client::channel;
use crate::support::sim::Sim;
use crate::support::streaming::{Discovery, Owner};
use crate::verify::{POLL_INTERVAL, RECOVERY_TIMEOUT, VerifyState};
use crate::workload::{Epoch, Workload, lock};

/// Waits until all Roost nodes report exactly the live workers, and an assignment that matches what the streaming nodes
/// hold. Then checks the WALs.
pub async fn check_settled(cluster: &Cluster, epoch: &Epoch, state: &mut VerifyState) -> Vec<Violation> {
    let Some(sim) = cluster.workers() else { return Vec::new() };
    let started = Instant::now();
    let mut last_error = String::new();
    while let Err(reason) = check_converged(cluster, sim).await {
        last_error = reason;
        if started.elapsed() > RECOVERY_TIMEOUT {
            return vec![
                Checker::Liveness.violation(format!("channels {RECOVERY_TIMEOUT:?} after healing: {last_error}")),
            ];
        }
        sleep(POLL_INTERVAL).await;
    }
    state.slowest_recovery = state.slowest_recovery.max(started.elapsed());
    match check_wals(cluster, sim, epoch, state).await {
        Ok(violations) => violations,
        Err(reason) => vec![Checker::Liveness.violation(format!("after {last_error}: {reason}"))],
    }
}

/// Waits until every streaming node has a channel, so that the first fault affects some channels.
pub async fn wait_for_channels(cluster: &Cluster) -> Option<Violation> {
    let sim = cluster.workers()?;
    let started = Instant::now();
    loop {
        let nodes = sim.nodes().await.unwrap_or_default();
        if nodes.iter().filter(|node| !node.channels.is_empty()).count() == STREAMING_COUNT as usize {
            return None;
        }
        if started.elapsed() > RECOVERY_TIMEOUT * 2 {
            return Some(Checker::Liveness.violation(format!("a streaming node gets no channel: {nodes:?}")));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Waits until another search succeeds, and the rows of all completed imports are visible.
pub async fn check_search(cluster: &Cluster, workload: &Workload, state: &mut VerifyState) -> Option<Violation> {
    cluster.workers()?;
    let started = Instant::now();
    let searches = || lock(&workload.ctx.searches);
    state.searches = searches().completed;
    while searches().completed == state.searches {
        if started.elapsed() > RECOVERY_TIMEOUT {
            let reason = &searches().last_error;
            return Some(
                Checker::Liveness
                    .violation(format!("no search is answered {RECOVERY_TIMEOUT:?} after healing: {reason}")),
            );
        }
        sleep(POLL_INTERVAL).await;
    }
    state.slowest_recovery = state.slowest_recovery.max(started.elapsed());
    let unseen = || lock(&workload.ctx.rows).imported().clone();
    let expected = unseen();
    while let Some(key) = unseen().intersection(&expected).next().copied() {
        if started.elapsed() > RECOVERY_TIMEOUT * 2 {
            return Some(Checker::Rows.violation(format!("key {key} of a completed import is never found")));
        }
        sleep(POLL_INTERVAL).await;
    }
    None
}

/// Checks the acknowledged appends and broadcasts against the WALs, and the WALs against each other.
async fn check_wals(
    cluster: &Cluster,
    sim: &Sim,
    epoch: &Epoch,
    state: &mut VerifyState,
) -> Result<Vec<Violation>, String> {
    let format_error = |status: tonic::Status| format!("roost-sim: {status}");
    let after = state.checked_broadcast;
    let initial = sim.wals_after(after).await.map_err(format_error)?;
    let ids = initial.wals.iter().flat_map(|wal| &wal.broadcasts).map(|part| part.broadcast_id);
    let up_to = ids.max().unwrap_or(after);
    let started = Instant::now();
    while let Some(id) = first_pending_broadcast(cluster).await?.filter(|id| *id <= up_to) {
        if started.elapsed() > RECOVERY_TIMEOUT {
            return Ok(vec![
                Checker::Liveness
                    .violation(format!("broadcast {id} is not finished {RECOVERY_TIMEOUT:?} after healing")),
            ]);
        }
        sleep(POLL_INTERVAL).await;
    }
    state.slowest_recovery = state.slowest_recovery.max(started.elapsed());
    // All broadcasts are finished, so each part is in its WAL.
    let wals = sim.wals_after(after).await.map_err(format_error)?;
    let appends = std::mem::take(&mut *lock(&epoch.appends));
    let acknowledged = std::mem::take(&mut *lock(&epoch.broadcasts));
    state.appends += appends.len() as u64;
    state.broadcasts += acknowledged.len() as u64;
    state.checked_broadcast = up_to;
    let mut violations = append::check(&appends, &wals.wals, cluster.wal.has_fencing());
    violations.extend(wals.violations.into_iter().map(|message| Checker::Channels.violation(message)));
    violations.extend(broadcast::check(&acknowledged, &wals.wals, after, up_to));
    let mut early_deaths = sim.violations().await.map_err(format_error)?;
    if cluster.wal.has_fencing() && !early_deaths.is_empty() {
        for id in cluster.bypassed_owners().map_err(|error| format!("reading the logs: {error}"))? {
            early_deaths.retain(|message| !message.starts_with(&format!("node {id} was declared dead ")));
        }
    }
    violations.extend(early_deaths.into_iter().map(|message| Checker::Sessions.violation(message)));
    Ok(violations)
}

/// Returns the id of the first pending broadcast according to any node.
async fn first_pending_broadcast(cluster: &Cluster) -> Result<Option<u64>, String> {
    let mut last_error = String::new();
    for slot in cluster.slots() {
        let mut operator = StreamingClient::new(channel(&cluster.addresses(slot).internal));
        match timeout(RECOVERY_TIMEOUT, operator.list_broadcasts(ListBroadcastsRequest::default())).await {
            Ok(Ok(response)) => {
                return Ok(response.into_inner().broadcasts.first().map(|first| first.id.unsigned_abs()));
            }
            Ok(Err(status)) => last_error = format!("place {slot}: {status}"),
            Err(_) => last_error = format!("place {slot} does not answer"),
        }
    }
    Err(last_error)
}

/// Cancels the worker drains that the operator requested.
pub async fn stop_draining(cluster: &Cluster) -> Vec<Violation> {
    let started = Instant::now();
    while cluster.workers().is_some() {
        let mut sessions = None;
        for slot in cluster.slots() {
            if let Ok(workers) = cluster.sessions(slot).await {
                sessions = Some(workers);
                break;
            }
        }
        // A node that shuts down by itself continues to drain.
        let drained = |worker: &&Worker| worker.draining;
        let drained = sessions.as_ref().map(|workers| workers.iter().filter(drained).map(|worker| worker.server_id));
        match drained.map(Iterator::collect::<Vec<i64>>) {
            Some(ids) if ids.is_empty() => break,
            Some(ids) => {
                for id in ids {
                    cluster.set_draining(id, false).await;
                }
            }
            None => {}
        }
        if started.elapsed() > RECOVERY_TIMEOUT {
            return vec![
                Checker::Liveness
                    .violation(format!("workers are still draining {RECOVERY_TIMEOUT:?} after healing: {sessions:?}")),
            ];
        }
        sleep(POLL_INTERVAL).await;
    }
    Vec::new()
}

/// Returns the reason if the cluster has not converged.
async fn check_converged(cluster: &Cluster, sim: &Sim) -> Result<(), String> {
    let mut nodes = sim.nodes().await.map_err(|status| status.to_string())?;
    for node in nodes.iter_mut() {
        node.address = cluster.registered_address(node);
    }
    let live: BTreeSet<(i64, String)> = nodes.iter().map(|node| (node.server_id, node.address.clone())).collect();
    let mut held = BTreeMap::new();
    for node in nodes {
        for info in node.channels {
            let owner = Owner { term: info.term, server_id: node.server_id, address: node.address.clone() };
            if let Some(other) = held.insert(info.name.clone(), owner.clone()) {
                return Err(format!("{} is served by both {other:?} and {owner:?}", info.name));
            }
        }
    }
    for slot in cluster.slots() {
        let assignment = Discovery::fetch(&cluster.addresses(slot).internal).await;
        let assignment = assignment.map_err(|status| format!("place {slot}: {status}"))?;
        if assignment.owners.is_empty() || assignment.owners != held {
            return Err(format!("place {slot} returns {assignment:?}, but the nodes have {held:?}"));
        }
        let workers = cluster.sessions(slot).await.map_err(|status| format!("place {slot}: {status}"))?;
        let workers: BTreeSet<(i64, String)> =
            workers.into_iter().map(|worker| (worker.server_id, worker.address)).collect();
        if workers != live {
            return Err(format!("place {slot} returns the workers {workers:?}, but these are live: {live:?}"));
        }
    }
    Ok(())
}

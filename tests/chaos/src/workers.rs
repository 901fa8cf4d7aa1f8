//! The checks of workers after the healing: nodes and channels settle, and the simulated logs contain everything that
//! clients received about channels and broadcasts.

use std::collections::{BTreeMap, BTreeSet};

use roost_core::pb::roost_streaming::ListBroadcastsRequest;
use roost_core::pb::roost_streaming::streaming_client::StreamingClient;
use roost_core::pb::session::Worker;
use tokio::time::{Instant, sleep, timeout};

use crate::check::{append, broadcast};
use crate::cluster::{Cluster, STREAMING};
use crate::history::{Checker, Violation};
use crate::load::{Epoch, Load, lock};
use crate::support::client::channel;
use crate::support::sim::Sim;
use crate::support::streaming::{Discovery, Owner};
use crate::verify::{ALIVE_IN, ASK_EVERY, Memory};

/// Waits until all nodes return the same workers, which must be the live ones, and the same assignment, which must
/// match the streaming nodes. Then checks their logs.
pub async fn settled(cluster: &Cluster, epoch: &Epoch, memory: &mut Memory) -> Vec<Violation> {
    let Some(sim) = cluster.workers() else { return Vec::new() };
    let began = Instant::now();
    let mut seen = String::new();
    while let Err(why) = converged(cluster, sim).await {
        seen = why;
        if began.elapsed() > ALIVE_IN {
            return vec![Checker::Liveness.found(format!("channels {ALIVE_IN:?} after healing: {seen}"))];
        }
        sleep(ASK_EVERY).await;
    }
    memory.slowest = memory.slowest.max(began.elapsed());
    match logs(cluster, sim, epoch, memory).await {
        Ok(found) => found,
        Err(why) => vec![Checker::Liveness.found(format!("after {seen}: {why}"))],
    }
}

/// Waits until every streaming node has a channel, so that the first fault meets some.
pub async fn spread(cluster: &Cluster) -> Option<Violation> {
    let (sim, began) = (cluster.workers()?, Instant::now());
    loop {
        let nodes = sim.nodes().await.unwrap_or_default();
        if nodes.iter().filter(|node| !node.channels.is_empty()).count() == STREAMING as usize {
            return None;
        }
        if began.elapsed() > ALIVE_IN * 2 {
            return Some(Checker::Liveness.found(format!("a streaming node gets no channel: {nodes:?}")));
        }
        sleep(ASK_EVERY).await;
    }
}

/// Waits until the loaded collection answers a further search, and has the rows of the imports that are completed.
pub async fn searched(cluster: &Cluster, load: &Load, memory: &mut Memory) -> Option<Violation> {
    cluster.workers()?;
    let (began, searches) = (Instant::now(), || lock(&load.shared.searches));
    memory.searches = searches().answered;
    while searches().answered == memory.searches {
        if began.elapsed() > ALIVE_IN {
            let why = &searches().failure;
            return Some(Checker::Liveness.found(format!("no search is answered {ALIVE_IN:?} after healing: {why}")));
        }
        sleep(ASK_EVERY).await;
    }
    memory.slowest = memory.slowest.max(began.elapsed());
    let unseen = || lock(&load.shared.rows).imported().clone();
    let due = unseen();
    while let Some(key) = unseen().intersection(&due).next().copied() {
        if began.elapsed() > ALIVE_IN * 2 {
            return Some(Checker::Rows.found(format!("key {key} of a completed import is never found")));
        }
        sleep(ASK_EVERY).await;
    }
    None
}

/// Compares the answers to clients with the logs, and the broadcasts in the logs with one another.
async fn logs(cluster: &Cluster, sim: &Sim, epoch: &Epoch, memory: &mut Memory) -> Result<Vec<Violation>, String> {
    let text = |status: tonic::Status| format!("roost-sim: {status}");
    let after = memory.checked_broadcast;
    let seen = sim.wals_after(after).await.map_err(text)?;
    let ids = seen.wals.iter().flat_map(|wal| &wal.broadcasts).map(|part| part.broadcast_id);
    let upto = ids.max().unwrap_or(after);
    let began = Instant::now();
    while let Some(id) = pending(cluster).await?.filter(|id| *id <= upto) {
        if began.elapsed() > ALIVE_IN {
            return Ok(vec![
                Checker::Liveness.found(format!("broadcast {id} is not finished {ALIVE_IN:?} after healing")),
            ]);
        }
        sleep(ASK_EVERY).await;
    }
    // All broadcasts are finished, so each part is in its log.
    let wals = sim.wals_after(after).await.map_err(text)?;
    let appends = std::mem::take(&mut *lock(&epoch.appends));
    let acknowledged = std::mem::take(&mut *lock(&epoch.broadcasts));
    memory.appends += appends.len() as u64;
    memory.broadcasts += acknowledged.len() as u64;
    memory.checked_broadcast = upto;
    let mut found = append::explained(&appends, &wals.wals, cluster.wal.fences());
    found.extend(wals.violations.into_iter().map(|what| Checker::Channels.found(what)));
    found.extend(broadcast::explained(&acknowledged, &wals.wals, after, upto));
    let early = sim.early_deaths().await.map_err(text)?;
    found.extend(early.into_iter().map(|what| Checker::Sessions.found(what)));
    Ok(found)
}

/// Returns the id of the first pending broadcast according to any node.
async fn pending(cluster: &Cluster) -> Result<Option<u64>, String> {
    let mut why = String::new();
    for place in cluster.places() {
        let mut operator = StreamingClient::new(channel(&cluster.addresses(place).internal));
        match timeout(ALIVE_IN, operator.list_broadcasts(ListBroadcastsRequest::default())).await {
            Ok(Ok(answer)) => return Ok(answer.into_inner().broadcasts.first().map(|first| first.id.unsigned_abs())),
            Ok(Err(status)) => why = format!("place {place}: {status}"),
            Err(_) => why = format!("place {place} does not answer"),
        }
    }
    Err(why)
}

/// Revokes the operator's orders to drain workers.
pub async fn stop_draining(cluster: &Cluster) -> Vec<Violation> {
    let began = Instant::now();
    while cluster.workers().is_some() {
        let mut known = None;
        for place in cluster.places() {
            if let Ok(workers) = cluster.sessions(place).await {
                known = Some(workers);
                break;
            }
        }
        // A node that shuts down by itself continues to drain.
        let drained = |worker: &&Worker| worker.draining;
        let drained = known.as_ref().map(|workers| workers.iter().filter(drained).map(|worker| worker.server_id));
        match drained.map(Iterator::collect::<Vec<i64>>) {
            Some(ids) if ids.is_empty() => break,
            Some(ids) => {
                for id in ids {
                    cluster.drain(id, false).await;
                }
            }
            None => {}
        }
        if began.elapsed() > ALIVE_IN {
            return vec![
                Checker::Liveness.found(format!("workers are still draining {ALIVE_IN:?} after healing: {known:?}")),
            ];
        }
        sleep(ASK_EVERY).await;
    }
    Vec::new()
}

/// Returns the reason if the cluster has not converged.
async fn converged(cluster: &Cluster, sim: &Sim) -> Result<(), String> {
    let mut nodes = sim.nodes().await.map_err(|status| status.to_string())?;
    nodes.iter_mut().for_each(|node| node.address = cluster.registered_address(node));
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
    for place in cluster.places() {
        let assignment = Discovery::once(&cluster.addresses(place).internal).await;
        let assignment = assignment.map_err(|status| format!("place {place}: {status}"))?;
        if assignment.owners.is_empty() || assignment.owners != held {
            return Err(format!("place {place} returns {assignment:?}, but the nodes have {held:?}"));
        }
        let workers = cluster.sessions(place).await.map_err(|status| format!("place {place}: {status}"))?;
        let workers: BTreeSet<(i64, String)> =
            workers.into_iter().map(|worker| (worker.server_id, worker.address)).collect();
        if workers != live {
            return Err(format!("place {place} returns the workers {workers:?}, but these are live: {live:?}"));
        }
    }
    Ok(())
}

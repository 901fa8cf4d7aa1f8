//! The policy's input at one moment: replicated state, and data in this leader's memory.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::{Duration, Instant};

use roost_core::cluster::loads::Loads;
use roost_core::config;
use roost_core::pb::store::{self, PChannelState, WorkerRole};
use roost_core::state::{DEFAULT_GROUP, View, group_label};

use super::arrivals::NodeArrivals;
use super::channel_collections::ChannelCollections;
use super::failures::Failures;
use super::previous_owners::PreviousOwners;
use crate::policy::{ChannelView, ClusterView, NodeView, Settings};

/// Data that is not in the replicated state.
pub struct Known<'a> {
    pub collections: &'a ChannelCollections,
    pub failures: &'a Failures,
    /// Nodes whose process has ended before their session.
    pub exited: &'a BTreeSet<i64>,
    /// The previous owners of each channel.
    pub former: &'a PreviousOwners,
    /// Whether the channel with this name is being assigned under this term right now.
    pub running: &'a dyn Fn(&str, i64) -> bool,
    /// Channels whose logs have much to recover.
    pub lagging: &'a BTreeSet<String>,
    /// The load of each node, if it was reported.
    pub loads: &'a Loads,
    pub config: &'a config::Streaming,
    /// Milliseconds since 1970.
    pub now_ms: u64,
    pub now: Instant,
    /// Ignores the minimum interval between two moves of a channel.
    pub force: bool,
}

/// The state of the cluster that a policy plans with.
pub struct ClusterSnapshot {
    pub view: ClusterView,
    pub settings: Settings,
    /// The term of each channel, which an order must contain.
    pub terms: BTreeMap<String, i64>,
    /// Nodes that are avoided without an operator's order, and the reason.
    pub suspicions: BTreeMap<i64, String>,
    /// Why no channel may be moved for balance, if that is so.
    pub no_rebalance: Option<String>,
    /// Explains why channels stay where they are.
    pub notes: Vec<String>,
    /// How long the channels still wait for nodes that start together.
    pub wait_for_nodes: Option<Duration>,
}

/// Returns the live streaming nodes by id.
pub fn streaming_nodes(view: &View<'_>, exited: &BTreeSet<i64>) -> io::Result<BTreeMap<i64, store::Worker>> {
    let workers = view.workers()?.into_iter().filter(|worker| worker.role() == WorkerRole::StreamingNode);
    Ok(workers.filter(|worker| !exited.contains(&worker.id)).map(|worker| (worker.id, worker)).collect())
}

impl ClusterSnapshot {
    /// `rows` contains all channels, sorted by name.
    pub fn take(view: &View<'_>, rows: Vec<store::PChannel>, known: &Known<'_>) -> io::Result<Self> {
        let mut workers = streaming_nodes(view, known.exited)?;
        drain_other_groups(&mut workers, &known.config.primary_resource_group);
        let common = view.streaming()?;
        let suspicions = suspicions(&workers, known);
        let no_rebalance = no_rebalance(&rows, &common, known.config);
        let weights = weights(&workers, known.loads);
        let nodes = workers.values().map(|worker| NodeView {
            id: worker.id,
            labels: worker.labels.clone(),
            weight: weights.get(&worker.id).copied().unwrap_or(1.0),
            load: known.loads.load(worker),
            frozen: worker.frozen || suspicions.contains_key(&worker.id),
            draining: worker.draining,
        });
        let terms = rows.iter().map(|row| (row.name.clone(), row.term)).collect();
        let nodes = nodes.collect();
        let at = workers.values().map(|worker| (worker.address.as_str(), worker.id)).collect();
        let channels = rows.iter().map(|row| channel(row, &workers, &at, known)).collect();
        let settings = Settings {
            tolerance: known.config.balancer_rebalance_threshold,
            max_step: known.config.balancer_max_step,
            allow_rebalance: no_rebalance.is_none(),
            preferred_labels: known.config.balancer_preferred_labels.clone(),
            weights: known.config.balancer_weights,
        };
        let mut view = ClusterView { nodes, channels, now_ms: known.now_ms };
        let arrivals = NodeArrivals::new(&view, |id| workers.get(&id).map_or(0, |worker| worker.registered_ms));
        let notes = mark_movable(&mut view.channels, &rows, &arrivals, known);
        let wait_for_nodes = arrivals.wait(known.former.latest_count()).filter(|_| !known.force);
        Ok(ClusterSnapshot { view, settings, terms, suspicions, no_rebalance, notes, wait_for_nodes })
    }
}

/// Makes the nodes outside the primary resource group give their channels away. While that group has no node, the one
/// with most nodes takes its place, and of equal ones that with the newest node.
fn drain_other_groups(workers: &mut BTreeMap<i64, store::Worker>, primary: &str) {
    if primary.is_empty() {
        return;
    }
    let mut groups = BTreeMap::<&str, Vec<i64>>::new();
    for worker in workers.values().filter(|worker| !worker.draining) {
        groups.entry(group_label(worker).unwrap_or(DEFAULT_GROUP)).or_default().push(worker.id);
    }
    let chosen = groups.into_iter().max_by_key(|(name, ids)| (*name == primary, ids.len(), ids.last().copied()));
    let chosen = chosen.map(|(_, ids)| ids).unwrap_or_default();
    for worker in workers.values_mut() {
        worker.draining |= !chosen.contains(&worker.id);
    }
}

/// Whether the channel was assigned too recently to be moved.
fn is_recent(row: &store::PChannel, known: &Known<'_>) -> bool {
    let since_ms = known.now_ms.saturating_sub(row.last_assigned_ms);
    !known.force && since_ms < known.config.balancer_min_interval_ms
}

/// Marks the channels that may be moved for balance. Returns why the others stay.
fn mark_movable(
    channels: &mut [ChannelView],
    rows: &[store::PChannel],
    arrivals: &NodeArrivals,
    known: &Known<'_>,
) -> Vec<String> {
    let mut recent = 0;
    let mut lagging = 0;
    for (channel, row) in channels.iter_mut().zip(rows).filter(|(_, row)| row.state() == PChannelState::Assigned) {
        let must_stay = is_recent(row, known) && !arrivals.is_owed(channel);
        let lags = known.lagging.contains(&row.name);
        channel.movable = !must_stay && !lags;
        recent += usize::from(must_stay);
        lagging += usize::from(lags);
    }
    notes(recent, lagging, known)
}

fn notes(recent: usize, lagging: usize, known: &Known<'_>) -> Vec<String> {
    let (interval_ms, lag_ms) = (known.config.balancer_min_interval_ms, known.config.balancer_max_recovery_lag_ms);
    let mut notes = Vec::new();
    if recent > 0 {
        notes.push(format!("{recent} channels stay: they were taken less than {interval_ms} ms ago"));
    }
    if lagging > 0 {
        notes.push(format!("{lagging} channels stay: their logs have more than {lag_ms} ms to recover"));
    }
    notes
}

fn channel(
    row: &store::PChannel,
    workers: &BTreeMap<i64, store::Worker>,
    at: &BTreeMap<&str, i64>,
    known: &Known<'_>,
) -> ChannelView {
    let node = row.node.as_ref().map(|node| node.server_id).filter(|node| workers.contains_key(node));
    let owner = match row.state() {
        PChannelState::Assigned => node,
        // The node is taking the channel, or failed to take it and waits for the next attempt.
        PChannelState::Assigning => {
            node.filter(|_| (known.running)(&row.name, row.term) || known.failures.waits(&row.name, known.now))
        }
        _ => None,
    };
    // A pin is ignored while its node rejects the channel. Otherwise the channel would move back and forth forever.
    let takes =
        |node: &i64| workers.contains_key(node) && known.failures.refused(&row.name, *node, known.now).is_none();
    let pinned = Some(row.pinned).filter(takes);
    let former = known.former.of(&row.name, workers, at);
    let collections = known.collections.of(&row.name);
    ChannelView { name: row.name.clone(), collections, owner, former, movable: false, pinned }
}

/// Returns the nodes that do not answer. If no other node could take channels, none is suspected, as one may answer
/// again.
fn suspicions(workers: &BTreeMap<i64, store::Worker>, known: &Known<'_>) -> BTreeMap<i64, String> {
    let why = |id: &i64| Some((*id, known.failures.avoided(*id, known.now)?.to_owned()));
    let suspected: BTreeMap<i64, String> = workers.keys().filter_map(why).collect();
    let takes = |worker: &&store::Worker| !worker.frozen && !worker.draining;
    match workers.values().filter(takes).any(|worker| !suspected.contains_key(&worker.id)) {
        true => suspected,
        false => BTreeMap::new(),
    }
}

/// While channels are being assigned, no others are moved for balance: the result is not known yet.
fn no_rebalance(rows: &[store::PChannel], common: &store::Streaming, config: &config::Streaming) -> Option<String> {
    if !config.auto_balance {
        return Some("streaming.auto_balance is false".to_owned());
    }
    let assigning = rows.iter().filter(|row| row.state() == PChannelState::Assigning).count();
    match (common.rebalance_off, assigning) {
        (true, _) => Some("an operator turned it off".to_owned()),
        (false, 0) => None,
        (false, count) => Some(format!("{count} channels are being assigned")),
    }
}

/// Returns the capacity of each node relative to the average of the nodes that report it, averaged over the resources.
fn weights(workers: &BTreeMap<i64, store::Worker>, loads: &Loads) -> BTreeMap<i64, f64> {
    let resources: [fn(&store::WorkerCapacity) -> u64; 4] = [
        |capacity| capacity.cpu_millis,
        |capacity| capacity.memory_bytes,
        |capacity| capacity.disk_bytes,
        |capacity| capacity.network_bytes_per_s,
    ];
    let mut shares: BTreeMap<i64, Vec<f64>> = BTreeMap::new();
    for resource in resources {
        let reported = workers.values().filter_map(|worker| Some((worker.id, resource(&loads.capacity(worker)?))));
        let reported: Vec<(i64, u64)> = reported.filter(|(_, amount)| *amount > 0).collect();
        let sum: f64 = reported.iter().map(|(_, amount)| *amount as f64).sum();
        for (id, amount) in &reported {
            shares.entry(*id).or_default().push(*amount as f64 * reported.len() as f64 / sum);
        }
    }
    shares.into_iter().map(|(id, shares)| (id, shares.iter().sum::<f64>() / shares.len() as f64)).collect()
}

//! Builds the balance policy's input: a snapshot of the replicated state combined with this leader's in-memory state.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::{Duration, Instant};

use roost_cluster::loads::WorkerLoads;
use roost_config as config;
use roost_state_machine::pb::store::{self, PChannelState, WorkerRole};
use roost_state_machine::state::{DEFAULT_GROUP, View, closing, group_label};

use super::arrivals::NodeArrivals;
use super::channel_collections::ChannelCollections;
use super::failures::FailureTracker;
use super::previous_owners::PreviousOwners;
use crate::policy::{ChannelView, ClusterView, NodeView, Settings};

/// The inputs to a snapshot that are not in the replicated state.
pub struct SnapshotContext<'a> {
    pub collections: &'a ChannelCollections,
    pub failures: &'a FailureTracker,
    /// Nodes whose process has exited but whose session has not expired yet.
    pub exited: &'a BTreeSet<i64>,
    pub prev_owners: &'a PreviousOwners,
    /// Whether the channel with this name is being assigned under this term right now.
    pub is_running: &'a dyn Fn(&str, i64) -> bool,
    /// Channels whose WAL recovery lag exceeds the limit.
    pub lagging: &'a BTreeSet<String>,
    /// The load of each node, if it was reported.
    pub loads: &'a WorkerLoads,
    pub config: &'a config::StreamingConfig,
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
    /// The current pchannel term of each channel, which an assignment must carry.
    pub terms: BTreeMap<String, i64>,
    /// Nodes that are treated as frozen because they are unreachable, with the reason.
    pub suspects: BTreeMap<i64, String>,
    /// Why rebalancing is disabled, if it is.
    pub no_rebalance: Option<String>,
    /// Explains why channels stay where they are.
    pub notes: Vec<String>,
    /// How much longer to wait for starting nodes before assigning any channel.
    pub assign_delay: Option<Duration>,
}

/// Returns the live streaming nodes by id.
pub fn streaming_nodes(view: &View<'_>, exited: &BTreeSet<i64>) -> io::Result<BTreeMap<i64, store::Worker>> {
    let workers = view.workers()?.into_iter().filter(|worker| worker.role() == WorkerRole::StreamingNode);
    Ok(workers.filter(|worker| !exited.contains(&worker.id)).map(|worker| (worker.id, worker)).collect())
}

impl ClusterSnapshot {
    /// `rows` contains all channels, sorted by name.
    pub fn build(view: &View<'_>, rows: Vec<store::PChannel>, ctx: &SnapshotContext<'_>) -> io::Result<Self> {
        let mut workers = streaming_nodes(view, ctx.exited)?;
        drain_other_groups(&mut workers, &ctx.config.primary_resource_group);
        let streaming = view.streaming()?;
        let suspects = find_suspects(&workers, ctx);
        let no_rebalance = no_rebalance_reason(&rows, &streaming, ctx.config);
        let weights = node_weights(&workers, ctx.loads);
        let nodes = workers.values().map(|worker| NodeView {
            id: worker.id,
            labels: worker.labels.clone(),
            weight: weights.get(&worker.id).copied().unwrap_or(1.0),
            load: ctx.loads.load(worker),
            frozen: worker.frozen || suspects.contains_key(&worker.id),
            draining: worker.draining,
        });
        let terms = rows.iter().map(|row| (row.name.clone(), row.term)).collect();
        let nodes = nodes.collect();
        let by_addr = workers.values().map(|worker| (worker.address.as_str(), worker.id)).collect();
        let channels = rows.iter().map(|row| channel_view(row, &workers, &by_addr, ctx)).collect();
        let settings = Settings {
            tolerance: ctx.config.balancer_rebalance_threshold,
            max_step: ctx.config.balancer_max_step,
            allow_rebalance: no_rebalance.is_none(),
            preferred_labels: ctx.config.balancer_preferred_labels.clone(),
            weights: ctx.config.balancer_weights,
        };
        let closing = closing::busy_pchannels(view.as_ref())?;
        let mut view = ClusterView { nodes, channels, now_ms: ctx.now_ms };
        let arrivals = NodeArrivals::new(&view, |id| workers.get(&id).map_or(0, |worker| worker.registered_ms));
        let notes = mark_movable(&mut view.channels, &rows, &arrivals, &closing, ctx);
        let assign_delay = arrivals.assign_delay(ctx.prev_owners.last_owner_count()).filter(|_| !ctx.force);
        Ok(ClusterSnapshot { view, settings, terms, suspects, no_rebalance, notes, assign_delay })
    }
}

/// Marks the nodes outside the primary resource group as draining. While that group is empty, the largest group stands
/// in for it; ties go to the group with the newest node.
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
fn is_recently_assigned(row: &store::PChannel, ctx: &SnapshotContext<'_>) -> bool {
    let since_ms = ctx.now_ms.saturating_sub(row.last_assigned_ms);
    !ctx.force && since_ms < ctx.config.balancer_min_interval_ms
}

/// Marks the channels that rebalancing may move. Returns notes on why the others stay.
fn mark_movable(
    channels: &mut [ChannelView],
    rows: &[store::PChannel],
    arrivals: &NodeArrivals,
    closing: &BTreeSet<String>,
    ctx: &SnapshotContext<'_>,
) -> Vec<String> {
    let mut recent = 0;
    let mut lagging = 0;
    for (channel, row) in channels.iter_mut().zip(rows).filter(|(_, row)| row.state() == PChannelState::Assigned) {
        let must_stay = is_recently_assigned(row, ctx) && !arrivals.may_move_early(channel);
        let is_lagging = ctx.lagging.contains(&row.name);
        let is_busy = closing.contains(&row.name) || row.wal_stage() != store::WalStage::Idle;
        channel.movable = !must_stay && !is_lagging && !is_busy;
        recent += usize::from(must_stay);
        lagging += usize::from(is_lagging);
    }
    format_notes(recent, lagging, ctx)
}

fn format_notes(recent: usize, lagging: usize, ctx: &SnapshotContext<'_>) -> Vec<String> {
    let interval_ms = ctx.config.balancer_min_interval_ms;
    let lag_ms = ctx.config.balancer_max_recovery_lag_ms;
    let mut notes = Vec::new();
    if recent > 0 {
        notes.push(format!("{recent} channels stay: they were assigned less than {interval_ms} ms ago"));
    }
    if lagging > 0 {
        notes.push(format!("{lagging} channels stay: their WAL recovery lag exceeds {lag_ms} ms"));
    }
    notes
}

fn channel_view(
    row: &store::PChannel,
    workers: &BTreeMap<i64, store::Worker>,
    by_addr: &BTreeMap<&str, i64>,
    ctx: &SnapshotContext<'_>,
) -> ChannelView {
    let node = row.node.as_ref().map(|node| node.server_id).filter(|node| workers.contains_key(node));
    let owner = match row.state() {
        PChannelState::Assigned => node,
        // The node is opening the channel, or has failed to and the channel is backing off.
        PChannelState::Assigning => {
            node.filter(|_| (ctx.is_running)(&row.name, row.term) || ctx.failures.is_backing_off(&row.name, ctx.now))
        }
        _ => None,
    };
    // Ignore an operator's pin while its node rejects the channel, or the channel would flap between nodes.
    let is_eligible =
        |node: &i64| workers.contains_key(node) && ctx.failures.rejection(&row.name, *node, ctx.now).is_none();
    let pinned = Some(row.pinned).filter(is_eligible);
    let former = ctx.prev_owners.get(&row.name, workers, by_addr);
    let collections = ctx.collections.get(&row.name);
    ChannelView { name: row.name.clone(), collections, owner, former, movable: false, pinned }
}

/// Returns the unreachable nodes. If no other node could take channels, returns none, since one of them may recover.
fn find_suspects(workers: &BTreeMap<i64, store::Worker>, ctx: &SnapshotContext<'_>) -> BTreeMap<i64, String> {
    let with_reason = |id: &i64| Some((*id, ctx.failures.avoid_reason(*id, ctx.now)?.to_owned()));
    let suspected: BTreeMap<i64, String> = workers.keys().filter_map(with_reason).collect();
    let is_eligible = |worker: &&store::Worker| !worker.frozen && !worker.draining;
    if workers.values().filter(is_eligible).any(|worker| !suspected.contains_key(&worker.id)) {
        suspected
    } else {
        BTreeMap::new()
    }
}

/// Returns why rebalancing is disabled. It also pauses while assignments are in flight, as their outcome is unknown.
fn no_rebalance_reason(
    rows: &[store::PChannel],
    streaming: &store::Streaming,
    config: &config::StreamingConfig,
) -> Option<String> {
    if !config.auto_balance {
        return Some("streaming.auto_balance is false".to_owned());
    }
    if streaming.rebalance_off {
        return Some("an operator turned it off".to_owned());
    }
    let assigning = rows.iter().filter(|row| row.state() == PChannelState::Assigning).count();
    (assigning > 0).then(|| format!("{assigning} channels are being assigned"))
}

/// Returns the capacity of each node relative to the average of the nodes that report it, averaged over the resources.
fn node_weights(workers: &BTreeMap<i64, store::Worker>, loads: &WorkerLoads) -> BTreeMap<i64, f64> {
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

//! The planner: a pure function that computes the next actions to bring query nodes to a collection's target.
//!
//! A delegator first watches its vchannel, then segments are loaded through it. It is switched to the target only once
//! it has a route to every segment; any sooner, its searches would silently miss segments (as in Milvus). Data outside
//! the target is released last, when no delegator uses it.
//!
//! - `channels`: delegators; `segments`: loads, routes and moves; `release`: data that is no longer needed;
//! - `maintenance`: indexes and statistics of loaded data; `leftovers`: data of a previous load;
//! - `replacement`: copies whose vector index has been replaced;
//! - `unhealthy`: replicas that cannot reach the target; `outdated`: delegators that proxies must not use.

mod channels;
mod leftovers;
mod maintenance;
mod outdated;
mod release;
mod replacement;
mod segments;
mod unhealthy;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use leftovers::Leftovers;
use litemap::LiteMap;
use roost_config::{QueryConfig, SegmentPolicy};
use roost_raft::injected_bug;
use roost_state_machine::pb::store;

use super::action::{Action, ActionKey};
use super::layout::{DataSize, ReplicaLayout};
use super::node_data::{DelegatorDist, Distribution};
use super::replica_nodes::ReplicaNodes;
use super::target::QueryTarget;
pub use outdated::MinVersions;

/// A live query node as the planner sees it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QueryNodeView {
    /// Whether the node holds sealed segments.
    pub is_worker: bool,
    /// Whether the node runs in a streaming node and may be a delegator.
    pub is_streamer: bool,
    /// Whether the node can swap the vector index of a loaded segment, as Milvus 3.0 can.
    pub can_reopen: bool,
    /// Whether the node is draining or unresponsive, so that other nodes take over its data.
    pub leaving: bool,
    /// An unresponsive node is sent no actions, not even to release data.
    pub unresponsive: bool,
    /// Whether the node keeps its data but gets no more.
    pub avoided: bool,
    /// Whether it is avoided because it had no memory or disk space for data of this collection.
    pub exhausted: bool,
    /// Whether the node has not sent its first report, so that it may hold any segment.
    pub unreported: bool,
    /// The number of its running and waiting loads.
    pub loading: usize,
    /// The number of vchannels of which it is a delegator.
    pub channels: usize,
    /// The number of its queued searches, if it reports them.
    pub searches: Option<usize>,
    /// 0 if unknown.
    pub memory_mb: u32,
}

impl QueryNodeView {
    pub fn accepts_data(&self) -> bool {
        !self.leaving && !self.avoided
    }
}

/// The destination nodes of manual transfers, keyed by (replica, segment) and (replica, vchannel).
#[derive(Clone, Debug, Default)]
pub struct TransferPins {
    pub segments: BTreeMap<(i64, i64), Arc<[i64]>>,
    pub channels: BTreeMap<(i64, String), Arc<[i64]>>,
}

pub struct PlanInput<'s> {
    pub target: &'s QueryTarget,
    /// The target that follows, if `target` is an interim one. Its segments stay loaded.
    pub next_target: Option<&'s QueryTarget>,
    pub min_versions: &'s MinVersions,
    pub replica_nodes: &'s [ReplicaNodes],
    pub nodes: &'s LiteMap<i64, QueryNodeView>,
    pub dist: &'s Distribution,
    /// The data of all collections on each worker. `last_usage` is this collection's part, as of its last plan.
    pub totals: &'s LiteMap<i64, DataSize>,
    pub last_usage: &'s [(i64, DataSize)],
    /// The streaming node that owns each vchannel's WAL.
    pub owners: &'s BTreeMap<String, i64>,
    /// The committed serving state, which proxies receive.
    pub recorded: &'s store::Serving,
    /// The keys of actions that are pending or awaiting a retry. For a load, the value is its worker.
    pub busy: &'s BTreeMap<ActionKey, Option<i64>>,
    /// The delegators whose actions keep failing.
    pub failing: &'s BTreeSet<i64>,
    /// Callers wait until no delegator serves a target older than this version.
    pub awaited_version: i64,
    /// The version of the last target that was read for a truncation or a refresh.
    pub refresh_version: i64,
    /// Whether the load has timed out and no longer waits for replicas that are not serving.
    pub is_overdue: bool,
    pub pins: &'s TransferPins,
    pub policy: SegmentPolicy,
    pub settings: &'s QueryConfig,
    /// Whether fully served data may be rebalanced. Must be false while other moves are pending.
    pub may_balance: bool,
}

/// Why a plan stops a delegator: it has a route to a worker that does not report the segment.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DelegatorRestart {
    pub action: Action,
    pub segment: i64,
    pub worker: i64,
}

/// The next actions for a collection, and its load progress.
#[derive(Debug, Default)]
pub struct LoadPlan {
    pub actions: Vec<Action>,
    /// Index and statistics updates, which nothing waits for. Among actions with one key, the first is the most urgent.
    pub maintenance: Vec<Action>,
    /// The delegator restarts among `actions`. The control loop defers them until fresh reports confirm their cause.
    pub restarts: Vec<DelegatorRestart>,
    /// Whether the target can be committed as served: `is_served`, and during a load all healthy replicas have it.
    pub ready: bool,
    /// Whether the target has partitions that are not recorded as served, or a load request is waiting.
    pub is_loading: bool,
    /// Whether each vchannel has at least one replica that serves the target.
    pub is_served: bool,
    /// Whether newly added replicas, and all others that have nodes, serve the target from their own workers.
    pub replicated: bool,
    /// Whether any delegator still serves an older target. `lagging_workers` are the workers that those route to.
    pub is_lagging: bool,
    pub lagging_workers: BTreeSet<i64>,
    /// Whether every replica has the complete target and no other data, ignoring balancing moves.
    pub settled: bool,
    /// Whether an action was deferred because its node is backlogged.
    pub deferred: bool,
    /// Whether a delegator may have lost a route since it switched to the target. It would not search a new route
    /// before the next switch, so the target needs a new version.
    pub lost_route: bool,
    /// The minimum number of serving replicas across all vchannels.
    pub serving_replicas: usize,
    /// Why part of the target cannot be assigned to any node.
    pub stuck: Option<String>,
    /// Why a copy cannot get the index that replaces its own.
    pub stuck_replacement: Option<String>,
    /// How many copies of the target's segments the replicas lack. Only counted while an index is being switched.
    pub missing_copies: usize,
    /// For each replica, its delegators as (vchannel, node, serviceable).
    pub delegators: Vec<Vec<(String, i64, bool)>>,
    /// The oldest target version among `delegators`.
    pub oldest_published: Option<i64>,
    /// For each replica, the assignment of segments to workers.
    pub layouts: Vec<ReplicaLayout>,
    /// The progress of partitions that were not searchable before, in percent and in finished steps.
    pub percent: u32,
    pub steps_done: usize,
}

impl LoadPlan {
    /// Returns the planned data of each worker, sorted by id.
    pub fn usage(&self) -> Vec<(i64, DataSize)> {
        let workers = self.layouts.iter().flat_map(|layout| &layout.workers);
        let holders = workers.filter(|w| w.own.segments > 0);
        let mut usage = Vec::with_capacity(holders.clone().count());
        usage.extend(holders.map(|w| (w.id, w.own)));
        usage.sort_unstable_by_key(|(id, _)| *id);
        usage
    }

    /// Whether every replica can serve searches without this node.
    pub fn can_serve_without(&self, node: i64) -> bool {
        self.serving_replicas == self.layouts.len()
            && !self.lagging_workers.contains(&node)
            && self.delegators.iter().flatten().all(|(_, delegator, _)| *delegator != node)
            && self.layouts.iter().flat_map(|layout| &layout.assignments).all(|a| a.route != Some(node))
    }
}

/// The delegator that serves the target for one vchannel of one replica.
struct ShardLeader<'s> {
    leader: &'s DelegatorDist,
    /// Whether all delegators of this vchannel in the replica search the target.
    all_synced: bool,
}

/// One vchannel of one replica.
#[derive(Clone, Copy)]
struct ReplicaShard<'s> {
    nodes: &'s ReplicaNodes,
    /// The vchannel's index in the target.
    pos: usize,
    name: &'s str,
    /// The delegator through which segments are loaded.
    loader: Option<&'s DelegatorDist>,
}

struct Planner<'s> {
    input: &'s PlanInput<'s>,
    plan: LoadPlan,
    /// By replica and vchannel.
    leaders: BTreeMap<(i64, &'s str), ShardLeader<'s>>,
    /// Parallel to `distribution.copies`: whether a delegator uses, or is about to use, that copy of a target segment.
    used: Vec<bool>,
    /// The (vchannel index, replica) pairs that can serve searches.
    serving: BTreeSet<(usize, i64)>,
    /// The replicas that lack nodes for a part of the target.
    stuck: BTreeSet<i64>,
    /// The delegators that do not serve the target yet, and whether each has all routes for it.
    lagging: Vec<(ReplicaShard<'s>, &'s DelegatorDist, bool)>,
    /// The number of steps (vchannel watches and first-time segment loads) that make up 100% progress.
    steps_total: usize,
    /// False while the committed state lists a partition that the target lacks: a reload would look complete at once.
    may_switch: bool,
}

pub fn build_plan(input: &PlanInput<'_>) -> LoadPlan {
    match Leftovers::find(input) {
        Some(leftovers) => leftovers.plan_without(input),
        None => plan_current(input),
    }
}

/// A deliberate bug for mutation tests: a new partition counts as a load, and waits for unhealthy replicas too.
pub fn awaits_all_replicas() -> bool {
    injected_bug::is_active("await-all-replicas") || injected_bug::is_active("give-up-served-load")
}

/// Builds the plan, assuming that all data on the nodes belongs to the current load.
fn plan_current(input: &PlanInput<'_>) -> LoadPlan {
    let PlanInput { target, recorded, .. } = input;
    let adds_partitions = target.partitions.iter().any(|id| recorded.partitions.binary_search(id).is_err());
    let mut planner = Planner {
        input,
        plan: LoadPlan {
            is_loading: recorded.target_version == 0 || recorded.waiting > 0 || adds_partitions,
            ..LoadPlan::default()
        },
        leaders: BTreeMap::new(),
        used: vec![false; input.dist.copies.len()],
        serving: BTreeSet::new(),
        stuck: BTreeSet::new(),
        lagging: Vec::new(),
        steps_total: 0,
        may_switch: recorded.partitions.iter().all(|id| target.has_partition(*id)),
    };
    let mut replicas = Vec::with_capacity(input.replica_nodes.len());
    for nodes in input.replica_nodes {
        let mut layout = planner.empty_layout(nodes);
        let shards = planner.plan_channels(nodes, &mut layout);
        planner.assign_segments(&shards, &mut layout);
        replicas.push((shards, layout));
    }
    if !awaits_all_replicas() {
        planner.stop_lagging();
    }
    planner.release_unused();
    planner.define_late_index();
    planner.compute_progress();
    planner.unpublish_outdated(if adds_partitions && planner.plan.ready {
        target.version
    } else {
        recorded.target_version
    });
    for (shards, mut layout) in replicas {
        planner.count_missing_copies(&shards, &layout);
        let is_replacing = planner.update_outdated_copies(&shards, &mut layout);
        if input.may_balance && planner.plan.settled && !is_replacing {
            let moves_channels = input.settings.auto_balance_channels && planner.colocate_with_wal(&shards);
            if !moves_channels {
                planner.balance(&shards, &mut layout);
            }
        }
        planner.plan.layouts.push(layout);
    }
    planner.plan
}

impl Planner<'_> {
    fn emit(&mut self, action: Action) {
        let is_releasing =
            action.segment_to_load().zip(action.worker()).is_some_and(|(id, node)| self.is_busy(id, node));
        if !self.input.busy.contains_key(&action.key())
            && !is_releasing
            && !action.nodes().any(|node| self.node(node).unresponsive)
        {
            let list = if action.is_maintenance() { &mut self.plan.maintenance } else { &mut self.plan.actions };
            list.push(action);
        }
    }

    /// Whether a node has a pending action for a segment, either as its delegator or for a direct release.
    fn is_busy(&self, segment: i64, node: i64) -> bool {
        self.input.busy.contains_key(&ActionKey::Segment(segment, node))
    }

    fn node(&self, id: i64) -> QueryNodeView {
        self.input.nodes.get(&id).copied().unwrap_or_default()
    }

    /// Whether a manual transfer allows data on `node`. It is ignored while none of its destinations accepts data.
    fn pin_allows(&self, pin: Option<&Arc<[i64]>>, members: &[i64], node: i64) -> bool {
        let is_eligible = |id: &i64| members.contains(id) && self.node(*id).accepts_data();
        pin.is_none_or(|pinned| pinned.contains(&node) || !pinned.iter().any(is_eligible))
    }

    fn count_serving_replicas(&self) -> usize {
        let count = |pos: usize| self.serving.range((pos, i64::MIN)..=(pos, i64::MAX)).count();
        (0..self.input.target.channels.len()).map(count).min().unwrap_or(0)
    }

    fn compute_progress(&mut self) {
        let PlanInput { replica_nodes, target, recorded, .. } = self.input;
        let count_leaders = |name: &String| {
            replica_nodes.iter().filter(|nodes| self.leaders.contains_key(&(nodes.replica, name.as_str()))).count()
        };
        let min_leaders = target.channels.keys().map(count_leaders).min().unwrap_or(0);
        let serves_all = |nodes: &ReplicaNodes| {
            target.channels.keys().all(|name| self.leaders.contains_key(&(nodes.replica, name.as_str())))
        };
        let all_ready = replica_nodes.iter().all(|nodes| serves_all(nodes) || self.is_unhealthy(nodes));
        let serving = self.count_serving_replicas();
        let replicated = !recorded.awaited_replicas.is_empty() && self.is_replicated();
        let plan = &mut self.plan;
        plan.replicated = replicated;
        plan.is_served = min_leaders >= 1;
        // Proxies may use any serviceable delegator, so all of them must have a new partition.
        plan.ready = plan.is_served && (!plan.is_loading || (all_ready && !plan.is_lagging));
        plan.serving_replicas = serving;
        let is_idle =
            plan.actions.is_empty() && !plan.deferred && self.leaders.values().all(|leader| leader.all_synced);
        plan.settled = min_leaders.min(plan.serving_replicas) == replica_nodes.len() && is_idle;
        plan.percent =
            u32::try_from(plan.steps_done.saturating_mul(100) / self.steps_total.max(1)).unwrap_or(99).min(99);
    }

    /// Also checks the routes: a new replica may inherit a delegator that still routes to another replica's workers.
    fn is_replicated(&self) -> bool {
        let PlanInput { replica_nodes, target, recorded, .. } = self.input;
        let is_required =
            |nodes: &&ReplicaNodes| nodes.can_serve() || recorded.awaited_replicas.contains(&nodes.replica);
        let is_self_contained = |nodes: &ReplicaNodes, name: &str| {
            let Some(ShardLeader { leader, .. }) = self.leaders.get(&(nodes.replica, name)) else { return false };
            leader.shard.routes.values().all(|node| *node == leader.node || nodes.workers.contains(node))
        };
        let serves = |nodes: &ReplicaNodes| {
            nodes.can_serve() && target.channels.keys().all(|name| is_self_contained(nodes, name))
        };
        replica_nodes.iter().filter(is_required).all(serves)
    }
}

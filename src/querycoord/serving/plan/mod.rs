//! Plans the next orders that bring query nodes to a collection's target, as a pure function of their data.
//!
//! A delegator first watches its vchannel, then segments are loaded through it. It gets the target only when it has a
//! route to each segment. With an earlier target its searches would silently miss segments (as in Milvus). Data outside
//! the target is released last, when no delegator uses it.
//!
//! - `channels`: delegators; `segments`: loads, routes and moves; `release`: data that is no longer needed;
//! - `upkeep`: indexes and statistics of loaded data; `leftovers`: data of an earlier load;
//! - `troubled`: replicas that cannot follow the target.

mod channels;
mod leftovers;
mod release;
mod segments;
mod troubled;
mod upkeep;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use litemap::LiteMap;
use roost_core::config::{Query, SegmentPolicy};
use roost_core::pb::store;
use roost_raft::mutation;

use super::layout::{Layout, Share};
use super::node_data::{Delegator, Distribution};
use super::order::{Order, OrderKey};
use super::replica_nodes::ReplicaNodes;
use super::target::Target;
use leftovers::Leftovers;

/// A live query node as the planner sees it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeView {
    /// Whether the node holds sealed segments.
    pub is_worker: bool,
    /// Whether the node runs in a streaming node and may be a delegator.
    pub is_streamer: bool,
    /// Whether other nodes take over its data.
    pub leaving: bool,
    /// Whether the node does not answer. It gets no orders, not even to release data.
    pub silent: bool,
    /// Whether the node keeps its data but gets no more.
    pub avoided: bool,
    /// Whether it is avoided because it had no memory or disk space for data of this collection.
    pub exhausted: bool,
    /// Whether its first report is missing, so that it may have any segment.
    pub unknown: bool,
    /// The number of its running and waiting loads.
    pub loading: usize,
    /// The number of vchannels of which it is a delegator.
    pub channels: usize,
    /// The number of its open searches, if it reports them.
    pub searches: Option<usize>,
    /// 0 if unknown.
    pub memory_mb: u32,
}

impl NodeView {
    /// Whether the node may get new data.
    pub fn is_open(&self) -> bool {
        !self.leaving && !self.avoided
    }
}

/// The nodes to which an operator has sent segments and vchannels, by replica.
#[derive(Clone, Debug, Default)]
pub struct Pins {
    pub segments: BTreeMap<(i64, i64), Arc<[i64]>>,
    pub channels: BTreeMap<(i64, String), Arc<[i64]>>,
}

/// The input of the planner.
pub struct PlanInput<'s> {
    pub target: &'s Target,
    pub replica_nodes: &'s [ReplicaNodes],
    pub nodes: &'s LiteMap<i64, NodeView>,
    pub distribution: &'s Distribution,
    /// The data of all collections on each worker, and the part of it that the last plan of this one has counted.
    pub totals: &'s LiteMap<i64, Share>,
    pub counted: &'s [(i64, Share)],
    /// The streaming node that writes each vchannel's log.
    pub owners: &'s BTreeMap<String, i64>,
    /// The committed serving state, which proxies receive.
    pub recorded: &'s store::Serving,
    /// The subjects whose orders are not complete or wait for their next attempt, with the worker of a load.
    pub busy: &'s BTreeMap<OrderKey, Option<i64>>,
    /// The delegators whose orders keep failing.
    pub failing: &'s BTreeSet<i64>,
    /// Callers wait until no delegator searches a target before this version.
    pub awaited_version: i64,
    /// The version of the last target that was read for a truncation or a refresh.
    pub read_version: i64,
    /// Whether a load has waited so long that it does without the replicas that do not search it.
    pub is_overdue: bool,
    pub pins: &'s Pins,
    pub policy: SegmentPolicy,
    pub settings: &'s Query,
    /// Whether completely served data may be moved for balance. It must not while other moves are open.
    pub balances: bool,
}

/// Why a plan stops a delegator: it has a route to a worker that does not report the segment.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Restart {
    pub order: Order,
    pub segment: i64,
    pub worker: i64,
}

/// The next orders, and the progress.
#[derive(Debug, Default)]
pub struct Plan {
    pub orders: Vec<Order>,
    /// The orders for which nothing waits. Of several with one subject, the first is the most urgent.
    pub upkeep: Vec<Order>,
    /// The orders that rest on a difference between the reports of two nodes.
    pub restarts: Vec<Restart>,
    /// Whether every vchannel is searched according to the target.
    pub ready: bool,
    /// Whether the target has partitions that are not recorded as searched, or a load request waits.
    pub is_loading: bool,
    /// Whether some replica searches the target for each vchannel.
    pub is_searched: bool,
    /// Whether a load has added replicas, and they and all others that have nodes search the target with their own.
    pub replicated: bool,
    /// Whether a delegator answers searches from an older target, and the workers to which such delegators have routes.
    pub lags: bool,
    pub lagging_workers: BTreeSet<i64>,
    /// Whether every replica has the complete target and no other data, before any move for balance.
    pub settled: bool,
    /// Whether an order was left out because its node has too many.
    pub deferred: bool,
    /// Whether a delegator may have lost a route since it switched to the target. It would not search a new route
    /// before the next switch, so the target needs a new version.
    pub lost_route: bool,
    /// The least number of replicas that answer searches of a vchannel.
    pub answering: usize,
    /// What cannot be done for lack of nodes.
    pub stuck: Option<String>,
    /// For each replica the delegator of each vchannel, and whether it is serviceable.
    pub delegators: Vec<Vec<(String, i64, bool)>>,
    /// For each replica the worker of each segment.
    pub layouts: Vec<Layout>,
    /// The progress of partitions that were not searchable before, in percent and in finished steps.
    pub percent: u32,
    pub done: usize,
}

impl Plan {
    /// Returns the planned data of each worker, sorted by id.
    pub fn shares(&self) -> Vec<(i64, Share)> {
        let workers = self.layouts.iter().flat_map(|layout| &layout.workers);
        let holders = workers.filter(|one| one.own.segments > 0);
        let mut shares = Vec::with_capacity(holders.clone().count());
        shares.extend(holders.map(|one| (one.id, one.own)));
        shares.sort_unstable_by_key(|(id, _)| *id);
        shares
    }

    /// Whether every replica answers searches without this node.
    pub fn does_without(&self, node: i64) -> bool {
        self.answering == self.layouts.len()
            && !self.lagging_workers.contains(&node)
            && self.delegators.iter().flatten().all(|(_, delegator, _)| *delegator != node)
            && self.layouts.iter().flat_map(|layout| &layout.placements).all(|one| one.route != Some(node))
    }
}

/// The delegator that searches the target in one replica.
struct Reader<'s> {
    leader: &'s Delegator,
    /// Whether all delegators of this vchannel in the replica search the target.
    alone: bool,
}

/// One vchannel of one replica.
#[derive(Clone, Copy)]
struct ReplicaShard<'s> {
    nodes: &'s ReplicaNodes,
    /// The position in the target.
    at: usize,
    name: &'s str,
    /// The delegator through which segments are loaded.
    loader: Option<&'s Delegator>,
}

struct Planner<'s> {
    scene: &'s PlanInput<'s>,
    plan: Plan,
    /// By replica and vchannel.
    readers: BTreeMap<(i64, &'s str), Reader<'s>>,
    /// By position: the copies of target segments that a delegator uses or is about to use.
    used: Vec<bool>,
    /// The vchannels that a replica answers for, as their position and the replica.
    answering: BTreeSet<(usize, i64)>,
    /// The replicas that lack nodes for a part of the target.
    stuck: BTreeSet<i64>,
    /// The delegators that do not search the target, and whether they have the routes for this one.
    lagging: Vec<(ReplicaShard<'s>, &'s Delegator, bool)>,
    /// The required steps for data that was not searchable before.
    wanted: usize,
    /// False while the record names a partition that the target lacks. A load of it would count as complete at once.
    may_switch: bool,
}

pub fn plan(scene: &PlanInput<'_>) -> Plan {
    match Leftovers::find(scene) {
        Some(leftovers) => leftovers.plan_around(scene),
        None => plan_own(scene),
    }
}

/// A deliberate error for mutation tests: a new partition counts as a load, and waits for troubled replicas too.
pub fn awaits_all_replicas() -> bool {
    mutation::active("await-all-replicas") || mutation::active("give-up-served-load")
}

/// Plans with data that all belongs to the present load.
fn plan_own(scene: &PlanInput<'_>) -> Plan {
    let PlanInput { target, recorded, .. } = scene;
    let grows = target.partitions.iter().any(|id| recorded.partitions.binary_search(id).is_err());
    let mut planner = Planner {
        scene,
        plan: Plan { is_loading: recorded.target_version == 0 || recorded.waiting > 0 || grows, ..Plan::default() },
        readers: BTreeMap::new(),
        used: vec![false; scene.distribution.copies.len()],
        answering: BTreeSet::new(),
        stuck: BTreeSet::new(),
        lagging: Vec::new(),
        wanted: 0,
        may_switch: recorded.partitions.iter().all(|id| target.has_partition(*id)),
    };
    let mut replicas = Vec::with_capacity(scene.replica_nodes.len());
    for nodes in scene.replica_nodes {
        let mut layout = planner.layout(nodes);
        let lanes = planner.channels(nodes, &mut layout);
        planner.place(&lanes, &mut layout);
        replicas.push((lanes, layout));
    }
    if !awaits_all_replicas() {
        planner.stop_lagging();
    }
    planner.release_unused();
    planner.define_late_index();
    planner.judge();
    planner.withhold_outdated(if grows && planner.plan.ready { target.version } else { recorded.target_version });
    for (lanes, mut layout) in replicas {
        if scene.balances && planner.plan.settled {
            let moves_channels = scene.settings.auto_balance_channels && planner.follow_logs(&lanes);
            if !moves_channels {
                planner.balance(&lanes, &mut layout);
            }
        }
        planner.plan.layouts.push(layout);
    }
    planner.plan
}

impl Planner<'_> {
    fn order(&mut self, order: Order) {
        let is_releasing = order.loads().zip(order.worker()).is_some_and(|(id, node)| self.is_busy(id, node));
        if !self.scene.busy.contains_key(&order.key())
            && !is_releasing
            && !order.nodes().any(|node| self.node(node).silent)
        {
            let list = if order.is_upkeep() { &mut self.plan.upkeep } else { &mut self.plan.orders };
            list.push(order);
        }
    }

    /// Whether a node has an open order about a segment, as its delegator or for a direct release.
    fn is_busy(&self, segment: i64, node: i64) -> bool {
        self.scene.busy.contains_key(&OrderKey::Segment(segment, node))
    }

    fn node(&self, id: i64) -> NodeView {
        self.scene.nodes.get(&id).copied().unwrap_or_default()
    }

    /// Whether an operator's choice allows the node. The choice is void while none of its nodes takes data.
    fn permits(&self, pin: Option<&Arc<[i64]>>, members: &[i64], node: i64) -> bool {
        let takes = |id: &i64| members.contains(id) && self.node(*id).is_open();
        pin.is_none_or(|chosen| chosen.contains(&node) || !chosen.iter().any(takes))
    }

    /// Computes the progress.
    fn judge(&mut self) {
        let PlanInput { replica_nodes, target, recorded, .. } = self.scene;
        let read = |name: &String| {
            replica_nodes.iter().filter(|nodes| self.readers.contains_key(&(nodes.replica, name.as_str()))).count()
        };
        let fewest = target.channels.keys().map(read).min().unwrap_or(0);
        let reads_all = |nodes: &ReplicaNodes| {
            target.channels.keys().all(|name| self.readers.contains_key(&(nodes.replica, name.as_str())))
        };
        let is_spread = replica_nodes.iter().all(|nodes| reads_all(nodes) || self.is_troubled(nodes));
        let answering = |at: usize| self.answering.range((at, i64::MIN)..=(at, i64::MAX)).count();
        let answering = (0..target.channels.len()).map(answering).min().unwrap_or(0);
        let replicated = !recorded.awaited_replicas.is_empty() && self.is_replicated();
        let plan = &mut self.plan;
        plan.replicated = replicated;
        plan.is_searched = fewest >= 1;
        // Proxies use any delegator that answers, so none may lack a new partition.
        plan.ready = plan.is_searched && (!plan.is_loading || (is_spread && !plan.lags));
        plan.answering = answering;
        let is_quiet = plan.orders.is_empty() && !plan.deferred && self.readers.values().all(|reader| reader.alone);
        plan.settled = fewest.min(plan.answering) == replica_nodes.len() && is_quiet;
        plan.percent = u32::try_from(plan.done.saturating_mul(100) / self.wanted.max(1)).unwrap_or(99).min(99);
    }

    /// A new replica may get the node of another's delegator, whose routes still lead to the other's workers.
    fn is_replicated(&self) -> bool {
        let PlanInput { replica_nodes, target, recorded, .. } = self.scene;
        let counts = |nodes: &&ReplicaNodes| nodes.can_serve() || recorded.awaited_replicas.contains(&nodes.replica);
        let reads_own = |nodes: &ReplicaNodes, name: &str| {
            let Some(Reader { leader, .. }) = self.readers.get(&(nodes.replica, name)) else { return false };
            leader.shard.routes.values().all(|node| *node == leader.node || nodes.workers.contains(node))
        };
        let serves =
            |nodes: &ReplicaNodes| nodes.can_serve() && target.channels.keys().all(|name| reads_own(nodes, name));
        replica_nodes.iter().filter(counts).all(serves)
    }
}

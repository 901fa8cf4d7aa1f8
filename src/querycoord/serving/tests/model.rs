//! A simulated collection with logs, files and query nodes. The nodes follow those rules of real ones that are easily
//! broken. Searches include a loaded segment only after the next target that contains it. A target that lists a growing
//! segment as flushed removes its rows from searches at once. A delegator is serviceable when every segment of its
//! target is on a worker.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use litemap::LiteMap;
use roost_core::config::{Query, SegmentPolicy};
use roost_core::pb::data::VchannelInfo;
use roost_core::pb::store;

use super::super::node_data::{Distribution, NodeData, Parts, Sealed, Shard};
use super::super::order::{Order, OrderKey};
use super::super::plan::{NodeView, Pins, Plan, PlanInput, plan};
use super::super::replica_nodes::{ReplicaNodes, replica_nodes};
use super::super::target::{Channel, Sealed as Wanted, Target};

#[derive(Clone, Copy, Debug)]
pub enum Deed {
    Nothing,
    Insert,
    Flush,
    Compact,
    CreatePartition,
    Kill(usize),
    Drain(usize),
    /// The node stops answering, or answers again.
    Hang(usize),
    /// Changes the number of replicas.
    Replicas(i64),
    AddWorker,
    AddStreamer,
    /// The new leader has only the committed state and the nodes' reports.
    NewLeader,
}

#[derive(Default)]
pub struct Node {
    pub place: NodeView,
    pub distribution: NodeData,
    /// The data that searches use, by vchannel.
    reads: BTreeMap<Arc<str>, Reads>,
}

#[derive(Clone, Default)]
struct Reads {
    synced: bool,
    partitions: Vec<i64>,
    sealed: BTreeMap<i64, i64>,
    /// The segments of `sealed` that had a worker when the target arrived.
    known: BTreeSet<i64>,
    over: BTreeSet<i64>,
    /// Rounds until the delegator has caught up with the log.
    behind: u32,
}

/// The segments of one vchannel, with their rows.
#[derive(Clone, Default)]
pub struct Log {
    growing: BTreeMap<i64, i64>,
    pub sealed: BTreeMap<i64, i64>,
    pub over: BTreeSet<i64>,
}

pub struct World {
    pub nodes: BTreeMap<i64, Node>,
    pub logs: BTreeMap<String, Log>,
    pub rows: i64,
    pub policy: SegmentPolicy,
    pub settings: Query,
    pub pins: Pins,
    pub busy: BTreeMap<OrderKey, Option<i64>>,
    pub load: store::Load,
    recorded: store::Serving,
    partitions: Vec<i64>,
    version: i64,
    next_node: i64,
    next_segment: i64,
    loads: i64,
    turn: usize,
    pub last: Plan,
    /// Adds indexes and statistics to each target.
    pub amend: fn(&mut Target),
}

impl World {
    pub fn new(replicas: usize, streamers: usize, workers: usize) -> Self {
        let logs = (0..streamers).map(|at| (at.to_string(), Log::default())).collect();
        let mut world = World {
            nodes: BTreeMap::new(),
            logs,
            rows: 0,
            policy: SegmentPolicy::default(),
            settings: Query::default(),
            pins: Pins::default(),
            busy: BTreeMap::new(),
            load: store::Load::default(),
            recorded: store::Serving::default(),
            partitions: vec![1],
            version: 1,
            next_node: 1,
            next_segment: 100,
            loads: 0,
            turn: 0,
            last: Plan::default(),
            amend: |_| {},
        };
        world.happen(Deed::Replicas(replicas as i64));
        (0..streamers).for_each(|_| world.happen(Deed::AddStreamer));
        (0..workers).for_each(|_| world.happen(Deed::AddWorker));
        world
    }

    pub fn workers(&self) -> Vec<i64> {
        self.nodes.iter().filter(|(_, node)| node.place.is_worker).map(|(id, _)| *id).collect()
    }

    fn add(&mut self, place: NodeView) {
        self.nodes.insert(self.next_node, Node { place, ..Node::default() });
        self.next_node += 1;
    }

    fn segment(&mut self) -> i64 {
        self.next_segment += 1;
        self.next_segment - 1
    }

    pub fn happen(&mut self, deed: Deed) {
        self.turn += 1;
        let name = (self.turn % self.logs.len()).to_string();
        let log = self.logs[&name].clone();
        match deed {
            Deed::Nothing => {}
            Deed::Insert => {
                let id = self.segment();
                self.rows += id;
                self.logs.get_mut(&name).unwrap().growing.insert(id, id);
                for node in self.nodes.values_mut() {
                    if let Some(shard) = node.distribution.shards.get_mut(name.as_str()) {
                        shard.growing.insert(id);
                    }
                }
            }
            Deed::Flush => {
                let Some((old, rows)) = log.growing.first_key_value() else { return };
                let new = self.segment();
                let log = self.logs.get_mut(&name).unwrap();
                log.growing.remove(old);
                log.over.insert(*old);
                log.sealed.insert(new, *rows);
                self.version += 1;
            }
            Deed::Compact => {
                if log.sealed.len() < 2 {
                    return;
                }
                let new = self.segment();
                let log = self.logs.get_mut(&name).unwrap();
                let rows = log.sealed.values().sum();
                log.over.extend(log.sealed.keys());
                log.sealed = BTreeMap::from([(new, rows)]);
                self.version += 1;
            }
            Deed::CreatePartition => {
                self.version += 1;
                self.partitions.push(self.version);
            }
            Deed::Kill(at) => {
                if let Some(id) = self.nodes.keys().nth(at).copied() {
                    self.nodes.remove(&id);
                }
            }
            Deed::Drain(at) => {
                if let Some(node) = self.nodes.values_mut().nth(at) {
                    node.place.leaving = true;
                }
            }
            Deed::Hang(at) => {
                if let Some(Node { place, .. }) = self.nodes.values_mut().nth(at) {
                    (place.silent, place.leaving) = (!place.silent, !place.silent);
                }
            }
            Deed::Replicas(count) => {
                self.load.replicas = (0..count).map(|id| store::Replica { id, resource_group: "g".into() }).collect();
            }
            Deed::AddWorker => self.add(NodeView { is_worker: true, ..NodeView::default() }),
            Deed::AddStreamer => self.add(NodeView { is_streamer: true, ..NodeView::default() }),
            Deed::NewLeader => self.version += 1,
        }
    }

    pub fn copy_data(&mut self, from: i64, to: i64) {
        let place = self.nodes[&to].place;
        let Node { distribution, reads, .. } = &self.nodes[&from];
        self.nodes.insert(to, Node { place, distribution: distribution.clone(), reads: reads.clone() });
    }

    /// Adds the nodes that each replica needs, and ends the sessions of silent ones.
    pub fn heal(&mut self) {
        self.nodes.retain(|_, node| !node.place.silent);
        for _ in 0..self.load.replicas.len() {
            self.happen(Deed::AddWorker);
            self.happen(Deed::AddStreamer);
        }
    }

    pub fn target(&self) -> Target {
        let channel = |(name, log): (&String, &Log)| {
            let sealed = log
                .sealed
                .iter()
                .map(|(id, rows)| (*id, Wanted { partition: 1, rows: *rows, ..Wanted::default() }))
                .collect();
            let info = VchannelInfo { channel_name: name.clone(), ..Default::default() };
            (name.clone(), Channel { info, sealed, over: log.over.clone() })
        };
        let channels = self.logs.iter().map(channel).collect();
        Target {
            version: self.version,
            channels,
            partitions: self.partitions.clone(),
            indexes: Vec::new(),
            late_index: None,
            vector_fields: [101].as_slice().into(),
            load_began: 0,
            made: Instant::now(),
        }
    }

    /// Makes a plan, and executes the orders that `is_done` selects. Returns these orders as text.
    pub fn step(&mut self, mut is_done: impl FnMut(&Order) -> bool) -> Vec<String> {
        let mut target = self.target();
        (self.amend)(&mut target);
        self.look();
        let nodes = self.nodes.iter().map(|(id, node)| (*id, node.place)).collect::<LiteMap<_, _>>();
        let mut distribution = Distribution::default();
        self.nodes.iter().for_each(|(id, node)| distribution.replace(*id, node.distribution.clone()));
        let homes = nodes.iter().filter(|(_, place)| place.is_worker && !place.leaving);
        let homes = homes.map(|(id, _)| (*id, "g".to_owned())).collect();
        let replica_nodes = replica_nodes(&self.load, &self.recorded, &nodes, &homes, false);
        let owners = self.logs.keys().map(|name| (name.clone(), name.parse::<i64>().unwrap() + 1)).collect();
        let scene = PlanInput {
            target: &target,
            replica_nodes: &replica_nodes,
            nodes: &nodes,
            distribution: &distribution,
            owners: &owners,
            recorded: &self.recorded,
            totals: &LiteMap::new(),
            counted: &[],
            busy: &self.busy,
            failing: &BTreeSet::new(),
            awaited_version: 0,
            read_version: 0,
            is_overdue: false,
            pins: &self.pins,
            policy: self.policy,
            settings: &self.settings,
            balances: self.busy.is_empty(),
        };
        let made = plan(&scene);
        let mut done = Vec::new();
        for order in made.orders.iter().filter(|order| is_done(order)) {
            done.push(self.carry_out(order, &target));
        }
        let recorded = self.record(&target, &replica_nodes, &made);
        self.last = Plan { settled: made.settled && made.orders.is_empty() && !recorded, ..made };
        done
    }

    /// Returns whether anything has changed.
    fn record(&mut self, target: &Target, replica_nodes: &[ReplicaNodes], made: &Plan) -> bool {
        let before = self.recorded.clone();
        if made.ready && self.recorded.partitions != target.partitions {
            self.recorded.target_version = target.version;
            self.recorded.partitions.clone_from(&target.partitions);
        }
        let delegators = made.delegators.iter().cloned();
        let served = replica_nodes.iter().zip(delegators).map(|(nodes, delegators)| nodes.served(delegators));
        self.recorded.replicas = served.map(|served| store::ServingReplica::from(&served)).collect();
        self.recorded != before
    }

    pub fn is_settled(&self) -> bool {
        self.last.settled
    }

    pub fn settle(&mut self) {
        for _ in 0..200 {
            self.step(|_| true);
            if self.is_settled() {
                return;
            }
        }
        panic!("the plans do not settle: {:?}", self.last);
    }

    /// Advances the time of delegators.
    fn look(&mut self) {
        let holders: BTreeMap<i64, BTreeSet<i64>> =
            self.nodes.iter().map(|(id, node)| (*id, node.distribution.sealed.keys().copied().collect())).collect();
        for node in self.nodes.values_mut() {
            for (name, shard) in &mut node.distribution.shards {
                let reads = node.reads.get_mut(name).unwrap();
                reads.behind = reads.behind.saturating_sub(1);
                shard.catching_up = reads.behind > 0;
                let has = |id: &i64| {
                    shard
                        .routes
                        .get(id)
                        .and_then(|at| holders.get(at))
                        .is_some_and(|distribution| distribution.contains(id))
                };
                shard.serviceable = reads.synced && reads.sealed.keys().all(has);
            }
        }
    }

    fn carry_out(&mut self, order: &Order, target: &Target) -> String {
        assert!(order.nodes().all(|node| !self.nodes[&node].place.silent), "{order}");
        match order {
            Order::Watch { channel, node, .. } => {
                let (log, wanted) = (&self.logs[channel], &target.channels[channel]);
                let shard = Shard {
                    version: self.next_segment + self.turn as i64,
                    target: target.version,
                    growing: log.growing.keys().copied().collect(),
                    ..Shard::default()
                };
                let name: Arc<str> = channel.as_str().into();
                let at = self.nodes.get_mut(node).unwrap();
                let reads = Reads { behind: 2, over: wanted.over.clone(), ..Reads::default() };
                at.reads.insert(name.clone(), reads);
                at.distribution.shards.insert(name, shard);
                format!("watch {channel} on {node}")
            }
            Order::Unwatch { channel, node } => {
                let at = self.nodes.get_mut(node).unwrap();
                at.distribution.shards.remove(channel.as_str());
                at.reads.remove(channel.as_str());
                format!("unwatch {channel} on {node}")
            }
            Order::Sync { channel, node, .. } => {
                let wanted = &target.channels[channel];
                let at = self.nodes.get_mut(node).unwrap();
                let shard = at.distribution.shards.get_mut(channel.as_str()).expect("500: no such delegator");
                shard.target = target.version;
                let reads = at.reads.get_mut(channel.as_str()).unwrap();
                (reads.synced, reads.sealed, reads.over) = (true, wanted.rows(), wanted.over.clone());
                reads.partitions.clone_from(&target.partitions);
                reads.known = reads.sealed.keys().filter(|id| shard.routes.contains_key(id)).copied().collect();
                format!("sync {channel} on {node}")
            }
            Order::Load { segment, channel, worker, delegator, .. }
            | Order::Route { segment, channel, worker, delegator, .. } => {
                let loads = matches!(order, Order::Load { .. });
                self.loads += 1;
                let sealed = Sealed { channel: channel.as_str().into(), version: self.loads, parts: Parts::default() };
                let distribution = &mut self.nodes.get_mut(worker).unwrap().distribution.sealed;
                assert!(loads || distribution.contains_key(segment), "a route to a worker that has nothing");
                distribution.insert(*segment, sealed);
                let at = self.nodes.get_mut(delegator).unwrap();
                at.distribution.shards.get_mut(channel.as_str()).expect("500").routes.insert(*segment, *worker);
                format!("{} {segment} on {worker} by {delegator}", if loads { "load" } else { "route" })
            }
            Order::Unroute { segment, channel, delegator } => {
                let at = self.nodes.get_mut(delegator).unwrap();
                at.distribution.shards.get_mut(channel.as_str()).expect("500").routes.remove(segment);
                format!("unroute {segment} on {delegator}")
            }
            Order::Release { segment, channel, holder, delegator } => {
                let at = delegator.and_then(|at| self.nodes.get_mut(&at));
                if let Some(shard) = at.and_then(|at| at.distribution.shards.get_mut(channel.as_str())) {
                    shard.routes.retain(|id, at| id != segment || at != holder);
                }
                self.nodes.get_mut(holder).unwrap().distribution.sealed.remove(segment);
                format!("release {segment} on {holder}")
            }
            Order::ReleaseGrowing { segment, channel, delegator } => {
                let at = self.nodes.get_mut(delegator).unwrap();
                at.distribution.shards.get_mut(channel.as_str()).unwrap().growing.remove(segment);
                format!("forget {segment} on {delegator}")
            }
            upkeep => panic!("upkeep among the orders: {upkeep}"),
        }
    }

    /// Returns the rows that a search of a replica finds, or `None` if the search fails.
    pub fn count(&mut self, replica: usize) -> Option<i64> {
        self.look();
        if self.recorded.target_version == 0 {
            return None;
        }
        let delegators = self.recorded.replicas.get(replica)?.delegators.clone();
        let mut found = 0;
        for name in self.logs.keys() {
            let node = delegators.iter().find(|one| one.channel == *name)?.node;
            let node = self.nodes.get(&node)?;
            let (shard, reads) = (node.distribution.shards.get(name.as_str())?, node.reads.get(name.as_str())?);
            if !shard.serviceable {
                return None;
            }
            let has_all = self.recorded.partitions.iter().all(|id| reads.partitions.contains(id));
            assert!(has_all, "proxies are sent to a delegator that lacks a partition");
            for (id, rows) in reads.sealed.iter().filter(|(id, _)| reads.known.contains(id)) {
                let at = shard.routes.get(id)?;
                self.nodes.get(at)?.distribution.sealed.get(id)?;
                found += rows;
            }
            // A growing segment has as many rows as its id.
            found += shard.growing.iter().filter(|id| !reads.over.contains(id)).sum::<i64>();
        }
        Some(found)
    }
}

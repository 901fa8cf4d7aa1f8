//! A model of a collection with WALs, files and query nodes. The nodes enforce the Milvus rules that are easy to
//! violate. Searches include a loaded segment only after the next target that contains it. A target that lists a
//! growing segment as flushed removes its rows from searches at once. A delegator is serviceable when every segment of
//! its target is on a worker.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use litemap::LiteMap;
use roost_config::{QueryConfig, SegmentPolicy};
use roost_state_machine::pb::data::VchannelInfo;
use roost_state_machine::pb::store;

use super::super::action::{Action, ActionKey};
use super::super::node_data::{Distribution, LoadedParts, LoadedSegment, NodeDist, ShardView};
use super::super::plan::{LoadPlan, PlanInput, QueryNodeView, TransferPins, build_plan};
use super::super::replica_nodes::{ReplicaNodes, assign_nodes};
use super::super::target::{QueryTarget, TargetChannel, TargetSegment};

#[derive(Clone, Copy, Debug)]
pub enum SimEvent {
    Nothing,
    Insert,
    Flush,
    Compact,
    CreatePartition,
    Kill(usize),
    Drain(usize),
    /// Toggles whether the node responds.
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
    pub view: QueryNodeView,
    pub dist: NodeDist,
    /// The data that searches use, by vchannel.
    reads: BTreeMap<Arc<str>, ReadView>,
}

#[derive(Clone, Default)]
struct ReadView {
    synced: bool,
    partitions: Vec<i64>,
    sealed: BTreeMap<i64, i64>,
    /// The segments of `sealed` that had a worker when the target arrived.
    routed: BTreeSet<i64>,
    retired: BTreeSet<i64>,
    /// Rounds until the delegator has caught up with the WAL.
    lag: u32,
}

/// The segments of one vchannel, with their rows.
#[derive(Clone, Default)]
pub struct Wal {
    growing: BTreeMap<i64, i64>,
    pub sealed: BTreeMap<i64, i64>,
    pub retired: BTreeSet<i64>,
}

pub struct World {
    pub nodes: BTreeMap<i64, Node>,
    pub wals: BTreeMap<String, Wal>,
    pub rows: i64,
    pub policy: SegmentPolicy,
    pub settings: QueryConfig,
    pub pins: TransferPins,
    pub busy: BTreeMap<ActionKey, Option<i64>>,
    pub load: store::Load,
    recorded: store::Serving,
    partitions: Vec<i64>,
    version: i64,
    next_node: i64,
    next_segment: i64,
    loads: i64,
    event_count: usize,
    pub last_plan: LoadPlan,
    /// Adds indexes and statistics to each target.
    pub patch_target: fn(&mut QueryTarget),
}

impl World {
    pub fn new(replicas: usize, streamers: usize, workers: usize) -> Self {
        let wals = (0..streamers).map(|at| (at.to_string(), Wal::default())).collect();
        let mut world = World {
            nodes: BTreeMap::new(),
            wals,
            rows: 0,
            policy: SegmentPolicy::default(),
            settings: QueryConfig::default(),
            pins: TransferPins::default(),
            busy: BTreeMap::new(),
            load: store::Load::default(),
            recorded: store::Serving::default(),
            partitions: vec![1],
            version: 1,
            next_node: 1,
            next_segment: 100,
            loads: 0,
            event_count: 0,
            last_plan: LoadPlan::default(),
            patch_target: |_| {},
        };
        world.apply(SimEvent::Replicas(replicas as i64));
        for _ in 0..streamers {
            world.apply(SimEvent::AddStreamer);
        }
        for _ in 0..workers {
            world.apply(SimEvent::AddWorker);
        }
        world
    }

    pub fn workers(&self) -> Vec<i64> {
        self.nodes.iter().filter(|(_, node)| node.view.is_worker).map(|(id, _)| *id).collect()
    }

    fn add(&mut self, view: QueryNodeView) {
        self.nodes.insert(self.next_node, Node { view, ..Node::default() });
        self.next_node += 1;
    }

    fn segment(&mut self) -> i64 {
        self.next_segment += 1;
        self.next_segment - 1
    }

    pub fn apply(&mut self, event: SimEvent) {
        self.event_count += 1;
        let name = (self.event_count % self.wals.len()).to_string();
        let wal = self.wals[&name].clone();
        match event {
            SimEvent::Nothing => {}
            SimEvent::Insert => {
                let id = self.segment();
                self.rows += id;
                self.wals.get_mut(&name).unwrap().growing.insert(id, id);
                for node in self.nodes.values_mut() {
                    if let Some(shard) = node.dist.shards.get_mut(name.as_str()) {
                        shard.growing.insert(id);
                    }
                }
            }
            SimEvent::Flush => {
                let Some((old, rows)) = wal.growing.first_key_value() else { return };
                let new = self.segment();
                let wal = self.wals.get_mut(&name).unwrap();
                wal.growing.remove(old);
                wal.retired.insert(*old);
                wal.sealed.insert(new, *rows);
                self.version += 1;
            }
            SimEvent::Compact => {
                if wal.sealed.len() < 2 {
                    return;
                }
                let new = self.segment();
                let wal = self.wals.get_mut(&name).unwrap();
                let rows = wal.sealed.values().sum();
                wal.retired.extend(wal.sealed.keys());
                wal.sealed = BTreeMap::from([(new, rows)]);
                self.version += 1;
            }
            SimEvent::CreatePartition => {
                self.version += 1;
                self.partitions.push(self.version);
            }
            SimEvent::Kill(at) => {
                if let Some(id) = self.nodes.keys().nth(at).copied() {
                    self.nodes.remove(&id);
                }
            }
            SimEvent::Drain(at) => {
                if let Some(node) = self.nodes.values_mut().nth(at) {
                    node.view.leaving = true;
                }
            }
            SimEvent::Hang(at) => {
                if let Some(Node { view, .. }) = self.nodes.values_mut().nth(at) {
                    view.unresponsive = !view.unresponsive;
                    view.leaving = view.unresponsive;
                }
            }
            SimEvent::Replicas(count) => {
                self.load.replicas = (0..count).map(|id| store::Replica { id, resource_group: "g".into() }).collect();
            }
            SimEvent::AddWorker => self.add(QueryNodeView { is_worker: true, ..QueryNodeView::default() }),
            SimEvent::AddStreamer => self.add(QueryNodeView { is_streamer: true, ..QueryNodeView::default() }),
            SimEvent::NewLeader => self.version += 1,
        }
    }

    pub fn copy_data(&mut self, from: i64, to: i64) {
        let view = self.nodes[&to].view;
        let Node { dist, reads, .. } = &self.nodes[&from];
        self.nodes.insert(to, Node { view, dist: dist.clone(), reads: reads.clone() });
    }

    /// Adds the nodes that each replica needs, and ends the sessions of unresponsive nodes.
    pub fn heal(&mut self) {
        self.nodes.retain(|_, node| !node.view.unresponsive);
        for _ in 0..self.load.replicas.len() {
            self.apply(SimEvent::AddWorker);
            self.apply(SimEvent::AddStreamer);
        }
    }

    pub fn target(&self) -> QueryTarget {
        let channel = |(name, wal): (&String, &Wal)| {
            let sealed = wal
                .sealed
                .iter()
                .map(|(id, rows)| (*id, TargetSegment { partition: 1, rows: *rows, ..TargetSegment::default() }))
                .collect();
            let info = VchannelInfo { channel_name: name.clone(), ..Default::default() };
            (name.clone(), TargetChannel { info, sealed, retired: wal.retired.clone() })
        };
        let channels = self.wals.iter().map(channel).collect();
        QueryTarget {
            version: self.version,
            channels,
            partitions: self.partitions.clone(),
            indexes: Vec::new(),
            replacements: Default::default(),
            late_index: None,
            vector_fields: [101].as_slice().into(),
            load_started: 0,
            read_ms: 0,
            created_at: Instant::now(),
        }
    }

    /// Builds a plan and executes the actions that `is_done` selects. Returns those actions as text.
    pub fn step(&mut self, mut is_done: impl FnMut(&Action) -> bool) -> Vec<String> {
        let mut target = self.target();
        (self.patch_target)(&mut target);
        self.tick();
        let nodes = self.nodes.iter().map(|(id, node)| (*id, node.view)).collect::<LiteMap<_, _>>();
        let mut dist = Distribution::default();
        for (id, node) in &self.nodes {
            dist.replace(*id, node.dist.clone());
        }
        let node_groups = nodes.iter().filter(|(_, view)| view.is_worker && !view.leaving);
        let node_groups = node_groups.map(|(id, _)| (*id, "g".to_owned())).collect();
        let replica_nodes = assign_nodes(&self.load, &self.recorded, &nodes, &node_groups, false);
        let owners = self.wals.keys().map(|name| (name.clone(), name.parse::<i64>().unwrap() + 1)).collect();
        let input = PlanInput {
            target: &target,
            next_target: None,
            min_versions: &Default::default(),
            replica_nodes: &replica_nodes,
            nodes: &nodes,
            dist: &dist,
            owners: &owners,
            recorded: &self.recorded,
            totals: &LiteMap::new(),
            last_usage: &[],
            busy: &self.busy,
            failing: &BTreeSet::new(),
            awaited_version: 0,
            refresh_version: 0,
            is_overdue: false,
            pins: &self.pins,
            policy: self.policy,
            settings: &self.settings,
            may_balance: self.busy.is_empty(),
        };
        let plan = build_plan(&input);
        let mut done = Vec::new();
        for action in plan.actions.iter().filter(|action| is_done(action)) {
            done.push(self.execute(action, &target));
        }
        let recorded = self.record(&target, &replica_nodes, &plan);
        self.last_plan = LoadPlan { settled: plan.settled && plan.actions.is_empty() && !recorded, ..plan };
        done
    }

    /// Returns whether anything has changed.
    fn record(&mut self, target: &QueryTarget, replica_nodes: &[ReplicaNodes], plan: &LoadPlan) -> bool {
        let before = self.recorded.clone();
        if plan.ready && self.recorded.partitions != target.partitions {
            self.recorded.target_version = target.version;
            self.recorded.partitions.clone_from(&target.partitions);
        }
        let delegators = plan.delegators.iter().cloned();
        let served = replica_nodes.iter().zip(delegators).map(|(nodes, delegators)| nodes.to_served(delegators));
        self.recorded.replicas = served.map(|served| store::ServingReplica::from(&served)).collect();
        self.recorded != before
    }

    pub fn is_settled(&self) -> bool {
        self.last_plan.settled
    }

    pub fn settle(&mut self) {
        for _ in 0..200 {
            self.step(|_| true);
            if self.is_settled() {
                return;
            }
        }
        panic!("the plans do not settle: {:?}", self.last_plan);
    }

    /// Advances the time of delegators.
    fn tick(&mut self) {
        let holders: BTreeMap<i64, BTreeSet<i64>> =
            self.nodes.iter().map(|(id, node)| (*id, node.dist.sealed.keys().copied().collect())).collect();
        for node in self.nodes.values_mut() {
            for (name, shard) in &mut node.dist.shards {
                let reads = node.reads.get_mut(name).unwrap();
                reads.lag = reads.lag.saturating_sub(1);
                shard.catching_up = reads.lag > 0;
                let has = |id: &i64| {
                    shard.routes.get(id).and_then(|at| holders.get(at)).is_some_and(|dist| dist.contains(id))
                };
                shard.serviceable = reads.synced && reads.sealed.keys().all(has);
            }
        }
    }

    fn execute(&mut self, action: &Action, target: &QueryTarget) -> String {
        assert!(action.nodes().all(|node| !self.nodes[&node].view.unresponsive), "{action}");
        match action {
            Action::Watch { channel, node, .. } => {
                let wal = &self.wals[channel];
                let wanted = &target.channels[channel];
                let shard = ShardView {
                    version: self.next_segment + self.event_count as i64,
                    target: target.version,
                    growing: wal.growing.keys().copied().collect(),
                    ..ShardView::default()
                };
                let name: Arc<str> = channel.as_str().into();
                let at = self.nodes.get_mut(node).unwrap();
                let reads = ReadView { lag: 2, retired: wanted.retired.clone(), ..ReadView::default() };
                at.reads.insert(name.clone(), reads);
                at.dist.shards.insert(name, shard);
                format!("watch {channel} on {node}")
            }
            Action::Unwatch { channel, node } => {
                let at = self.nodes.get_mut(node).unwrap();
                at.dist.shards.remove(channel.as_str());
                at.reads.remove(channel.as_str());
                format!("unwatch {channel} on {node}")
            }
            Action::Sync { channel, node, .. } => {
                let wanted = &target.channels[channel];
                let at = self.nodes.get_mut(node).unwrap();
                let shard = at.dist.shards.get_mut(channel.as_str()).expect("500: no such delegator");
                shard.target = target.version;
                let reads = at.reads.get_mut(channel.as_str()).unwrap();
                reads.synced = true;
                reads.sealed = wanted.row_counts();
                reads.retired = wanted.retired.clone();
                reads.partitions.clone_from(&target.partitions);
                reads.routed = reads.sealed.keys().filter(|id| shard.routes.contains_key(id)).copied().collect();
                format!("sync {channel} on {node}")
            }
            Action::Load { segment, channel, worker, delegator, .. }
            | Action::Route { segment, channel, worker, delegator, .. } => {
                let loads = matches!(action, Action::Load { .. });
                self.loads += 1;
                let sealed = LoadedSegment {
                    channel: channel.as_str().into(),
                    version: self.loads,
                    parts: LoadedParts::default(),
                };
                let dist = &mut self.nodes.get_mut(worker).unwrap().dist.sealed;
                assert!(loads || dist.contains_key(segment), "a route to a worker that has nothing");
                dist.insert(*segment, sealed);
                let at = self.nodes.get_mut(delegator).unwrap();
                at.dist.shards.get_mut(channel.as_str()).expect("500").routes.insert(*segment, *worker);
                format!("{} {segment} on {worker} by {delegator}", if loads { "load" } else { "route" })
            }
            Action::Unroute { segment, channel, delegator } => {
                let at = self.nodes.get_mut(delegator).unwrap();
                at.dist.shards.get_mut(channel.as_str()).expect("500").routes.remove(segment);
                format!("unroute {segment} on {delegator}")
            }
            Action::Release { segment, channel, holder, delegator } => {
                let at = delegator.and_then(|at| self.nodes.get_mut(&at));
                if let Some(shard) = at.and_then(|at| at.dist.shards.get_mut(channel.as_str())) {
                    shard.routes.retain(|id, at| id != segment || at != holder);
                }
                self.nodes.get_mut(holder).unwrap().dist.sealed.remove(segment);
                format!("release {segment} on {holder}")
            }
            Action::ReleaseGrowing { segment, channel, delegator } => {
                let at = self.nodes.get_mut(delegator).unwrap();
                at.dist.shards.get_mut(channel.as_str()).unwrap().growing.remove(segment);
                format!("forget {segment} on {delegator}")
            }
            maintenance => panic!("upkeep among the orders: {maintenance}"),
        }
    }

    /// Returns the rows that a search of a replica finds, or `None` if the search fails.
    pub fn count(&mut self, replica: usize) -> Option<i64> {
        self.tick();
        if self.recorded.target_version == 0 {
            return None;
        }
        let delegators = self.recorded.replicas.get(replica)?.delegators.clone();
        let mut found = 0;
        for name in self.wals.keys() {
            let node = delegators.iter().find(|d| d.channel == *name)?.node;
            let node = self.nodes.get(&node)?;
            let shard = node.dist.shards.get(name.as_str())?;
            let reads = node.reads.get(name.as_str())?;
            if !shard.serviceable {
                return None;
            }
            let has_all = self.recorded.partitions.iter().all(|id| reads.partitions.contains(id));
            assert!(has_all, "proxies are sent to a delegator that lacks a partition");
            for (id, rows) in reads.sealed.iter().filter(|(id, _)| reads.routed.contains(id)) {
                let at = shard.routes.get(id)?;
                self.nodes.get(at)?.dist.sealed.get(id)?;
                found += rows;
            }
            // A growing segment has as many rows as its id.
            found += shard.growing.iter().filter(|id| !reads.retired.contains(id)).sum::<i64>();
        }
        Some(found)
    }
}

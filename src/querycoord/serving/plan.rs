//! Plans the next orders that bring query nodes to a collection's target, as a pure function of their data.
//!
//! A delegator first watches its vchannel, then segments are loaded through it. It gets the target only when it has a
//! route to each segment. With an earlier target its searches would silently miss segments (as in Milvus). Data outside
//! the target is released last, when no delegator of the replica uses it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::held::{self, Held, Shard};
use super::order::{Matter, Order};
use super::target::{Channel, Target};
use super::team::Team;
use crate::pb::store;

/// Maximum number of segments that one query node loads at the same time.
const SEGMENT_LOADS_PER_NODE: usize = 32;

/// Workers are balanced if their rows differ by less than one in this many.
const UNEVEN_PART: i64 = 10;

/// A live query node as the planner sees it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeView {
    /// Whether the node holds sealed segments.
    pub is_worker: bool,
    /// Whether the node runs in a streaming node and may be a delegator.
    pub is_streamer: bool,
    /// Whether the node gives all data away and gets no new data.
    pub leaving: bool,
    /// Whether the node lacks memory or disk for now.
    pub avoided: bool,
    /// The number of segments that the node is loading.
    pub loading: usize,
    /// The number of segments and vchannels on the node, of all collections.
    pub has: usize,
    /// Whether an order waits for the node's next report.
    pub awaited: bool,
}

/// The input of the planner.
pub struct Scene<'s> {
    pub target: &'s Target,
    pub teams: &'s [Team],
    pub nodes: &'s BTreeMap<i64, NodeView>,
    /// The data of the collection on each node.
    pub held: &'s BTreeMap<i64, Arc<Held>>,
    /// The streaming node that writes each vchannel's log.
    pub owners: &'s BTreeMap<String, i64>,
    /// The committed serving state, which proxies receive.
    pub recorded: &'s store::Serving,
    /// Whether an order for this subject is in flight or waits for its next attempt.
    pub busy: &'s dyn Fn(&Matter) -> bool,
    /// Whether completely served data may be moved for balance.
    pub balances: bool,
}

/// The next orders, and the progress.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Plan {
    pub orders: Vec<Order>,
    /// Whether every vchannel is searched according to the target.
    pub ready: bool,
    /// Whether every replica has the complete target and no other data.
    pub settled: bool,
    /// For each team the delegator of each vchannel, and whether it is serviceable.
    pub delegators: Vec<Vec<(String, i64, bool)>>,
    /// The progress of partitions that were not searchable before, in percent and in finished steps.
    pub percent: u32,
    pub done: usize,
}

/// The delegator that searches the target in one replica.
struct Reader {
    leader: i64,
    /// Whether all delegators of this vchannel in the replica search the target.
    alone: bool,
}

struct Planner<'s> {
    scene: &'s Scene<'s>,
    plan: Plan,
    /// By replica and vchannel.
    readers: BTreeMap<(i64, &'s str), Reader>,
    /// The rows of this collection, and the segments in flight, by worker.
    rows: BTreeMap<i64, i64>,
    loading: BTreeMap<i64, usize>,
    /// Segments that a delegator is about to use on a worker.
    coming: BTreeSet<(i64, i64)>,
    /// The finished and the required steps for data that was not searchable before.
    done: usize,
    wanted: usize,
}

pub fn plan(scene: &Scene<'_>) -> Plan {
    let mut planner = Planner::new(scene);
    for team in scene.teams {
        let shards = scene.target.channels.iter();
        let delegators = shards.filter_map(|(name, channel)| planner.shard(team, name, channel)).collect();
        planner.plan.delegators.push(delegators);
    }
    planner.release_unused();
    planner.finish()
}

impl<'s> Planner<'s> {
    fn new(scene: &'s Scene<'s>) -> Self {
        let rows_of = |held: &Arc<Held>| {
            let rows = |(id, sealed): (&i64, &held::Sealed)| {
                Some(scene.target.channels.get(&*sealed.channel)?.sealed.get(id)?.rows)
            };
            held.sealed.iter().filter_map(rows).sum()
        };
        let rows = scene.held.iter().map(|(node, held)| (*node, rows_of(held))).collect();
        let loading = scene.nodes.iter().map(|(node, place)| (*node, place.loading)).collect();
        let (readers, coming) = (BTreeMap::new(), BTreeSet::new());
        Planner { scene, plan: Plan::default(), readers, rows, loading, coming, done: 0, wanted: 0 }
    }

    fn order(&mut self, order: Order) {
        if !(self.scene.busy)(&order.matter()) {
            self.plan.orders.push(order);
        }
    }

    fn place(&self, node: i64) -> NodeView {
        self.scene.nodes.get(&node).copied().unwrap_or_default()
    }

    /// Returns the nodes that may get new data.
    fn open<'l>(&'l self, list: &'l [i64]) -> impl Iterator<Item = i64> + 'l {
        let is_open = |place: &NodeView| !place.leaving && !place.avoided;
        list.iter().copied().filter(move |node| self.scene.nodes.get(node).is_some_and(is_open))
    }

    /// Plans one vchannel of one replica. Returns its delegator, if there is one.
    fn shard(&mut self, team: &Team, name: &'s str, channel: &'s Channel) -> Option<(String, i64, bool)> {
        let scene = self.scene;
        let of = |node: &i64| Some((*node, scene.held.get(node)?.shards.get(name)?));
        let mut shards: Vec<(i64, &Shard)> = team.streamers.iter().filter_map(of).collect();
        // Serviceable delegators come first, then the newest ones.
        shards.sort_by_key(|(node, shard)| Reverse((shard.serviceable, !self.place(*node).leaving, shard.version)));
        self.watch(team, name, &shards);
        (self.wanted, self.done) = (self.wanted + 1, self.done + usize::from(!shards.is_empty()));
        let mut reading = Vec::new();
        for (at, (node, shard)) in shards.iter().enumerate() {
            // The first delegator makes workers load missing segments. The others get routes to these workers.
            let complete = self.fill(team, name, channel, *node, shard, at == 0);
            if shard.serviceable && shard.target == scene.target.version {
                reading.push(*node);
                for segment in shard.growing.intersection(&channel.over) {
                    self.order(Order::ReleaseGrowing { segment: *segment, channel: name.to_owned(), delegator: *node });
                }
            } else if complete && !shard.catching_up {
                self.order(Order::Sync { channel: name.to_owned(), node: *node, replica: team.replica });
            }
        }
        if let Some(leader) = reading.first() {
            let alone = reading.len() == shards.len();
            self.readers.insert((team.replica, name), Reader { leader: *leader, alone });
        }
        shards.first().map(|(node, shard)| (name.to_owned(), *node, shard.serviceable))
    }

    /// Finds a delegator for a vchannel that has none or only leaving ones, preferably where its log is written.
    fn watch(&mut self, team: &Team, name: &str, shards: &[(i64, &Shard)]) {
        let stays = shards.iter().any(|(node, _)| !self.place(*node).leaving);
        let coming = |node: &i64| (self.scene.busy)(&Matter::Shard(name.to_owned(), *node));
        if stays || team.streamers.iter().any(coming) {
            return;
        }
        let owner = self.scene.owners.get(name);
        let planned = |node: i64| {
            let here = |order: &&Order| matches!(order, Order::Watch { node: one, .. } if *one == node);
            self.plan.orders.iter().filter(here).count()
        };
        let cost = |node: &i64| (Some(node) != owner, self.place(*node).has + planned(*node), *node);
        let home = self.open(&team.streamers).min_by_key(cost);
        if let Some(node) = home {
            self.order(Order::Watch { channel: name.to_owned(), node, replica: team.replica });
        }
    }

    /// Gives a delegator a route to each segment. Returns whether all routes exist.
    fn fill(&mut self, team: &Team, name: &str, channel: &Channel, node: i64, shard: &Shard, loads: bool) -> bool {
        let mut complete = true;
        let others = self.open(&team.workers).next().is_some();
        for (segment, sealed) in &channel.sealed {
            let route = shard.routes.get(segment).copied().filter(|worker| self.has(*worker, *segment));
            if loads && self.scene.recorded.partitions.binary_search(&sealed.partition).is_err() {
                (self.wanted, self.done) = (self.wanted + 1, self.done + usize::from(route.is_some()));
            }
            complete &= route.is_some();
            let stays = |node: i64| team.workers.contains(&node) && !(self.place(node).leaving && others);
            if (self.scene.busy)(&Matter::Segment(*segment, node)) {
                continue;
            }
            if let Some(worker) = route.filter(|node| stays(*node)) {
                if loads && self.lacks_index(channel, *segment, worker) && self.has_room(worker) {
                    let (segment, channel, delegator, replica) = (*segment, name.to_owned(), node, team.replica);
                    self.order(Order::Index { segment, channel, worker, delegator, replica });
                }
                continue;
            }
            let holds = |worker: &i64| {
                Some(*worker) != route
                    && self.scene.held.get(worker).is_some_and(|held| held.sealed.contains_key(segment))
            };
            let holder = self.open(&team.workers).find(holds);
            let (segment, channel, delegator, replica) = (*segment, name.to_owned(), node, team.replica);
            if let Some(worker) = holder {
                if !self.has_room(worker) {
                    continue;
                }
                self.coming.insert((segment, worker));
                self.order(Order::Route { segment, channel, worker, delegator, replica });
            } else if loads && let Some(worker) = self.worker(team) {
                *self.rows.entry(worker).or_default() += sealed.rows;
                *self.loading.entry(worker).or_default() += 1;
                // Rows that were searchable before are missing now.
                let urgent = self.scene.recorded.target_version == 0 || shard.target == self.scene.target.version;
                self.order(Order::Load { segment, channel, worker, delegator, replica, urgent });
            }
        }
        complete
    }

    /// Whether a worker has a segment. An avoided worker may not have reported its data yet.
    fn has(&self, worker: i64, segment: i64) -> bool {
        let (place, held) = (self.place(worker), self.scene.held.get(&worker));
        place.is_worker && held.map_or(place.avoided, |held| held.sealed.contains_key(&segment))
    }

    /// Reserves one of the worker's loading slots. Returns false if all are in use.
    fn has_room(&mut self, worker: i64) -> bool {
        let loading = self.loading.entry(worker).or_default();
        let is_free = *loading < SEGMENT_LOADS_PER_NODE;
        *loading += usize::from(is_free);
        is_free
    }

    /// Whether an index was built after this worker loaded the segment.
    fn lacks_index(&self, channel: &Channel, segment: i64, worker: i64) -> bool {
        let Some(built) = channel.indexes.get(&segment) else { return false };
        let held = self.scene.held.get(&worker).and_then(|held| held.sealed.get(&segment));
        held.is_some_and(|held| built.iter().any(|(index, build)| held.indexes.get(index) != Some(build)))
    }

    /// Returns the worker with the fewest rows of the collection, then with the fewest segments in total.
    fn worker(&self, team: &Team) -> Option<i64> {
        let loading = |node: &i64| self.loading.get(node).copied().unwrap_or_default();
        let rows = |node: &i64| self.rows.get(node).copied().unwrap_or_default();
        let free = self.open(&team.workers).filter(|node| loading(node) < SEGMENT_LOADS_PER_NODE);
        free.min_by_key(|node| (rows(node), self.place(*node).has, *node))
    }

    fn release_unused(&mut self) {
        let scene = self.scene;
        for (node, held) in scene.held {
            for name in held.shards.keys() {
                if self.is_spare_delegator(*node, name) {
                    self.order(Order::Unwatch { channel: name.to_string(), node: *node });
                }
            }
            for (segment, sealed) in &held.sealed {
                if let Some(delegator) = self.is_spare(*node, *segment, &sealed.channel) {
                    let (segment, channel, holder) = (*segment, sealed.channel.to_string(), *node);
                    self.order(Order::Release { segment, channel, holder, delegator });
                }
            }
        }
    }

    /// Whether proxies have another delegator that searches the target. A planned replacement stays.
    fn is_spare_delegator(&self, node: i64, name: &str) -> bool {
        if !self.scene.target.channels.contains_key(name) {
            return true;
        }
        let merit = |node: i64| (!self.place(node).leaving, self.scene.owners.get(name) == Some(&node));
        let team = self.scene.teams.iter().find(|team| team.streamers.contains(&node));
        let shard = self.scene.held.get(&node).and_then(|held| held.shards.get(name));
        let reads = shard.is_some_and(|shard| shard.serviceable && shard.target == self.scene.target.version);
        let comes = |leader: i64| team.is_some() && !reads && merit(node) > merit(leader);
        let is_known = |replica: i64| {
            let leader = self.readers.get(&(replica, name)).map(|reader| reader.leader);
            let recorded = self.scene.recorded.replicas.iter().find(|recorded| recorded.id == replica);
            let mut delegators = recorded.iter().flat_map(|recorded| &recorded.delegators);
            leader.is_some_and(|leader| {
                leader != node
                    && !comes(leader)
                    && delegators.any(|one| one.channel == name && one.node == leader && one.serviceable)
            })
        };
        match team {
            Some(team) => is_known(team.replica),
            None => self.scene.teams.iter().any(|team| is_known(team.replica)),
        }
    }

    /// Returns `None` if this node's copy of a segment is in use, else the delegator, if any, that must release it.
    fn is_spare(&self, node: i64, segment: i64, name: &str) -> Option<Option<i64>> {
        let scene = self.scene;
        let Some(channel) = scene.target.channels.get(name) else { return Some(None) };
        let shards = || scene.held.iter().filter_map(|(at, held)| Some((*at, held.shards.get(name)?)));
        let read_by = || shards().find(|(_, shard)| shard.routes.get(&segment) == Some(&node)).map(|(at, _)| at);
        let wanted = channel.sealed.contains_key(&segment);
        let Some(team) = scene.teams.iter().find(|team| team.workers.contains(&node)) else {
            return read_by().is_none().then_some(None);
        };
        let reader = self.readers.get(&(team.replica, name))?;
        if !wanted {
            return reader.alone.then_some(Some(reader.leader));
        }
        let leader = scene.held.get(&reader.leader)?.shards.get(name)?;
        let elsewhere = leader.routes.get(&segment).filter(|at| **at != node)?;
        let is_there = scene.held.get(elsewhere).is_some_and(|held| held.sealed.contains_key(&segment));
        // A new delegator may be about to use this copy.
        let is_awaited = self.coming.contains(&(segment, node))
            || shards().any(|(at, _)| (scene.busy)(&Matter::Segment(segment, at)));
        (is_there && !is_awaited && read_by().is_none()).then_some(Some(reader.leader))
    }

    /// Makes one improvement at a time. Delegators move to their logs, segments to workers with fewer rows.
    fn balance(&mut self) {
        let scene = self.scene;
        for team in scene.teams {
            for name in scene.target.channels.keys() {
                let leader = self.readers.get(&(team.replica, name.as_str())).map(|reader| reader.leader);
                if let Some(owner) = scene.owners.get(name)
                    && leader.is_some_and(|leader| leader != *owner)
                    && self.open(&team.streamers).any(|node| node == *owner)
                    && !scene.held.get(owner).is_some_and(|held| held.shards.contains_key(name.as_str()))
                {
                    self.order(Order::Watch { channel: name.clone(), node: *owner, replica: team.replica });
                }
            }
            if self.plan.orders.is_empty()
                && let Some(order) = self.better_worker(team)
            {
                self.order(order);
            }
        }
    }

    /// Moves a segment from the worker with the most rows to the one with the fewest, if that reduces the difference.
    fn better_worker(&self, team: &Team) -> Option<Order> {
        let scene = self.scene;
        let idle = |node: &i64| !self.place(*node).awaited && self.place(*node).loading == 0;
        let rows = |node: &i64| self.rows.get(node).copied().unwrap_or_default();
        let weight = |node: &i64| (rows(node), self.place(*node).has);
        let from = self.open(&team.workers).max_by_key(weight)?;
        let to = self.open(&team.workers).min_by_key(weight)?;
        let surplus = rows(&from) - rows(&to);
        let is_fuller = self.place(from).has > self.place(to).has + 1;
        if from == to || !idle(&from) || !idle(&to) || surplus * UNEVEN_PART <= rows(&from) {
            return None;
        }
        let mut best: Option<(i64, Order)> = None;
        for (name, channel) in &scene.target.channels {
            let delegator = self.readers.get(&(team.replica, name.as_str()))?.leader;
            let routes = &scene.held.get(&delegator)?.shards.get(name.as_str())?.routes;
            for (segment, sealed) in &channel.sealed {
                let helps = sealed.rows < surplus || (sealed.rows == surplus && is_fuller);
                let distance = (surplus - 2 * sealed.rows).abs();
                if routes.get(segment) == Some(&from)
                    && helps
                    && best.as_ref().is_none_or(|(least, _)| distance < *least)
                {
                    let (segment, channel, worker, replica) = (*segment, name.clone(), to, team.replica);
                    best =
                        Some((distance, Order::Load { segment, channel, worker, delegator, replica, urgent: false }));
                }
            }
        }
        best.map(|(_, order)| order)
    }

    fn finish(mut self) -> Plan {
        let scene = self.scene;
        let able = scene.teams.iter().filter(|team| !team.streamers.is_empty()).count();
        let read = |name: &String| {
            scene.teams.iter().filter(|team| self.readers.contains_key(&(team.replica, name.as_str()))).count()
        };
        // A first load, also of new partitions, needs every replica: proxies use any. Later, one replica is enough.
        let grows = scene.target.partitions.iter().any(|id| scene.recorded.partitions.binary_search(id).is_err());
        let enough = if scene.recorded.target_version == 0 || grows { able.max(1) } else { 1 };
        let fewest = scene.target.channels.keys().map(read).min().unwrap_or(0);
        if scene.balances && fewest == scene.teams.len() && self.plan.orders.is_empty() {
            self.balance();
        }
        self.plan.ready = fewest >= enough;
        let alone = self.readers.values().all(|reader| reader.alone);
        self.plan.settled = fewest == scene.teams.len() && alone && self.plan.orders.is_empty();
        let percent = self.done.saturating_mul(100) / self.wanted.max(1);
        self.plan.done = self.done;
        self.plan.percent = u32::try_from(percent).unwrap_or(99).min(99);
        self.plan
    }
}

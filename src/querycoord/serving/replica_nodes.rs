//! Assigns query nodes to replicas. A node serves at most one replica of a collection, and holds segments only of
//! replicas in its own resource group.

use litemap::LiteMap;
use roost_core::pb::store;
use roost_core::state::{DEFAULT_GROUP, ServedReplica};

use super::plan::NodeView;
use super::seek::seeker;

/// The nodes of a replica, including leaving ones. Each list is in ascending order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicaNodes {
    pub replica: i64,
    /// Nodes that hold sealed segments of the replica.
    pub workers: Vec<i64>,
    /// Nodes that may be delegators of the replica.
    pub streamers: Vec<i64>,
    /// Whether the nodes are divided among several replicas, so that both lists must be committed.
    pub shares: bool,
}

type Nodes = LiteMap<i64, NodeView>;

/// Assigns the nodes to replicas. A node stays with its replica, unless another replica would have two nodes fewer.
/// `homes` contains the resource group of each node. With `is_strict`, replicas use only the streaming nodes of their
/// own groups, and those without a label are in the default group.
pub fn replica_nodes(
    load: &store::Load,
    recorded: &store::Serving,
    nodes: &Nodes,
    homes: &LiteMap<i64, String>,
    is_strict: bool,
) -> Vec<ReplicaNodes> {
    let of = |kind: fn(&NodeView) -> bool| {
        let mut ids = Vec::with_capacity(nodes.len());
        ids.extend(nodes.iter().filter(|(_, place)| kind(place)).map(|(id, _)| *id));
        ids
    };
    let (workers, streamers) = (of(|place| place.is_worker), of(|place| place.is_streamer));
    let group = |at: usize| load.replicas.get(at).map(|replica| replica.resource_group.as_str());
    // A leaving node is in no group, and serves until it is gone.
    let leaves = |id: i64| nodes.get(&id).is_some_and(|place| place.leaving);
    let fits =
        |id: i64, home: Option<&String>, at: usize| home.map_or_else(|| leaves(id), |home| group(at) == Some(home));
    let holds = |id: i64, at: usize| fits(id, homes.get(&id), at);
    let isolated: Vec<bool> =
        load.replicas.iter().map(|one| is_isolated(load, &one.resource_group, nodes, homes)).collect();
    // Streaming nodes need no group. A node with a group serves others only if these have no other node.
    let own = |id: i64, at: usize| match homes.get(&id) {
        Some(home) => group(at) == Some(home),
        None if is_strict => group(at) == Some(DEFAULT_GROUP),
        None => isolated.get(at) != Some(&true),
    };
    let alone: Vec<bool> = (0..load.replicas.len()).map(|at| !streamers.iter().any(|id| own(*id, at))).collect();
    let answers = |id: i64, at: usize| own(id, at) || (!is_strict && alone.get(at) == Some(&true));
    if let [replica] = load.replicas.as_slice() {
        let mut home = seeker(homes.iter().map(|(id, home)| (*id, home)));
        let workers = workers.into_iter().filter(|id| fits(*id, home(*id), 0)).collect();
        let streamers = streamers.into_iter().filter(|id| answers(*id, 0)).collect();
        return vec![ReplicaNodes { replica: replica.id, workers, streamers, shares: false }];
    }
    let known = |id: i64| recorded.replicas.iter().find(|replica| replica.id == id);
    let before = |list: fn(&store::ServingReplica) -> &Vec<i64>| {
        load.replicas.iter().map(|replica| known(replica.id).map(list).cloned().unwrap_or_default()).collect()
    };
    let workers = shared(&workers, before(|replica| &replica.nodes), &holds, nodes);
    let mut streamers = shared(&streamers, before(|replica| &replica.streaming_nodes), &answers, nodes);
    pair_up(&workers, &mut streamers, &answers, nodes);
    let lists = workers.into_iter().zip(streamers);
    let of_replica = |(replica, (workers, streamers)): (&store::Replica, (Vec<i64>, Vec<i64>))| ReplicaNodes {
        replica: replica.id,
        workers,
        streamers,
        shares: true,
    };
    load.replicas.iter().zip(lists).map(of_replica).collect()
}

/// Whether a group has a streaming node of its own for each of its replicas. Then it uses no other.
fn is_isolated(load: &store::Load, group: &str, nodes: &Nodes, homes: &LiteMap<i64, String>) -> bool {
    let is_own = |(id, view): &(&i64, &NodeView)| {
        view.is_streamer && !view.leaving && homes.get(*id).is_some_and(|home| home == group)
    };
    let replicas = load.replicas.iter().filter(|replica| replica.resource_group == group);
    group != DEFAULT_GROUP && nodes.iter().filter(is_own).count() >= replicas.count()
}

/// Moves streaming nodes from replicas without workers to those that have only workers. Neither could answer otherwise.
fn pair_up(workers: &[Vec<i64>], streamers: &mut [Vec<i64>], fits: &dyn Fn(i64, usize) -> bool, nodes: &Nodes) {
    let stays = |id: &i64| nodes.get(id).is_some_and(|place| !place.leaving);
    let (able, idle): (Vec<usize>, Vec<usize>) = (0..workers.len()).partition(|at| workers[*at].iter().any(stays));
    for to in able {
        if streamers[to].iter().any(stays) {
            continue;
        }
        let spare = |from: &usize| Some((*from, streamers[*from].iter().position(|id| stays(id) && fits(*id, to))?));
        let Some((from, at)) = idle.iter().find_map(spare) else { continue };
        let moved = streamers[from].remove(at);
        streamers[to].push(moved);
        streamers[to].sort_unstable();
    }
}

/// Returns one list of suitable nodes for each list in `before`.
fn shared(all: &[i64], before: Vec<Vec<i64>>, fits: &dyn Fn(i64, usize) -> bool, nodes: &Nodes) -> Vec<Vec<i64>> {
    let stays = |id: &i64| nodes.get(id).is_some_and(|place| !place.leaving);
    let mut lists: Vec<Vec<i64>> = Vec::with_capacity(before.len());
    let mut free = all.to_vec();
    for (at, old) in before.into_iter().enumerate() {
        let kept: Vec<i64> = old.into_iter().filter(|id| free.contains(id) && fits(*id, at)).collect();
        free.retain(|id| !kept.contains(id));
        lists.push(kept);
    }
    // Leaving nodes do not count.
    let size = |list: &Vec<i64>| list.iter().filter(|id| stays(id)).count();
    for id in free.into_iter().filter(stays) {
        let open = lists.iter_mut().enumerate().filter(|(at, _)| fits(id, *at));
        if let Some((_, list)) = open.min_by_key(|(_, list)| size(list)) {
            list.push(id);
        }
    }
    let uneven = |lists: &[Vec<i64>]| {
        lists.iter().enumerate().find_map(|(from, many)| {
            let may = |to: usize| many.iter().rev().find(|id| stays(id) && fits(**id, to)).copied();
            let small = lists.iter().enumerate().filter(|(_, few)| size(many) >= size(few) + 2);
            small.filter_map(|(to, few)| Some((size(few), to, may(to)?))).min().map(|(_, to, id)| (from, to, id))
        })
    };
    for _ in 0..all.len() {
        let Some((from, to, moved)) = uneven(&lists) else { break };
        if let Some(list) = lists.get_mut(from) {
            list.retain(|id| *id != moved);
        }
        if let Some(list) = lists.get_mut(to) {
            list.push(moved);
        }
    }
    lists.iter_mut().for_each(|list| list.sort_unstable());
    lists
}

impl ReplicaNodes {
    /// Whether it has nodes of both kinds.
    pub fn can_serve(&self) -> bool {
        !self.workers.is_empty() && !self.streamers.is_empty()
    }

    /// Converts the replica to its committed form.
    pub fn served(&self, delegators: Vec<(String, i64, bool)>) -> ServedReplica {
        let remembered = |list: &Vec<i64>| if self.shares { list.clone() } else { Vec::new() };
        ServedReplica {
            id: self.replica,
            nodes: remembered(&self.workers),
            streaming_nodes: remembered(&self.streamers),
            delegators,
        }
    }
}

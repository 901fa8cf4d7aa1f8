//! Assigns query nodes to replicas. A node serves at most one replica of a collection, and holds segments only of
//! replicas in its own resource group.

use litemap::LiteMap;
use roost_state_machine::pb::store;
use roost_state_machine::state::{DEFAULT_GROUP, ServedReplica};

use super::plan::QueryNodeView;
use super::seek::seeker;

/// The nodes of a replica, including leaving ones. Each list is in ascending order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicaNodes {
    pub replica: i64,
    /// Nodes that hold sealed segments of the replica.
    pub workers: Vec<i64>,
    /// Streaming nodes, which may run the replica's delegators.
    pub streamers: Vec<i64>,
    /// Whether the nodes are divided among several replicas, so that both lists must be committed.
    pub is_split: bool,
}

type Nodes = LiteMap<i64, QueryNodeView>;

/// Assigns nodes to replicas. A node stays with its replica unless another replica has at least two fewer nodes.
/// `node_groups` maps each node to its resource group. With `is_strict`, a replica uses only the streaming nodes of its
/// own group, and unlabeled nodes belong to the default group.
pub fn assign_nodes(
    load: &store::Load,
    recorded: &store::Serving,
    nodes: &Nodes,
    node_groups: &LiteMap<i64, String>,
    is_strict: bool,
) -> Vec<ReplicaNodes> {
    let select = |kind: fn(&QueryNodeView) -> bool| {
        let mut ids = Vec::with_capacity(nodes.len());
        ids.extend(nodes.iter().filter(|(_, view)| kind(view)).map(|(id, _)| *id));
        ids
    };
    let workers = select(|view| view.is_worker);
    let streamers = select(|view| view.is_streamer);
    let group = |pos: usize| load.replicas.get(pos).map(|replica| replica.resource_group.as_str());
    // A leaving node is in no group, and serves until it is gone.
    let is_leaving = |id: i64| nodes.get(&id).is_some_and(|view| view.leaving);
    let fits = |id: i64, label: Option<&String>, pos: usize| {
        label.map_or_else(|| is_leaving(id), |label| group(pos) == Some(label))
    };
    let can_hold = |id: i64, pos: usize| fits(id, node_groups.get(&id), pos);
    let isolated: Vec<bool> =
        load.replicas.iter().map(|r| is_isolated(load, &r.resource_group, nodes, node_groups)).collect();
    // Streaming nodes may be unlabeled. A labeled node serves another group's replica only as a fallback.
    let is_preferred = |id: i64, pos: usize| match node_groups.get(&id) {
        Some(label) => group(pos) == Some(label),
        None if is_strict => group(pos) == Some(DEFAULT_GROUP),
        None => isolated.get(pos) != Some(&true),
    };
    let needs_fallback: Vec<bool> =
        (0..load.replicas.len()).map(|pos| !streamers.iter().any(|id| is_preferred(*id, pos))).collect();
    let can_delegate =
        |id: i64, pos: usize| is_preferred(id, pos) || (!is_strict && needs_fallback.get(pos) == Some(&true));
    if let [replica] = load.replicas.as_slice() {
        let mut label = seeker(node_groups.iter().map(|(id, label)| (*id, label)));
        let workers = workers.into_iter().filter(|id| fits(*id, label(*id), 0)).collect();
        let streamers = streamers.into_iter().filter(|id| can_delegate(*id, 0)).collect();
        return vec![ReplicaNodes { replica: replica.id, workers, streamers, is_split: false }];
    }
    let find_recorded = |id: i64| recorded.replicas.iter().find(|replica| replica.id == id);
    let previous = |list: fn(&store::ServingReplica) -> &Vec<i64>| {
        load.replicas.iter().map(|replica| find_recorded(replica.id).map(list).cloned().unwrap_or_default()).collect()
    };
    let workers = distribute(&workers, previous(|replica| &replica.nodes), &can_hold, nodes);
    let mut streamers = distribute(&streamers, previous(|replica| &replica.streaming_nodes), &can_delegate, nodes);
    move_idle_streamers(&workers, &mut streamers, &can_delegate, nodes);
    let lists = workers.into_iter().zip(streamers);
    let to_nodes = |(replica, (workers, streamers)): (&store::Replica, (Vec<i64>, Vec<i64>))| ReplicaNodes {
        replica: replica.id,
        workers,
        streamers,
        is_split: true,
    };
    load.replicas.iter().zip(lists).map(to_nodes).collect()
}

/// Whether a group has its own streaming node for each of its replicas, in which case it uses no outside nodes.
fn is_isolated(load: &store::Load, group: &str, nodes: &Nodes, node_groups: &LiteMap<i64, String>) -> bool {
    let is_member = |(id, view): &(&i64, &QueryNodeView)| {
        view.is_streamer && !view.leaving && node_groups.get(*id).is_some_and(|label| label == group)
    };
    let replicas = load.replicas.iter().filter(|replica| replica.resource_group == group);
    group != DEFAULT_GROUP && nodes.iter().filter(is_member).count() >= replicas.count()
}

/// Moves streaming nodes from replicas without workers to replicas with only workers. Otherwise neither could serve.
fn move_idle_streamers(
    workers: &[Vec<i64>],
    streamers: &mut [Vec<i64>],
    fits: &dyn Fn(i64, usize) -> bool,
    nodes: &Nodes,
) {
    let is_active = |id: &i64| nodes.get(id).is_some_and(|view| !view.leaving);
    let (with_workers, idle): (Vec<usize>, Vec<usize>) =
        (0..workers.len()).partition(|pos| workers[*pos].iter().any(is_active));
    for to in with_workers {
        if streamers[to].iter().any(is_active) {
            continue;
        }
        let spare =
            |from: &usize| Some((*from, streamers[*from].iter().position(|id| is_active(id) && fits(*id, to))?));
        let Some((from, pos)) = idle.iter().find_map(spare) else { continue };
        let moved = streamers[from].remove(pos);
        streamers[to].push(moved);
        streamers[to].sort_unstable();
    }
}

/// Distributes `all` evenly among the replicas, keeping the `previous` assignment where possible.
fn distribute(all: &[i64], previous: Vec<Vec<i64>>, fits: &dyn Fn(i64, usize) -> bool, nodes: &Nodes) -> Vec<Vec<i64>> {
    let is_active = |id: &i64| nodes.get(id).is_some_and(|view| !view.leaving);
    let mut lists: Vec<Vec<i64>> = Vec::with_capacity(previous.len());
    let mut free = all.to_vec();
    for (pos, old) in previous.into_iter().enumerate() {
        let retained: Vec<i64> = old.into_iter().filter(|id| free.contains(id) && fits(*id, pos)).collect();
        free.retain(|id| !retained.contains(id));
        lists.push(retained);
    }
    // Leaving nodes do not count.
    let size = |list: &Vec<i64>| list.iter().filter(|id| is_active(id)).count();
    for id in free.into_iter().filter(is_active) {
        let candidates = lists.iter_mut().enumerate().filter(|(pos, _)| fits(id, *pos));
        if let Some((_, list)) = candidates.min_by_key(|(_, list)| size(list)) {
            list.push(id);
        }
    }
    let find_move = |lists: &[Vec<i64>]| {
        lists.iter().enumerate().find_map(|(from, source)| {
            let movable = |to: usize| source.iter().rev().find(|id| is_active(id) && fits(**id, to)).copied();
            let smaller = lists.iter().enumerate().filter(|(_, dest)| size(source) >= size(dest) + 2);
            smaller
                .filter_map(|(to, dest)| Some((size(dest), to, movable(to)?)))
                .min()
                .map(|(_, to, id)| (from, to, id))
        })
    };
    for _ in 0..all.len() {
        let Some((from, to, moved)) = find_move(&lists) else { break };
        if let Some(list) = lists.get_mut(from) {
            list.retain(|id| *id != moved);
        }
        if let Some(list) = lists.get_mut(to) {
            list.push(moved);
        }
    }
    for list in &mut lists {
        list.sort_unstable();
    }
    lists
}

impl ReplicaNodes {
    pub fn can_serve(&self) -> bool {
        !self.workers.is_empty() && !self.streamers.is_empty()
    }

    /// Converts the replica to its committed form.
    pub fn to_served(&self, delegators: Vec<(String, i64, bool)>) -> ServedReplica {
        let if_split = |list: &Vec<i64>| if self.is_split { list.clone() } else { Vec::new() };
        ServedReplica {
            id: self.replica,
            nodes: if_split(&self.workers),
            streaming_nodes: if_split(&self.streamers),
            delegators,
        }
    }
}

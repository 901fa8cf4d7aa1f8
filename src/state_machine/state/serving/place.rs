//! Assigns query nodes to resource groups: a pure function of the previous groups and the live nodes. Nodes stay in
//! their group as long as every group has the requested number.

use std::collections::{BTreeMap, BTreeSet};

use super::group::{DEFAULT_GROUP, unbounded};
use crate::pb::store::{ResourceGroup, Worker, WorkerRole};

/// The session labels of query nodes inside streaming nodes. Nodes before 2.6.8 use the second one.
const EMBEDDED: [&str; 2] = ["STREAMING-EMBEDDED", "QUERYNODE_STREAMING-EMBEDDED"];
/// The label of a query node that shares its process with a streaming node, and holds sealed segments too.
const STANDALONE: &str = "STANDALONE";
/// The label that binds a node to one group.
const GROUP: &str = "RESOURCE_GROUP";

pub type Groups = BTreeMap<String, ResourceGroup>;

/// Returns the group to which a node is bound by its label.
pub fn group_label(worker: &Worker) -> Option<&str> {
    worker.labels.get(GROUP).map(String::as_str).filter(|name| !name.is_empty())
}

impl Worker {
    /// Whether this is a query node inside a streaming node. It serves vchannels and holds no sealed segments.
    pub fn is_embedded(&self) -> bool {
        EMBEDDED.iter().any(|label| self.labels.contains_key(*label))
    }

    /// Whether this is a query node in the process of a streaming node, so that it may be a delegator.
    pub fn is_streamer(&self) -> bool {
        // Every role of a standalone process has the label.
        self.is_embedded() || (self.role() == WorkerRole::QueryNode && self.labels.contains_key(STANDALONE))
    }
}

/// Assigns every available query node among `workers` to a group, and gives every group the requested nodes if there
/// are enough.
pub fn place(groups: &mut Groups, workers: &[Worker]) {
    groups.entry(DEFAULT_GROUP.to_owned()).or_insert_with(|| unbounded(DEFAULT_GROUP));
    let takes_part =
        |worker: &&Worker| worker.role() == WorkerRole::QueryNode && !worker.is_embedded() && !worker.draining;
    let nodes: BTreeMap<i64, &Worker> = workers.iter().filter(takes_part).map(|worker| (worker.id, worker)).collect();
    for name in nodes.values().filter_map(|worker| group_label(worker)) {
        groups.entry(name.to_owned()).or_insert_with(|| unbounded(name));
    }
    let mut placed = BTreeSet::new();
    for group in groups.values_mut() {
        let mut kept = std::mem::take(&mut group.nodes);
        kept.retain(|id| nodes.get(id).is_some_and(|worker| accepts(group, worker)) && placed.insert(*id));
        group.nodes = kept;
    }
    for (id, worker) in &nodes {
        if !placed.contains(id)
            && let Some(group) = groups.get_mut(&home(groups, worker))
        {
            group.nodes.push(*id);
        }
    }
    // Each move helps a group with too few or too many nodes. The bound stops configurations that would move a node
    // forever.
    for _ in 0..nodes.len().saturating_mul(2) {
        let Some((id, source, target)) = wanted(groups, &nodes).or_else(|| surplus(groups, &nodes)) else { break };
        if let Some(group) = groups.get_mut(&source) {
            group.nodes.retain(|node| *node != id);
        }
        if let Some(group) = groups.get_mut(&target) {
            group.nodes.push(id);
        }
    }
    groups.values_mut().for_each(|group| group.nodes.sort_unstable());
}

fn accepts(group: &ResourceGroup, worker: &Worker) -> bool {
    match group_label(worker) {
        Some(name) => name == group.name,
        None => group.node_labels.iter().all(|label| worker.labels.get(&label.key) == Some(&label.value)),
    }
}

fn size(group: &ResourceGroup) -> i32 {
    i32::try_from(group.nodes.len()).unwrap_or(i32::MAX)
}

/// Returns how many nodes a group lacks, or its surplus as a negative number.
fn missing(group: &ResourceGroup) -> i32 {
    group.requests.saturating_sub(size(group))
}

fn room(group: &ResourceGroup) -> i32 {
    group.limits.saturating_sub(size(group))
}

/// Returns the group for an unassigned node: the one that lacks most nodes, else the default one, else the one with
/// most room.
fn home(groups: &Groups, worker: &Worker) -> String {
    let open = || groups.values().filter(|group| accepts(group, worker));
    let neediest = open().filter(|group| missing(group) > 0).max_by_key(|group| missing(group));
    let roomiest =
        || open().filter(|group| room(group) > 0).max_by_key(|group| (group.name == DEFAULT_GROUP, room(group)));
    let chosen = group_label(worker).or_else(|| neediest.or_else(roomiest).map(|group| group.name.as_str()));
    chosen.unwrap_or(DEFAULT_GROUP).to_owned()
}

type Move = (i64, String, String);

/// Returns the first node of `source` that may move to `target`.
fn movable(source: &ResourceGroup, target: &ResourceGroup, nodes: &BTreeMap<i64, &Worker>) -> Option<i64> {
    let may = |id: &&i64| nodes.get(id).is_some_and(|worker| group_label(worker).is_none() && accepts(target, worker));
    source.nodes.iter().find(may).copied()
}

/// Returns a node for a group that has fewer than requested. It comes from a group above its limit, else from one in
/// `transfer_from`, else from any with a surplus.
fn wanted(groups: &Groups, nodes: &BTreeMap<i64, &Worker>) -> Option<Move> {
    groups.values().filter(|target| missing(target) > 0).find_map(|target| {
        let rank = |source: &&ResourceGroup| {
            (room(source) < 0, target.transfer_from.contains(&source.name), -i64::from(missing(source)))
        };
        let spare = |source: &&ResourceGroup| {
            source.name != target.name && missing(source) < 0 && movable(source, target, nodes).is_some()
        };
        let source = groups.values().filter(spare).max_by_key(rank)?;
        Some((movable(source, target, nodes)?, source.name.clone(), target.name.clone()))
    })
}

/// Returns a node of a group above its limit, and its new group: one in `transfer_to`, else one with room, else the
/// default one.
fn surplus(groups: &Groups, nodes: &BTreeMap<i64, &Worker>) -> Option<Move> {
    groups.values().filter(|source| room(source) < 0).find_map(|source| {
        let rank = |target: &&ResourceGroup| (source.transfer_to.contains(&target.name), room(target));
        let open = |target: &&ResourceGroup| {
            target.name != source.name
                && (room(target) > 0 || target.name == DEFAULT_GROUP)
                && movable(source, target, nodes).is_some()
        };
        let target = groups.values().filter(open).max_by_key(rank)?;
        Some((movable(source, target, nodes)?, source.name.clone(), target.name.clone()))
    })
}

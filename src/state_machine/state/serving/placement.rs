//! Assigns query nodes to resource groups: a pure function of the previous groups and the live nodes. Nodes stay in
//! their group as long as every group's size is between its `requests` and its `limits`.

use std::collections::{BTreeMap, BTreeSet};

use crate::pb::store::{ResourceGroup, Worker, WorkerRole};

/// The group that always exists.
pub const DEFAULT_GROUP: &str = "__default_resource_group";
/// The node limit of a group that has none configured, and the capacity of the default group.
pub const UNBOUNDED: i32 = 1_000_000;
/// Session labels that mark a query node embedded in a streaming node. Nodes before 2.6.8 use the second label.
const EMBEDDED_LABELS: [&str; 2] = ["STREAMING-EMBEDDED", "QUERYNODE_STREAMING-EMBEDDED"];
/// The label of a query node that shares its process with a streaming node, and holds sealed segments too.
const STANDALONE_LABEL: &str = "STANDALONE";
/// The label that binds a node to one group.
const GROUP_LABEL: &str = "RESOURCE_GROUP";

pub type GroupMap = BTreeMap<String, ResourceGroup>;

/// Returns the group to which a node is bound by its label.
pub fn group_label(worker: &Worker) -> Option<&str> {
    worker.labels.get(GROUP_LABEL).map(String::as_str).filter(|name| !name.is_empty())
}

impl Worker {
    /// Whether this is a query node inside a streaming node. It serves vchannels and holds no sealed segments.
    pub fn is_embedded(&self) -> bool {
        EMBEDDED_LABELS.iter().any(|label| self.labels.contains_key(*label))
    }

    /// Whether this is a query node in the process of a streaming node, so that it may be a delegator.
    pub fn can_be_delegator(&self) -> bool {
        // Every role of a standalone process has the label.
        self.is_embedded() || (self.role() == WorkerRole::QueryNode && self.labels.contains_key(STANDALONE_LABEL))
    }
}

/// Assigns every available query node among `workers` to a group, and gives every group the requested nodes if there
/// are enough.
pub fn place_nodes(groups: &mut GroupMap, workers: &[Worker]) {
    groups.entry(DEFAULT_GROUP.to_owned()).or_insert_with(|| unbounded_group(DEFAULT_GROUP));
    let is_eligible =
        |worker: &&Worker| worker.role() == WorkerRole::QueryNode && !worker.is_embedded() && !worker.draining;
    let nodes: BTreeMap<i64, &Worker> = workers.iter().filter(is_eligible).map(|worker| (worker.id, worker)).collect();
    for name in nodes.values().filter_map(|worker| group_label(worker)) {
        groups.entry(name.to_owned()).or_insert_with(|| unbounded_group(name));
    }
    let mut placed = BTreeSet::new();
    for group in groups.values_mut() {
        let mut members = std::mem::take(&mut group.nodes);
        members.retain(|id| nodes.get(id).is_some_and(|worker| accepts(group, worker)) && placed.insert(*id));
        group.nodes = members;
    }
    for (id, worker) in &nodes {
        if !placed.contains(id)
            && let Some(group) = groups.get_mut(&choose_group(groups, worker))
        {
            group.nodes.push(*id);
        }
    }
    // Each move reduces a deficit or a surplus. The bound guards against configurations that move a node forever.
    for _ in 0..nodes.len().saturating_mul(2) {
        let next = fill_deficit(groups, &nodes).or_else(|| shed_surplus(groups, &nodes));
        let Some(NodeMove { node: id, source, target }) = next else { break };
        if let Some(group) = groups.get_mut(&source) {
            group.nodes.retain(|node| *node != id);
        }
        if let Some(group) = groups.get_mut(&target) {
            group.nodes.push(id);
        }
    }
    for group in groups.values_mut() {
        group.nodes.sort_unstable();
    }
}

fn unbounded_group(name: &str) -> ResourceGroup {
    ResourceGroup { name: name.to_owned(), limits: UNBOUNDED, ..Default::default() }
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
fn deficit(group: &ResourceGroup) -> i32 {
    group.requests.saturating_sub(size(group))
}

fn headroom(group: &ResourceGroup) -> i32 {
    group.limits.saturating_sub(size(group))
}

/// Returns the group for an unassigned node: the group with the largest deficit, else the default group, else the group
/// with the most headroom.
fn choose_group(groups: &GroupMap, worker: &Worker) -> String {
    let eligible = || groups.values().filter(|group| accepts(group, worker));
    let most_lacking = eligible().filter(|group| deficit(group) > 0).max_by_key(|group| deficit(group));
    let most_spare = || {
        eligible()
            .filter(|group| headroom(group) > 0)
            .max_by_key(|group| (group.name == DEFAULT_GROUP, headroom(group)))
    };
    let chosen = group_label(worker).or_else(|| most_lacking.or_else(most_spare).map(|group| group.name.as_str()));
    chosen.unwrap_or(DEFAULT_GROUP).to_owned()
}

/// A move of a node between two resource groups.
struct NodeMove {
    node: i64,
    source: String,
    target: String,
}

/// Returns the first node of `source` that may move to `target`.
fn movable_node(source: &ResourceGroup, target: &ResourceGroup, nodes: &BTreeMap<i64, &Worker>) -> Option<i64> {
    let can_move =
        |id: &&i64| nodes.get(id).is_some_and(|worker| group_label(worker).is_none() && accepts(target, worker));
    source.nodes.iter().find(can_move).copied()
}

/// Finds a move into a group that has fewer nodes than requested. The node comes from a group above its limit, else
/// from a group in `transfer_from`, else from any group with a surplus.
fn fill_deficit(groups: &GroupMap, nodes: &BTreeMap<i64, &Worker>) -> Option<NodeMove> {
    groups.values().filter(|target| deficit(target) > 0).find_map(|target| {
        let rank = |source: &&ResourceGroup| {
            (headroom(source) < 0, target.transfer_from.contains(&source.name), -i64::from(deficit(source)))
        };
        let can_give = |source: &&ResourceGroup| {
            source.name != target.name && deficit(source) < 0 && movable_node(source, target, nodes).is_some()
        };
        let source = groups.values().filter(can_give).max_by_key(rank)?;
        let node = movable_node(source, target, nodes)?;
        Some(NodeMove { node, source: source.name.clone(), target: target.name.clone() })
    })
}

/// Finds a move out of a group that is above its limit. The node goes to a group in `transfer_to`, else to a group with
/// headroom, else to the default group.
fn shed_surplus(groups: &GroupMap, nodes: &BTreeMap<i64, &Worker>) -> Option<NodeMove> {
    groups.values().filter(|source| headroom(source) < 0).find_map(|source| {
        let rank = |target: &&ResourceGroup| (source.transfer_to.contains(&target.name), headroom(target));
        let can_receive = |target: &&ResourceGroup| {
            target.name != source.name
                && (headroom(target) > 0 || target.name == DEFAULT_GROUP)
                && movable_node(source, target, nodes).is_some()
        };
        let target = groups.values().filter(can_receive).max_by_key(rank)?;
        let node = movable_node(source, target, nodes)?;
        Some(NodeMove { node, source: source.name.clone(), target: target.name.clone() })
    })
}

//! Keeps a replica that cannot follow the target from holding up the others. No load waits for it. Its delegators serve
//! their old target while that is harmless, and are stopped when a caller waits for a newer one.

use roost_raft::mutation;

use super::super::layout::Layout;
use super::super::node_data::Delegator;
use super::super::order::Order;
use super::super::replica_nodes::ReplicaNodes;
use super::super::target::is_switched_version;
use super::{PlanInput, Planner, ReplicaShard, awaits_all_replicas};

impl Planner<'_> {
    /// Notes what a replica cannot do for lack of nodes.
    pub(super) fn set_stuck(&mut self, nodes: &ReplicaNodes, why: String) {
        self.stuck.insert(nodes.replica);
        self.plan.stuck = Some(why);
    }

    pub(super) fn is_troubled(&self, nodes: &ReplicaNodes) -> bool {
        if awaits_all_replicas() {
            return nodes.streamers.is_empty();
        }
        self.is_blocked(nodes) || (0..self.scene.target.channels.len()).any(|at| self.is_recovering(nodes, at))
    }

    fn is_blocked(&self, nodes: &ReplicaNodes) -> bool {
        self.scene.is_overdue
            || self.stuck.contains(&nodes.replica)
            || nodes.streamers.iter().any(|node| self.scene.failing.contains(node))
    }

    /// Whether it answers no search of a vchannel because it loads what the others have, as after a node's restart.
    fn is_recovering(&self, nodes: &ReplicaNodes, at: usize) -> bool {
        let recorded = self.scene.recorded;
        let is_requested = recorded.target_version == 0 || recorded.waiting > 0;
        let has_reported = nodes.streamers.iter().all(|node| !self.node(*node).unknown);
        !is_requested && has_reported && !self.answering.contains(&(at, nodes.replica))
    }

    /// Whether a caller waits for this delegator to leave its old target.
    fn is_awaited(&self, name: &str, delegator: &Delegator) -> bool {
        let PlanInput { awaited_version, read_version, target, .. } = *self.scene;
        let shard = &delegator.shard;
        if shard.serviceable || is_switched_version(shard.target) {
            return shard.target < awaited_version || (shard.serviceable && self.plan.is_loading);
        }
        // It answers only after a switch. But it may hold rows that were truncated or released since its start.
        let is_wanted = |segment| target.channels.get(name).is_some_and(|channel| channel.sealed.contains_key(segment));
        let started_with = shard.target.saturating_add(1);
        started_with < read_version || (started_with < awaited_version && !shard.routes.keys().all(is_wanted))
    }

    /// Whether another replica searches the target for this vchannel, and proxies are sent to it.
    pub(super) fn is_served_without(&self, replica: i64, name: &str) -> bool {
        let (recorded, at) = (self.scene.recorded, self.scene.target.channels.keys().position(|one| one == name));
        let is_published = |node: i64| {
            let mut published = recorded.replicas.iter().flat_map(|one| &one.delegators);
            recorded.target_version == 0 || published.any(|one| one.node == node && one.channel == name)
        };
        self.scene.replica_nodes.iter().map(|nodes| nodes.replica).filter(|other| *other != replica).any(|other| {
            at.is_some_and(|at| self.answering.contains(&(at, other)))
                && self.readers.get(&(other, name)).is_some_and(|reader| is_published(reader.leader.node))
        })
    }

    /// A delegator with an old target silently misses the rows of a new partition, and finds those of a released one.
    /// Only its end keeps it from a proxy with old shard leaders. Its successor answers once it has the target.
    pub(super) fn stop_lagging(&mut self) {
        for (ReplicaShard { nodes, name, at, .. }, delegator, has_routes) in std::mem::take(&mut self.lagging) {
            let is_late = !has_routes && (self.is_blocked(nodes) || self.is_recovering(nodes, at));
            let is_unable = is_late || self.scene.failing.contains(&delegator.node);
            if is_unable && self.is_awaited(name, delegator) && self.is_served_without(nodes.replica, name) {
                let stop = Order::Unwatch { channel: name.to_owned(), node: delegator.node };
                self.plan.orders.retain(|order| order.key() != stop.key());
                self.order(stop);
            }
        }
    }

    /// Keeps proxies from the delegators whose target is older than this version, which has added partitions. Those
    /// that are silent or do not answer searches may not be stopped in time, and return with the old ones.
    pub(super) fn withhold_outdated(&mut self, version: i64) {
        let distribution = self.scene.distribution;
        let is_outdated = |name: &str, node: i64| {
            distribution.delegators_of(name).any(|one: &Delegator| one.node == node && one.shard.target < version)
        };
        for published in &mut self.plan.delegators {
            published.retain(|(name, node, _)| !is_outdated(name, *node));
        }
    }
}

/// Explains why no worker of a replica takes a segment.
pub(super) fn without_worker(nodes: &ReplicaNodes, layout: &Layout, segment: i64) -> String {
    let (replica, views) = (nodes.replica, || layout.workers.iter().map(|worker| (worker.id, worker.view)));
    let views = || views().filter(|(_, view)| !(view.exhausted && mutation::active("reset-load-timer")));
    if let Some((node, _)) = views().find(|(_, view)| view.exhausted) {
        format!("query node {node} of replica {replica} lacks the memory or the disk space for segment {segment}")
    } else if let Some((node, _)) = views().find(|(_, view)| view.silent || view.unknown) {
        format!("replica {replica} has no query node for segment {segment}: node {node} does not answer")
    } else if let Some((node, _)) = views().find(|(_, view)| !view.is_open()) {
        format!("replica {replica} has no query node for segment {segment}: node {node} is frozen or draining")
    } else {
        format!("replica {replica} has no query node for segment {segment}")
    }
}

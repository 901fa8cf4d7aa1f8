//! Keeps a replica that cannot reach the target from blocking the others: loads do not wait for it. Its delegators keep
//! serving their old target while that is harmless, and are stopped once a caller waits for a newer one.

use roost_raft::injected_bug;

use super::super::action::Action;
use super::super::layout::ReplicaLayout;
use super::super::node_data::DelegatorDist;
use super::super::replica_nodes::ReplicaNodes;
use super::super::target::is_switched_version;
use super::{PlanInput, Planner, ReplicaShard, awaits_all_replicas};

impl Planner<'_> {
    /// Marks a replica as stuck for lack of nodes.
    pub(super) fn set_stuck(&mut self, nodes: &ReplicaNodes, reason: String) {
        self.stuck.insert(nodes.replica);
        self.plan.stuck = Some(reason);
    }

    pub(super) fn is_unhealthy(&self, nodes: &ReplicaNodes) -> bool {
        if awaits_all_replicas() {
            return nodes.streamers.is_empty();
        }
        self.is_blocked(nodes) || (0..self.input.target.channels.len()).any(|pos| self.is_recovering(nodes, pos))
    }

    fn is_blocked(&self, nodes: &ReplicaNodes) -> bool {
        self.input.is_overdue
            || self.stuck.contains(&nodes.replica)
            || nodes.streamers.iter().any(|node| self.input.failing.contains(node))
    }

    /// Whether the replica cannot serve a vchannel because it is reloading its data, for example after a node restart.
    fn is_recovering(&self, nodes: &ReplicaNodes, pos: usize) -> bool {
        let recorded = self.input.recorded;
        let is_loading = recorded.target_version == 0 || recorded.waiting > 0;
        let has_reported = nodes.streamers.iter().all(|node| !self.node(*node).unreported);
        !is_loading && has_reported && !self.serving.contains(&(pos, nodes.replica))
    }

    /// Whether a caller waits for this delegator to leave its old target.
    fn is_awaited(&self, name: &str, delegator: &DelegatorDist) -> bool {
        let PlanInput { awaited_version, refresh_version, target, .. } = *self.input;
        let shard = &delegator.shard;
        if shard.serviceable || is_switched_version(shard.target) {
            return shard.target < awaited_version || (shard.serviceable && self.plan.is_loading);
        }
        // This delegator has never switched, so it does not serve. But it may hold truncated or released rows.
        let is_in_target =
            |segment| target.channels.get(name).is_some_and(|channel| channel.sealed.contains_key(segment));
        let initial_version = shard.target.saturating_add(1);
        initial_version < refresh_version
            || (initial_version < awaited_version && !shard.routes.keys().all(is_in_target))
    }

    /// Whether another replica serves the target for this vchannel and is published to proxies.
    pub(super) fn is_served_without(&self, replica: i64, name: &str) -> bool {
        let recorded = self.input.recorded;
        let pos = self.input.target.channels.keys().position(|x| x == name);
        let is_published = |node: i64| {
            let mut published = recorded.replicas.iter().flat_map(|x| &x.delegators);
            recorded.target_version == 0 || published.any(|x| x.node == node && x.channel == name)
        };
        self.input.replica_nodes.iter().map(|nodes| nodes.replica).filter(|other| *other != replica).any(|other| {
            pos.is_some_and(|pos| self.serving.contains(&(pos, other)))
                && self.leaders.get(&(other, name)).is_some_and(|synced| is_published(synced.leader.node))
        })
    }

    /// Stops stuck delegators on an old target, which silently miss new partitions and imports, and return released
    /// partitions. The replacement serves once it has the target.
    pub(super) fn stop_lagging(&mut self) {
        for (ReplicaShard { nodes, name, pos, .. }, delegator, has_routes) in std::mem::take(&mut self.lagging) {
            let cannot_catch_up = !has_routes && (self.is_blocked(nodes) || self.is_recovering(nodes, pos));
            let is_stuck = cannot_catch_up || self.input.failing.contains(&delegator.node);
            let is_replaced =
                is_stuck && self.is_awaited(name, delegator) && self.is_served_without(nodes.replica, name);
            // No proxy gets this one, and its old segments may take the memory that the new ones need.
            let version = delegator.shard.target;
            let is_hidden = is_switched_version(version) && version < self.input.min_versions.required;
            if is_replaced || (is_hidden && !has_routes && self.is_blocked(nodes)) {
                let stop = Action::Unwatch { channel: name.to_owned(), node: delegator.node };
                self.plan.actions.retain(|action| action.key() != stop.key());
                self.emit(stop);
            }
        }
    }
}

/// Explains why no worker of a replica can accept a segment.
pub(super) fn no_worker_reason(nodes: &ReplicaNodes, layout: &ReplicaLayout, segment: i64) -> String {
    let replica = nodes.replica;
    let views = || layout.workers.iter().map(|worker| (worker.id, worker.view));
    let views = || views().filter(|(_, view)| !(view.exhausted && injected_bug::is_active("reset-load-timer")));
    if let Some((node, _)) = views().find(|(_, view)| view.exhausted) {
        format!("query node {node} of replica {replica} lacks the memory or the disk space for segment {segment}")
    } else if let Some((node, _)) = views().find(|(_, view)| view.unresponsive || view.unreported) {
        format!("replica {replica} has no query node for segment {segment}: node {node} does not answer")
    } else if let Some((node, _)) = views().find(|(_, view)| !view.accepts_data()) {
        format!("replica {replica} has no query node for segment {segment}: node {node} is frozen or draining")
    } else {
        format!("replica {replica} has no query node for segment {segment}")
    }
}

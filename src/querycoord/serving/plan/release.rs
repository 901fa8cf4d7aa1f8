//! Releases the delegators, segment copies and routes (a delegator's segment-to-worker entries) that no search needs.

use super::super::action::Action;
use super::super::node_data::{DelegatorDist, SegmentCopy};
use super::super::replica_nodes::ReplicaNodes;
use super::Planner;

impl Planner<'_> {
    pub(super) fn release_unused(&mut self) {
        let dist = self.input.dist;
        for delegator in &dist.delegators {
            if self.is_redundant(delegator) {
                self.emit(Action::Unwatch { channel: delegator.channel.to_string(), node: delegator.node });
            } else {
                self.remove_dead_routes(delegator);
            }
        }
        for (pos, copy) in dist.copies.iter().enumerate() {
            if !self.used[pos]
                && let Some(delegator) = self.find_releaser(copy)
            {
                self.emit(self.release_or_route(copy, delegator));
            }
        }
    }

    /// Removes dangling routes outside the target, as left by a worker that died before releasing a segment. No release
    /// would ever remove them, and garbage collection keeps the files of every routed segment.
    fn remove_dead_routes(&mut self, delegator: &DelegatorDist) {
        let input = self.input;
        let routes = &delegator.shard.routes;
        let Some(channel) = input.target.channels.get(&*delegator.channel) else { return };
        if !self.serves_target(delegator) || routes.len() <= channel.sealed.len() {
            return;
        }
        for (&segment, &worker) in routes.iter().filter(|(segment, _)| !channel.sealed.contains_key(segment)) {
            if input.dist.position(segment, worker).is_none() && !self.node(worker).unreported {
                let channel = delegator.channel.to_string();
                self.emit(Action::Unroute { segment, channel, delegator: delegator.node });
            }
        }
    }

    /// Returns the action for a copy without a reported route. If it is newer than the routed copy, its load may have
    /// outlived its RPC or its leader, and the delegator may use it by now. Releasing it through the delegator would
    /// remove the route, and searches would silently miss the segment between its next load and the next target.
    fn release_or_route(&self, copy: &SegmentCopy, delegator: Option<i64>) -> Action {
        let input = self.input;
        let &SegmentCopy { segment, node, .. } = copy;
        let channel = copy.channel.to_string();
        let delegators = || input.dist.delegators_of(&copy.channel);
        let route = delegators().find(|d| Some(d.node) == delegator).and_then(|d| d.shard.routes.get(&segment));
        let routed = route.and_then(|worker| input.dist.position(segment, *worker)).map(|pos| &input.dist.copies[pos]);
        if !input.target.has_segment(segment) || routed.is_some_and(|routed| routed.version >= copy.version) {
            return Action::Release { segment, channel, holder: node, delegator };
        }
        let may_keep = |nodes: &&ReplicaNodes| {
            nodes.workers.contains(&node)
                && !self.node(node).leaving
                && self.pin_allows(input.pins.segments.get(&(nodes.replica, segment)), &nodes.workers, node)
                && delegators().filter(|d| nodes.streamers.contains(&d.node)).count() == 1
        };
        match input.replica_nodes.iter().find(may_keep).zip(delegator) {
            Some((nodes, delegator)) => {
                Action::Route { segment, channel, worker: node, delegator, replica: nodes.replica }
            }
            // If the delegator does use the copy, its searches fail until it has another route.
            None => Action::Release { segment, channel, holder: node, delegator: None },
        }
    }

    /// Whether proxies already have another delegator that serves the target. Its upcoming successor is not redundant.
    fn is_redundant(&self, delegator: &DelegatorDist) -> bool {
        let input = self.input;
        let node = delegator.node;
        let name = &*delegator.channel;
        let replacement = |nodes: &ReplicaNodes| {
            let leader = self.leaders.get(&(nodes.replica, name)).map(|d| d.leader.node).filter(|d| *d != node)?;
            let recorded = &input.recorded.replicas.iter().find(|recorded| recorded.id == nodes.replica)?.delegators;
            recorded.iter().any(|d| d.channel == name && d.node == leader && d.serviceable).then_some(leader)
        };
        match input.replica_nodes.iter().find(|nodes| nodes.streamers.contains(&node)) {
            _ if !input.target.channels.contains_key(name) => true,
            Some(nodes) => {
                let rank = |node: i64| (self.may_stay(nodes, name, node), input.owners.get(name) == Some(&node));
                replacement(nodes).is_some_and(|leader| self.serves_target(delegator) || rank(node) <= rank(leader))
            }
            None => input.replica_nodes.iter().any(|nodes| replacement(nodes).is_some()),
        }
    }

    /// Returns `None` if the copy is in use, `Some(None)` to release it directly, or else the releasing delegator.
    fn find_releaser(&self, copy: &SegmentCopy) -> Option<Option<i64>> {
        let input = self.input;
        let SegmentCopy { segment, node, channel: name, .. } = copy;
        let Some(channel) = input.target.channels.get(&**name) else { return Some(None) };
        let delegators = || input.dist.delegators_of(name);
        // Delegators of other replicas count too, because nodes move between replicas.
        let users = || delegators().filter(|x| x.shard.routes.get(segment) == Some(node));
        let nodes = input.replica_nodes.iter().find(|nodes| nodes.workers.contains(node));
        let synced = nodes.map(|nodes| self.leaders.get(&(nodes.replica, &**name)));
        // A delegator may be about to use this copy, or a worker to release another one.
        let holders = input.dist.copies_of(*segment).map(|(_, x)| x.node);
        if delegators().map(|x| x.node).chain(holders).any(|node| self.is_busy(*segment, node)) {
            return None;
        }
        if !channel.sealed.contains_key(segment) {
            if input.next_target.is_some_and(|next| next.has_segment(*segment)) {
                return None;
            }
            // A replica that will not serve soon must not block a release. It may need the memory.
            let all_reported = || input.nodes.values().all(|view| !view.unreported);
            let is_idle = |nodes: &ReplicaNodes| {
                self.is_unhealthy(nodes)
                    && !nodes.streamers.iter().any(|node| self.node(*node).unreported)
                    && (self.is_served_without(nodes.replica, name) || all_reported())
            };
            if matches!(synced, Some(None)) && users().next().is_none() && nodes.is_some_and(is_idle) {
                return Some(None);
            }
            let is_needed =
                users().any(|x| !self.serves_target(x)) || synced.is_some_and(|x| x.is_none_or(|x| !x.all_synced));
            return (!is_needed).then(|| users().next().or(synced.flatten().map(|x| x.leader)).map(|x| x.node));
        }
        if users().next().is_some() {
            return None;
        }
        // A delegator waits for its running searches before it releases a copy.
        let Some(synced) = synced else {
            let is_reachable = |x: &&DelegatorDist| self.serves_target(x) && !self.node(x.node).unresponsive;
            return Some(delegators().find(is_reachable).map(|x| x.node));
        };
        let leader = synced?.leader;
        input.dist.position(*segment, *leader.shard.routes.get(segment)?).map(|_| Some(leader.node))
    }
}

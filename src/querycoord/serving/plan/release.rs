//! Releases the delegators, the routes and the copies of segments that no search needs.

use super::super::node_data::{Delegator, SegmentCopy};
use super::super::order::Order;
use super::super::replica_nodes::ReplicaNodes;
use super::Planner;

impl Planner<'_> {
    pub(super) fn release_unused(&mut self) {
        let distribution = self.scene.distribution;
        for delegator in &distribution.delegators {
            if self.is_spare_delegator(delegator) {
                self.order(Order::Unwatch { channel: delegator.channel.to_string(), node: delegator.node });
            } else {
                self.remove_dead_routes(delegator);
            }
        }
        for (at, copy) in distribution.copies.iter().enumerate() {
            if !self.used[at]
                && let Some(delegator) = self.is_spare(copy)
            {
                self.order(self.dispose(copy, delegator));
            }
        }
    }

    /// Removes routes outside the target that lead to no copy, as when a worker died before it released a segment. No
    /// release would ever remove them, and garbage collection keeps the files of every routed segment.
    fn remove_dead_routes(&mut self, delegator: &Delegator) {
        let (scene, routes) = (self.scene, &delegator.shard.routes);
        let Some(channel) = scene.target.channels.get(&*delegator.channel) else { return };
        if !self.reads(delegator) || routes.len() <= channel.sealed.len() {
            return;
        }
        for (&segment, &worker) in routes.iter().filter(|(segment, _)| !channel.sealed.contains_key(segment)) {
            if scene.distribution.find(segment, worker).is_none() && !self.node(worker).unknown {
                let channel = delegator.channel.to_string();
                self.order(Order::Unroute { segment, channel, delegator: delegator.node });
            }
        }
    }

    /// Returns the order for a copy without a reported route. If it is newer than the routed copy, its load may have
    /// outlived its call or its leader, and the delegator may use it by now. A release through the delegator would then
    /// remove the route, and searches would silently miss the segment from its next load until the next target.
    fn dispose(&self, copy: &SegmentCopy, delegator: Option<i64>) -> Order {
        let (scene, &SegmentCopy { segment, node, .. }, channel) = (self.scene, copy, copy.channel.to_string());
        let all = || scene.distribution.delegators_of(&copy.channel);
        let route = all().find(|one| Some(one.node) == delegator).and_then(|one| one.shard.routes.get(&segment));
        let routed =
            route.and_then(|worker| scene.distribution.find(segment, *worker)).map(|at| &scene.distribution.copies[at]);
        if !scene.target.has(segment) || routed.is_some_and(|routed| routed.version >= copy.version) {
            return Order::Release { segment, channel, holder: node, delegator };
        }
        let may_keep = |nodes: &&ReplicaNodes| {
            nodes.workers.contains(&node)
                && !self.node(node).leaving
                && self.permits(scene.pins.segments.get(&(nodes.replica, segment)), &nodes.workers, node)
                && all().filter(|one| nodes.streamers.contains(&one.node)).count() == 1
        };
        match scene.replica_nodes.iter().find(may_keep).zip(delegator) {
            Some((nodes, delegator)) => {
                Order::Route { segment, channel, worker: node, delegator, replica: nodes.replica }
            }
            // If the delegator does use the copy, its searches fail until it has another route.
            None => Order::Release { segment, channel, holder: node, delegator: None },
        }
    }

    /// Whether proxies have another delegator that searches the target. A planned replacement stays.
    fn is_spare_delegator(&self, delegator: &Delegator) -> bool {
        let (scene, node, name) = (self.scene, delegator.node, &*delegator.channel);
        let published = |nodes: &ReplicaNodes| {
            let leader =
                self.readers.get(&(nodes.replica, name)).map(|one| one.leader.node).filter(|one| *one != node)?;
            let recorded = &scene.recorded.replicas.iter().find(|recorded| recorded.id == nodes.replica)?.delegators;
            recorded.iter().any(|one| one.channel == name && one.node == leader && one.serviceable).then_some(leader)
        };
        match scene.replica_nodes.iter().find(|nodes| nodes.streamers.contains(&node)) {
            _ if !scene.target.channels.contains_key(name) => true,
            Some(nodes) => {
                let merit = |node: i64| (self.stays(nodes, name, node), scene.owners.get(name) == Some(&node));
                published(nodes).is_some_and(|leader| self.reads(delegator) || merit(node) <= merit(leader))
            }
            None => scene.replica_nodes.iter().any(|nodes| published(nodes).is_some()),
        }
    }

    /// Returns `None` if a copy is in use, else the delegator, if any, that must release it.
    fn is_spare(&self, copy: &SegmentCopy) -> Option<Option<i64>> {
        let (scene, SegmentCopy { segment, node, channel: name, .. }) = (self.scene, copy);
        let Some(channel) = scene.target.channels.get(&**name) else { return Some(None) };
        let all = || scene.distribution.delegators_of(name);
        // Delegators of other replicas count too, because nodes change between replicas.
        let users = || all().filter(|one| one.shard.routes.get(segment) == Some(node));
        let nodes = scene.replica_nodes.iter().find(|nodes| nodes.workers.contains(node));
        let reader = nodes.map(|nodes| self.readers.get(&(nodes.replica, &**name)));
        // A delegator may be about to use this copy, or a worker to release another one.
        let holders = scene.distribution.copies_of(*segment).map(|(_, one)| one.node);
        if all().map(|one| one.node).chain(holders).any(|node| self.is_busy(*segment, node)) {
            return None;
        }
        if !channel.sealed.contains_key(segment) {
            // A replica that will not search soon must not hold up a release.
            let is_idle = |nodes: &ReplicaNodes| {
                self.is_troubled(nodes)
                    && !nodes.streamers.iter().any(|node| self.node(*node).unknown)
                    && self.is_served_without(nodes.replica, name)
            };
            if matches!(reader, Some(None)) && users().next().is_none() && nodes.is_some_and(is_idle) {
                return Some(None);
            }
            let is_needed =
                users().any(|one| !self.reads(one)) || reader.is_some_and(|one| one.is_none_or(|one| !one.alone));
            return (!is_needed).then(|| users().next().or(reader.flatten().map(|one| one.leader)).map(|one| one.node));
        }
        if users().next().is_some() {
            return None;
        }
        // A delegator waits for its running searches before it releases a copy.
        let Some(reader) = reader else {
            let is_reachable = |one: &&Delegator| self.reads(one) && !self.node(one.node).silent;
            return Some(all().find(is_reachable).map(|one| one.node));
        };
        let leader = reader?.leader;
        scene.distribution.find(*segment, *leader.shard.routes.get(segment)?).map(|_| Some(leader.node))
    }
}

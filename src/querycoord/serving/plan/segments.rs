//! Gives each segment of a replica a worker, and each delegator a route to it.

use roost_raft::mutation;

use super::super::layout::{Layout, Placement, Reason, Worker};
use super::super::node_data::{Delegator, Distribution};
use super::super::order::{Order, OrderKey, Purpose};
use super::super::replica_nodes::ReplicaNodes;
use super::super::seek::seeker;
use super::super::target::{Channel, Sealed};
use super::troubled::without_worker;
use super::{Planner, ReplicaShard, Restart};

impl Planner<'_> {
    /// Returns the workers of a replica, still without its segments.
    pub(super) fn layout(&self, nodes: &ReplicaNodes) -> Layout {
        let scene = self.scene;
        let (mut total, mut view) = (seeker(scene.totals), seeker(scene.nodes));
        let mut counted = seeker(scene.counted.iter().copied());
        let worker = |id| {
            let mut others = total(id).copied().unwrap_or_default();
            others.add(counted(*id).unwrap_or_default(), -1);
            Worker { id: *id, view: view(id).copied().unwrap_or_default(), others, ..Worker::default() }
        };
        let workers = nodes.workers.iter().map(worker).collect();
        let mut layout = Layout::new(scene.policy, scene.settings, scene.target.channels.len(), workers);
        layout.placements.reserve(scene.target.channels.values().map(|channel| channel.sealed.len()).sum());
        layout
    }

    /// Adds the segments of a vchannel to the layout. Returns whether the loader has a route to each.
    pub(super) fn survey(&mut self, lane: ReplicaShard<'_>, channel: &Channel, layout: &mut Layout) -> bool {
        let scene = self.scene;
        let is_serviceable = lane.loader.is_some_and(|loader| loader.shard.serviceable);
        let (mut is_complete, mut answers) = (true, is_serviceable);
        let mut route_of = lane.loader.map(|loader| seeker(&loader.shard.routes));
        let mut copy_of = seeker(scene.distribution.copies.iter().map(|copy| (copy.segment, copy.node)).zip(0_usize..));
        for (id @ &segment, sealed) in &channel.sealed {
            let listed = route_of.as_mut().and_then(|find| find(id)).copied();
            let copy = listed.and_then(|node| copy_of((segment, node))).inspect(|at| self.used[*at] = true);
            let route = listed.filter(|node| copy.is_some() || self.node(*node).unknown);
            let pending = lane.loader.and_then(|loader| *scene.busy.get(&OrderKey::Segment(segment, loader.node))?);
            if let Some(loader) = lane.loader.filter(|_| route.is_none() && (listed.is_none() || pending != listed)) {
                self.check_route(loader, listed);
            }
            let present = route.and_then(|node| layout.position(node));
            let staying = present.filter(|at| self.keeps(lane, segment, &layout.workers[*at]));
            // The delegator may report a new route before the worker reports its copy.
            let is_lost = |node| if route.is_some() { self.node(node).silent } else { pending != listed };
            let is_broken = staying.is_none() && listed.is_some_and(is_lost);
            (is_complete, answers) = (is_complete && route.is_some(), answers && !is_broken);
            let is_first = scene.recorded.partitions.binary_search(&sealed.partition).is_err();
            if is_first {
                is_complete &= lane.loader.is_some_and(|loader| !self.may_lose(segment, sealed, loader));
            }
            if is_first || scene.recorded.awaited_replicas.contains(&lane.nodes.replica) {
                (self.wanted, self.plan.done) = (self.wanted + 1, self.plan.done + usize::from(route.is_some()));
            }
            let (worker, reason) = if let Some(node) = pending {
                (layout.position(node), Reason::Loading)
            } else if staying.is_some() {
                copy.into_iter().for_each(|copy| self.keep_up(lane, sealed, copy));
                (staying, Reason::Loaded)
            } else if let Some(holder) = self.reuse(lane, segment, layout, route.is_none() || is_broken) {
                (Some(holder), Reason::Loaded)
            } else if is_first {
                (None, Reason::Needed(Purpose::First))
            } else if is_broken || (route.is_none() && !is_serviceable) {
                (None, Reason::Needed(Purpose::Missing))
            } else {
                (None, Reason::Needed(if route.is_some() { Purpose::Drain } else { Purpose::Fresh }))
            };
            layout.push(Placement { segment, channel: lane.at, rows: sealed.rows, route, worker, reason });
        }
        self.answering.extend(answers.then_some((lane.at, lane.nodes.replica)));
        is_complete
    }

    /// Judges a route that is missing or leads to no copy. Routes outlive dead workers. A live worker loses a copy only
    /// by a release, which the delegator may not have reported yet.
    fn check_route(&mut self, delegator: &Delegator, worker: Option<i64>) {
        let is_released = worker.is_none_or(|id| self.scene.nodes.get(&id).is_some_and(|view| !view.unknown));
        let has_switched = delegator.shard.target == self.scene.target.version;
        self.plan.lost_route |= is_released && has_switched && !mutation::active("sync-before-load");
    }

    /// Whether a reported route may be gone, because its partition was released just before it was loaded again.
    fn may_lose(&self, segment: i64, sealed: &Sealed, delegator: &Delegator) -> bool {
        self.scene.busy.get(&OrderKey::Segment(segment, delegator.node)) == Some(&None)
            && self.scene.recorded.partitions.binary_search(&sealed.partition).is_err()
    }

    /// Keeps a copy from being released. Returns its position, if it exists.
    fn use_copy(&mut self, segment: i64, node: i64) -> Option<usize> {
        self.scene.distribution.find(segment, node).inspect(|at| self.used[*at] = true)
    }

    fn allows(&self, lane: ReplicaShard<'_>, segment: i64, node: i64) -> bool {
        self.permits(self.scene.pins.segments.get(&(lane.nodes.replica, segment)), &lane.nodes.workers, node)
    }

    /// Whether a segment may stay on a worker.
    fn keeps(&self, lane: ReplicaShard<'_>, segment: i64, worker: &Worker) -> bool {
        !worker.view.leaving && self.allows(lane, segment, worker.id)
    }

    /// Routes to a copy that a worker already has, and returns that worker. In a hurry, even a leaving one will do.
    fn reuse(&mut self, lane: ReplicaShard<'_>, segment: i64, layout: &Layout, hurry: bool) -> Option<usize> {
        let holders = self.scene.distribution.copies_of(segment).filter_map(|(_, copy)| layout.position(copy.node));
        let keeps = |at: &usize| self.keeps(lane, segment, &layout.workers[*at]);
        let holder = holders.filter(|at| keeps(at) || (hurry && !layout.workers[*at].view.silent)).max_by_key(keeps)?;
        if let Some(loader) = lane.loader {
            self.route(lane, segment, layout.workers[holder].id, loader.node);
        }
        Some(holder)
    }

    fn route(&mut self, lane: ReplicaShard<'_>, segment: i64, worker: i64, delegator: i64) {
        if self.use_copy(segment, worker).is_some() {
            let (channel, replica) = (lane.name.into(), lane.nodes.replica);
            self.order(Order::Route { segment, channel, worker, delegator, replica });
        }
    }

    /// Gives a further delegator the routes of the loader. Returns whether it has a route to each segment.
    pub(super) fn copy_routes(&mut self, lane: ReplicaShard<'_>, channel: &Channel, delegator: &Delegator) -> bool {
        let mut is_complete = true;
        for (segment, sealed) in &channel.sealed {
            is_complete &= !self.may_lose(*segment, sealed, delegator);
            let own = delegator.shard.routes.get(segment);
            if own.and_then(|node| self.use_copy(*segment, *node)).is_none() {
                is_complete = false;
                self.check_route(delegator, own.copied());
            }
            let wanted = lane.loader.and_then(|loader| loader.shard.routes.get(segment));
            if let Some(worker) = wanted.filter(|_| wanted != own) {
                self.route(lane, *segment, *worker, delegator.node);
            }
        }
        is_complete
    }

    /// Chooses workers for the segments that need one. The largest come first, so that small ones even out the rest.
    pub(super) fn place(&mut self, lanes: &[ReplicaShard<'_>], layout: &mut Layout) {
        layout.divide();
        let needs = |(at, placement): (usize, &Placement)| match placement.reason {
            Reason::Needed(purpose) => Some((std::cmp::Reverse(placement.rows), at, purpose)),
            _ => None,
        };
        let mut open: Vec<_> = layout.placements.iter().enumerate().filter_map(needs).collect();
        open.sort_unstable();
        for (_, at, purpose) in open {
            let Placement { segment, channel, reason, .. } = layout.placements[at];
            let lane = lanes[channel];
            let routes = routes(self.scene.distribution, lane.name, segment);
            let allowed = |node| self.allows(lane, segment, node);
            let unrouted = layout.best(channel, |node| allowed(node) && routes.iter().all(|(to, _)| *to != node));
            let Some(worker) = unrouted.or_else(|| layout.best(channel, allowed)) else {
                return self.set_stuck(lane.nodes, without_worker(lane.nodes, layout, segment));
            };
            if unrouted.is_some() {
                self.load(lane, segment, &layout.workers[worker], purpose);
            } else {
                let stale = routes.iter().filter(|(to, _)| *to == layout.workers[worker].id);
                stale.for_each(|(worker, delegator)| self.replace(lane.nodes, delegator, segment, *worker));
            }
            layout.assign(at, worker, reason);
        }
    }

    /// Stops a delegator whose only worker has lost a segment. Its successor loads the segment with all deletes. If
    /// only the route were removed, searches would silently miss the segment between its load and the next switch.
    fn replace(&mut self, nodes: &ReplicaNodes, delegator: &Delegator, segment: i64, worker: i64) {
        if self.node(delegator.node).silent {
            let node = delegator.node;
            self.set_stuck(nodes, format!("node {node} does not answer, and has an old route to segment {segment}"));
        }
        let order = Order::Unwatch { channel: delegator.channel.to_string(), node: delegator.node };
        if !self.is_busy(segment, delegator.node) && !self.plan.orders.contains(&order) {
            self.plan.restarts.push(Restart { order: order.clone(), segment, worker });
            self.order(order);
        }
    }

    /// Orders a load, unless too many wait for the worker already. Returns whether it was ordered.
    fn load(&mut self, lane: ReplicaShard<'_>, segment: i64, worker: &Worker, purpose: Purpose) -> bool {
        // The backlog of other collections must not keep this one out of the node's queue.
        let is_only = || worker.planned == 0 && !self.scene.busy.values().any(|to| *to == Some(worker.id));
        let has_room =
            worker.view.loading + worker.planned < purpose.backlog_max() || (purpose != Purpose::Balance && is_only());
        self.plan.deferred |= !has_room;
        let Some(loader) = lane.loader.filter(|_| has_room) else { return false };
        let (channel, replica) = (lane.name.into(), lane.nodes.replica);
        self.order(Order::Load { segment, channel, worker: worker.id, delegator: loader.node, replica, purpose });
        true
    }

    /// Moves the segments whose moves are worth most.
    pub(super) fn balance(&mut self, lanes: &[ReplicaShard<'_>], layout: &mut Layout) {
        for _ in 0..self.scene.settings.balance_max_moves {
            let Some((at, worker, reason)) = layout.best_move() else { return };
            let Placement { segment, channel, .. } = layout.placements[at];
            let (lane, to) = (lanes[channel], &layout.workers[worker]);
            let is_routed = routes(self.scene.distribution, lane.name, segment).iter().any(|(node, _)| *node == to.id);
            if is_routed || !self.load(lane, segment, to, Purpose::Balance) {
                return;
            }
            layout.assign(at, worker, reason);
        }
    }
}

/// Returns the workers to which delegators route a segment. It must not be loaded on these: Milvus' delegator sends no
/// earlier deletes to a worker to which it has a route already.
fn routes<'d>(distribution: &'d Distribution, channel: &'d str, segment: i64) -> Vec<(i64, &'d Delegator)> {
    distribution.delegators_of(channel).filter_map(|one| Some((*one.shard.routes.get(&segment)?, one))).collect()
}

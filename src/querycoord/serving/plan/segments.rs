//! Assigns each segment of a replica to a worker, and gives each delegator a *route* that names this worker. A shard's
//! `loader` is the delegator through which segments are loaded. A *switch* moves a delegator to a new target.

use roost_raft::injected_bug;

use super::super::action::{Action, ActionKey, LoadCause};
use super::super::layout::{AssignReason, Assignment, ReplicaLayout, WorkerLoad};
use super::super::node_data::{DelegatorDist, Distribution};
use super::super::replica_nodes::ReplicaNodes;
use super::super::seek::seeker;
use super::super::target::{TargetChannel, TargetSegment};
use super::unhealthy::no_worker_reason;
use super::{DelegatorRestart, Planner, ReplicaShard};

impl Planner<'_> {
    pub(super) fn empty_layout(&self, nodes: &ReplicaNodes) -> ReplicaLayout {
        let input = self.input;
        let mut total = seeker(input.totals);
        let mut view = seeker(input.nodes);
        let mut last_usage = seeker(input.last_usage.iter().copied());
        let worker = |id| {
            let mut others = total(id).copied().unwrap_or_default();
            others.add(last_usage(*id).unwrap_or_default(), -1);
            WorkerLoad { id: *id, view: view(id).copied().unwrap_or_default(), others, ..WorkerLoad::default() }
        };
        let workers = nodes.workers.iter().map(worker).collect();
        let mut layout = ReplicaLayout::new(input.policy, input.settings, input.target.channels.len(), workers);
        layout.assignments.reserve(input.target.channels.values().map(|channel| channel.sealed.len()).sum());
        layout
    }

    /// Adds a vchannel's segments to the layout. Returns whether `shard.loader` has a route to every one.
    pub(super) fn scan_segments(
        &mut self,
        shard: ReplicaShard<'_>,
        channel: &TargetChannel,
        layout: &mut ReplicaLayout,
    ) -> bool {
        let input = self.input;
        let is_serviceable = shard.loader.is_some_and(|loader| loader.shard.serviceable);
        let mut has_routes = true;
        let mut can_serve = is_serviceable;
        let mut route_of = shard.loader.map(|loader| seeker(&loader.shard.routes));
        let mut copy_of = seeker(input.dist.copies.iter().map(|copy| (copy.segment, copy.node)).zip(0_usize..));
        for (id @ &segment, sealed) in &channel.sealed {
            let reported = route_of.as_mut().and_then(|find| find(id)).copied();
            let copy = reported.and_then(|node| copy_of((segment, node))).inspect(|pos| self.used[*pos] = true);
            let route = reported.filter(|node| copy.is_some() || self.node(*node).unreported);
            let pending = shard.loader.and_then(|loader| *input.busy.get(&ActionKey::Segment(segment, loader.node))?);
            if let Some(loader) =
                shard.loader.filter(|_| route.is_none() && (reported.is_none() || pending != reported))
            {
                self.check_route(loader, reported);
            }
            let current = route.and_then(|node| layout.position(node));
            let retained = current.filter(|pos| self.can_keep(shard, segment, &layout.workers[*pos]));
            // The delegator may report a new route before the worker reports its copy.
            let is_lost = |node| if route.is_some() { self.node(node).unresponsive } else { pending != reported };
            let is_broken = retained.is_none() && reported.is_some_and(is_lost);
            has_routes &= route.is_some();
            can_serve &= !is_broken;
            let is_initial = input.recorded.partitions.binary_search(&sealed.partition).is_err();
            if is_initial {
                has_routes &= shard.loader.is_some_and(|loader| !self.may_lose_route(segment, sealed, loader));
            }
            if is_initial || input.recorded.awaited_replicas.contains(&shard.nodes.replica) {
                self.steps_total += 1;
                self.plan.steps_done += usize::from(route.is_some());
            }
            let (worker, reason) = if let Some(node) = pending {
                (layout.position(node), AssignReason::Loading)
            } else if retained.is_some() {
                if let Some(copy) = copy {
                    self.update_copy(shard, sealed, copy);
                }
                (retained, AssignReason::Loaded)
            } else if let Some(holder) = self.reuse_copy(shard, segment, layout, route.is_none() || is_broken) {
                (Some(holder), AssignReason::Loaded)
            } else if is_initial {
                (None, AssignReason::Needed(LoadCause::Initial))
            } else if is_broken || (route.is_none() && !is_serviceable) {
                (None, AssignReason::Needed(LoadCause::Missing))
            } else {
                (None, AssignReason::Needed(if route.is_some() { LoadCause::Drain } else { LoadCause::Fresh }))
            };
            let TargetSegment { rows, bytes, .. } = *sealed;
            layout.push(Assignment { segment, channel: shard.pos, rows, bytes, route, worker, reason });
        }
        self.serving.extend(can_serve.then_some((shard.pos, shard.nodes.replica)));
        has_routes
    }

    /// Sets `lost_route` if a missing or dangling route may have been released since the last switch. Routes outlive
    /// dead workers, but a live worker loses a copy only by a release, which the delegator may not have reported yet.
    fn check_route(&mut self, delegator: &DelegatorDist, worker: Option<i64>) {
        let is_released = worker.is_none_or(|id| self.input.nodes.get(&id).is_some_and(|view| !view.unreported));
        let has_switched = delegator.shard.target == self.input.target.version;
        self.plan.lost_route |= is_released && has_switched && !injected_bug::is_active("sync-before-load");
    }

    /// Whether a reported route may be gone, because its partition was released just before it was loaded again.
    fn may_lose_route(&self, segment: i64, sealed: &TargetSegment, delegator: &DelegatorDist) -> bool {
        self.input.busy.get(&ActionKey::Segment(segment, delegator.node)) == Some(&None)
            && self.input.recorded.partitions.binary_search(&sealed.partition).is_err()
    }

    /// Keeps a copy from being released. Returns its position, if it exists.
    fn use_copy(&mut self, segment: i64, node: i64) -> Option<usize> {
        self.input.dist.position(segment, node).inspect(|pos| self.used[*pos] = true)
    }

    pub(super) fn is_allowed(&self, shard: ReplicaShard<'_>, segment: i64, node: i64) -> bool {
        self.pin_allows(self.input.pins.segments.get(&(shard.nodes.replica, segment)), &shard.nodes.workers, node)
    }

    fn can_keep(&self, shard: ReplicaShard<'_>, segment: i64, worker: &WorkerLoad) -> bool {
        !worker.view.leaving && self.is_allowed(shard, segment, worker.id)
    }

    /// Routes to an existing copy and returns its worker's index. If `is_urgent`, a leaving worker is acceptable too.
    fn reuse_copy(
        &mut self,
        shard: ReplicaShard<'_>,
        segment: i64,
        layout: &ReplicaLayout,
        is_urgent: bool,
    ) -> Option<usize> {
        let holders = self.input.dist.copies_of(segment).filter_map(|(_, copy)| layout.position(copy.node));
        let can_keep = |pos: &usize| self.can_keep(shard, segment, &layout.workers[*pos]);
        let holder = holders
            .filter(|pos| can_keep(pos) || (is_urgent && !layout.workers[*pos].view.unresponsive))
            .max_by_key(can_keep)?;
        if let Some(loader) = shard.loader {
            self.route(shard, segment, layout.workers[holder].id, loader.node);
        }
        Some(holder)
    }

    fn route(&mut self, shard: ReplicaShard<'_>, segment: i64, worker: i64, delegator: i64) {
        if self.use_copy(segment, worker).is_some() {
            let channel = shard.name.into();
            let replica = shard.nodes.replica;
            self.emit(Action::Route { segment, channel, worker, delegator, replica });
        }
    }

    /// Copies the routes of `shard.loader` to another delegator. Returns whether that one already has all routes.
    pub(super) fn copy_routes(
        &mut self,
        shard: ReplicaShard<'_>,
        channel: &TargetChannel,
        delegator: &DelegatorDist,
    ) -> bool {
        let mut has_routes = true;
        for (segment, sealed) in &channel.sealed {
            has_routes &= !self.may_lose_route(*segment, sealed, delegator);
            let current = delegator.shard.routes.get(segment);
            if current.and_then(|node| self.use_copy(*segment, *node)).is_none() {
                has_routes = false;
                self.check_route(delegator, current.copied());
            }
            let desired = shard.loader.and_then(|loader| loader.shard.routes.get(segment));
            if let Some(worker) = desired.filter(|_| desired != current) {
                self.route(shard, *segment, *worker, delegator.node);
            }
        }
        has_routes
    }

    /// Chooses workers for the segments that need one. The largest come first, so that small ones even out the rest.
    pub(super) fn assign_segments(&mut self, shards: &[ReplicaShard<'_>], layout: &mut ReplicaLayout) {
        layout.divide_workers();
        let to_pending = |(pos, assignment): (usize, &Assignment)| match assignment.reason {
            AssignReason::Needed(cause) => Some((std::cmp::Reverse(assignment.rows), pos, cause)),
            _ => None,
        };
        let mut pending: Vec<_> = layout.assignments.iter().enumerate().filter_map(to_pending).collect();
        pending.sort_unstable();
        for (_, pos, cause) in pending {
            let Assignment { segment, channel, reason, .. } = layout.assignments[pos];
            let shard = shards[channel];
            let routes = routes(self.input.dist, shard.name, segment);
            let allowed = |node| self.is_allowed(shard, segment, node);
            let unrouted =
                layout.best_worker(channel, |node| allowed(node) && routes.iter().all(|(to, _)| *to != node));
            let Some(worker) = unrouted.or_else(|| layout.best_worker(channel, allowed)) else {
                return self.set_stuck(shard.nodes, no_worker_reason(shard.nodes, layout, segment));
            };
            if unrouted.is_some() {
                self.load(shard, segment, &layout.workers[worker], cause);
            } else {
                let stale = routes.iter().filter(|(to, _)| *to == layout.workers[worker].id);
                for (worker, delegator) in stale {
                    self.restart_delegator(shard.nodes, delegator, segment, *worker);
                }
            }
            layout.assign(pos, worker, reason);
        }
    }

    /// Stops a delegator whose only worker has lost a segment. Its successor loads the segment with all deletes. If
    /// only the route were removed, searches would silently miss the segment between its load and the next switch.
    fn restart_delegator(&mut self, nodes: &ReplicaNodes, delegator: &DelegatorDist, segment: i64, worker: i64) {
        if self.node(delegator.node).unresponsive {
            let node = delegator.node;
            self.set_stuck(nodes, format!("node {node} does not answer, and has an old route to segment {segment}"));
        }
        let action = Action::Unwatch { channel: delegator.channel.to_string(), node: delegator.node };
        if !self.is_busy(segment, delegator.node) && !self.plan.actions.contains(&action) {
            self.plan.restarts.push(DelegatorRestart { action: action.clone(), segment, worker });
            self.emit(action);
        }
    }

    /// Plans a segment load, unless the worker is backlogged. Returns whether the load was planned.
    fn load(&mut self, shard: ReplicaShard<'_>, segment: i64, worker: &WorkerLoad, cause: LoadCause) -> bool {
        // The backlog of other collections must not keep this one out of the node's queue.
        let is_first_load = || worker.planned == 0 && !self.input.busy.values().any(|to| *to == Some(worker.id));
        let has_capacity = worker.view.loading + worker.planned < cause.backlog_max()
            || (cause != LoadCause::Balance && is_first_load());
        self.plan.deferred |= !has_capacity;
        let Some(loader) = shard.loader.filter(|_| has_capacity) else { return false };
        let channel = shard.name.into();
        let replica = shard.nodes.replica;
        self.emit(Action::Load { segment, channel, worker: worker.id, delegator: loader.node, replica, cause });
        true
    }

    /// Plans the most beneficial segment moves, up to `balance_max_moves`.
    pub(super) fn balance(&mut self, shards: &[ReplicaShard<'_>], layout: &mut ReplicaLayout) {
        for _ in 0..self.input.settings.balance_max_moves {
            let Some((pos, worker, reason)) = layout.best_move() else { return };
            let Assignment { segment, channel, .. } = layout.assignments[pos];
            let shard = shards[channel];
            let to = &layout.workers[worker];
            let is_routed = routes(self.input.dist, shard.name, segment).iter().any(|(node, _)| *node == to.id);
            if is_routed || !self.load(shard, segment, to, LoadCause::Balance) {
                return;
            }
            layout.assign(pos, worker, reason);
        }
    }
}

/// Returns the workers to which delegators route a segment. The segment must not be loaded on them, because a Milvus
/// delegator does not forward earlier deletes to a worker that it already routes to.
pub(super) fn routes<'d>(dist: &'d Distribution, channel: &'d str, segment: i64) -> Vec<(i64, &'d DelegatorDist)> {
    dist.delegators_of(channel).filter_map(|d| Some((*d.shard.routes.get(&segment)?, d))).collect()
}

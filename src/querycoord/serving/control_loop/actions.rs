//! Sends actions to query nodes, and handles their results.

use std::collections::BTreeSet;
use std::time::Instant;

use roost_cluster::call_error::CallError;
use roost_raft::injected_bug;
use roost_state_machine::error::code::{INTERNAL, SEGMENT_NOT_FOUND};

use super::super::LATE_LOAD_WINDOW;
use super::super::action::{Action, MissingPart};
use super::super::node::{self, QueryNodeError};
use super::super::request::{self, LoadPriorities, QueryRpc, RpcBuilder, RpcStamp};
use super::super::target::QueryTarget;
use super::super::tracker::FAILURE_THRESHOLD;
use super::{Completion, ControlLoop};
use crate::limits;

/// Maximum number of segments and channels that one check of a released collection releases.
const RELEASE_BATCH_SIZE: usize = 256;
/// Maintenance is deferred while a node has this many loads, so that it cannot crowd out new segments.
const MAINTENANCE_BACKLOG_MAX: usize = 256;

impl ControlLoop<'_> {
    /// Queues a plan's loads, and sends its other actions immediately.
    pub(super) fn submit(&mut self, id: i64, version: i64, actions: &[Action]) {
        let mut direct = Vec::new();
        let is_slow = self.state.get(&id).is_some_and(|state| state.faults.has_slow_switches);
        for action in actions {
            // A new leader holds back switches and routes. Replan them: the old leader's RPCs may yet remove a route.
            let node = self.nodes.get_mut(&action.callee());
            let report_as_of = node.as_ref().and_then(|node| node.report_as_of);
            if let Some(until) = self.switch_fence.blocked_until(id, action, is_slow, report_as_of) {
                if let Some(node) = node.filter(|_| until <= Instant::now()) {
                    node.refresh_soon();
                }
                self.queue.schedule(id, until.max(Instant::now() + limits::FAST_POLL_INTERVAL));
                continue;
            }
            let action = &self.bypass_busy_delegator(id, action);
            // Throttle these actions: they may leave the reports unchanged, for example while a worker is missing.
            let is_repeatable = matches!(action, Action::Sync { .. } | Action::Unroute { .. });
            if is_repeatable && self.tracker.is_repeated((id, action.key()), version) {
                continue;
            }
            if self.tracker.add(id, action) {
                direct.push(action.clone());
            } else if let Some(view) = action.queue().and_then(|(node, _)| self.views.get_mut(&node)) {
                view.loading += 1;
            }
        }
        if !direct.is_empty() {
            self.send(id, direct);
        }
    }

    /// A delegator forwards a release after its running searches, which may outlast each deadline. If it has no route
    /// to the copy, the worker gets the release directly.
    fn bypass_busy_delegator(&self, id: i64, action: &Action) -> Action {
        let mut action = action.clone();
        let is_failing =
            matches!(action, Action::Release { .. }) && self.tracker.failure_count(id, &action) >= FAILURE_THRESHOLD;
        if is_failing && let Action::Release { segment, channel, holder, delegator } = &mut action {
            let dist = self.task.cache.dist(id);
            let is_routed = dist.delegators_of(channel).any(|d| d.shard.routes.get(&*segment) == Some(&*holder));
            delegator.take_if(|_| !is_routed);
        }
        action
    }

    /// Submits index and statistics updates, except those that ran recently or whose node is backlogged.
    pub(super) fn submit_maintenance(&mut self, id: i64, version: i64, actions: &[Action]) {
        let mut direct = Vec::new();
        for action in actions {
            if let Some(until) = self.tracker.cooldown_end(id, action) {
                self.queue.schedule(id, until);
            } else if action.queue().is_none() {
                direct.push(action.clone());
            } else if action.queue().is_some_and(|(node, _)| self.tracker.backlog(node) < MAINTENANCE_BACKLOG_MAX) {
                self.tracker.add(id, action);
            } else {
                self.check_later(id);
            }
        }
        self.submit(id, version, &direct);
    }

    /// Sends queued loads (at least one) to nodes with free slots until `deadline`. Returns whether more may be ready.
    pub(super) fn send_queued(&mut self, deadline: Instant) -> bool {
        while let Some((id, action)) = self.tracker.pop_ready() {
            self.send(id, vec![action]);
            if Instant::now() > deadline {
                return true;
            }
        }
        false
    }

    fn send(&mut self, id: i64, actions: Vec<Action>) {
        let calls = self.build_calls(id, &actions).unwrap_or_else(|error| {
            tracing::warn!(collection = id, %error, "could not build the actions for query nodes");
            Vec::new()
        });
        let mut calls = calls.into_iter();
        for action in actions {
            self.spawn_call(id, action, calls.next().flatten());
        }
    }

    /// Builds the RPC for each action, or `None` for an action that became obsolete after it was planned.
    fn build_calls(&mut self, id: i64, actions: &[Action]) -> Result<Vec<Option<QueryRpc>>, CallError> {
        let task = self.task;
        let view = self.leader.view()?;
        let (Some(target), Some(row), Some(load)) = (task.cache.target(id), view.collection_by_id(id)?, view.load(id)?)
        else {
            return Ok(Vec::new());
        };
        let priorities = LoadPriorities { forced: self.config.query.forced_priority(), ..task.cache.priorities(id) };
        let builder = RpcBuilder::read(&view, &row, &load, &target, actions, &task.storage_root, priorities)?;
        for action in actions {
            if let Action::Sync { channel, .. } | Action::Watch { channel, .. } = action
                && let Some(state) = self.state.get_mut(&id)
            {
                state.sent.insert(channel.clone(), target.clone());
            }
        }
        let has_switch = actions.iter().any(|action| matches!(action, Action::Sync { .. }));
        let loading = if has_switch { self.tracker.loading_shards(id) } else { BTreeSet::new() };
        // Abandoned loads, and those of the previous leader, may yet arrive at any delegator.
        let abandoned_at = self.state.get(&id).and_then(|state| state.abandoned_at);
        let may_load = self.started.elapsed() < task.late_load_window
            || abandoned_at.is_some_and(|at| at.elapsed() < LATE_LOAD_WINDOW);
        let call = |action: &Action| {
            if self.is_still_valid(id, &target, action) {
                builder.build(&view, action, may_load || loading.contains(&action.key()), self.next_stamp())
            } else {
                Ok(None)
            }
        };
        actions.iter().map(call).collect()
    }

    /// Whether an action that may have waited in a queue is still applicable.
    fn is_still_valid(&self, id: i64, target: &QueryTarget, action: &Action) -> bool {
        let is_exhausted = |node: i64| self.state.get(&id).is_some_and(|state| state.faults.is_exhausted(node));
        let accepts_data =
            |node: &i64| self.views.get(node).is_some_and(|view| view.accepts_data()) && !is_exhausted(*node);
        match action {
            Action::Watch { node, .. } => accepts_data(node),
            Action::Load { worker, .. } if !accepts_data(worker) => false,
            Action::LoadPart { segment, worker, missing: MissingPart::Indexes(_), .. }
                if self.has_dropped_index(id, target, *segment, *worker) =>
            {
                false
            }
            Action::Load { segment, channel, delegator, .. }
            | Action::Route { segment, channel, delegator, .. }
            | Action::LoadPart { segment, channel, delegator, .. } => {
                target.has_segment(*segment)
                    && self.task.cache.dist(id).delegators_of(channel).any(|d| d.node == *delegator)
            }
            _ => true,
        }
    }

    fn has_dropped_index(&self, id: i64, target: &QueryTarget, segment: i64, worker: i64) -> bool {
        let dist = self.task.cache.dist(id);
        dist.position(segment, worker)
            .is_some_and(|pos| target.removable_indexes(&dist.copies[pos].parts).next().is_some())
    }

    /// Releases a collection's data on all nodes. Returns whether every responsive node has finished.
    pub(super) fn release(&mut self, id: i64) -> bool {
        self.task.cache.set_target(id, None);
        self.tracker.clear_cooldowns(id);
        self.tracker.cancel_waiting(id);
        let dist = self.task.cache.dist(id);
        let busy = self.tracker.busy_keys(id);
        let channels = dist.delegators.iter().map(|d| Action::Unwatch { channel: d.channel.to_string(), node: d.node });
        let segments = dist.copies.iter().map(|copy| Action::Release {
            segment: copy.segment,
            channel: copy.channel.to_string(),
            holder: copy.node,
            delegator: None,
        });
        let is_responsive = |action: &Action| self.views.get(&action.callee()).is_some_and(|view| !view.unresponsive);
        let mut actions = channels.chain(segments).filter(is_responsive).peekable();
        let is_cleared = actions.peek().is_none() && !self.tracker.has_pending(id);
        let actions = actions.filter(|action| !busy.contains_key(&action.key()));
        for action in actions.take(RELEASE_BATCH_SIZE).collect::<Vec<_>>() {
            let call = request::release(id, &action, |_| None, self.next_stamp());
            self.tracker.add(id, &action);
            self.spawn_call(id, action, call);
        }
        let is_done = dist.is_empty() && !self.tracker.has_pending(id);
        self.task.cache.set_settled(id, is_done);
        if !is_done {
            self.check_later(id);
        }
        is_cleared
    }

    pub fn is_watching(&self, pchannel: &str) -> bool {
        self.tracker.is_watching(pchannel)
    }

    fn next_stamp(&mut self) -> RpcStamp {
        self.last_msg_id += 1;
        RpcStamp { version: self.next_version(), msg_id: self.last_msg_id }
    }

    fn spawn_call(&mut self, collection: i64, order: Action, call: Option<QueryRpc>) {
        let key = (collection, order.key());
        let (Some(call), Some(channel)) = (call, self.nodes.get(&order.callee()).and_then(|node| node.channel.clone()))
        else {
            self.tracker.cancel(&key);
            // The target may list a deleted segment if a newer target was postponed, so adopt that one now.
            self.supersede_target(collection);
            return self.queue.schedule(collection, Instant::now() + limits::SERVING_RETRY_MIN);
        };
        tracing::debug!(collection, %order, "sending an action to a query node");
        let leader = self.leader.clone();
        let switch_deadline = self.switch_deadline(collection);
        let task = self.calls.spawn(async move {
            let outcome = node::execute(&leader, channel, call, switch_deadline).await;
            Completion::Action { collection, action: order, outcome }
        });
        self.tracker.mark_sent(&key, task);
    }

    /// Cancels the actions of a dead or unresponsive node.
    pub(super) fn abandon_actions(&mut self, node: i64) {
        for collection in self.tracker.remove_node(node) {
            self.mark_abandoned(collection);
            self.queue.changed.insert(collection);
        }
    }

    fn mark_abandoned(&mut self, collection: i64) {
        if let Some(state) = self.state.get_mut(&collection) {
            state.abandoned_at = Some(Instant::now());
        }
    }

    pub(super) fn handle_result(&mut self, collection: i64, order: &Action, outcome: Result<(), QueryNodeError>) {
        if order.segment_to_load().is_some() && matches!(outcome, Err(QueryNodeError::Unreachable(_))) {
            self.mark_abandoned(collection);
        }
        let is_refused = outcome.as_ref().is_err_and(QueryNodeError::is_out_of_resources) && !order.is_maintenance();
        if is_refused && !injected_bug::is_active("give-up-refused-wake") && self.tracker.throttle(collection, order) {
            tracing::debug!(collection, %order, "query node refused one of several loads; sending fewer at once");
            self.queue.changed.insert(collection);
            return;
        }
        let result = outcome.clone().map_err(|error| error.to_string());
        self.task.cache.set_error(collection, result.clone().err());
        self.tracker.record_result(collection, order, result);
        // A report confirms the change, or shows that a node has died.
        for node in order.nodes() {
            if let Some(node) = self.nodes.get_mut(&node) {
                node.refresh_soon();
            }
        }
        let Err(error) = outcome else { return self.record_success(collection, order) };
        tracing::warn!(collection, %order, %error, "query node failed an action");
        self.record_failure(collection, order, &error);
        // The segment's files are deleted, or the node may already have a newer schema.
        if matches!(error, QueryNodeError::Rejected { code: SEGMENT_NOT_FOUND | INTERNAL, .. }) {
            self.invalidate_target(collection);
        }
        self.queue.schedule(collection, Instant::now() + limits::SERVING_RETRY_MIN);
    }
}

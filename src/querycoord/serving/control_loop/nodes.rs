//! Tracks query node sessions, polls the nodes for their data distribution, and detects node failures.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use litemap::LiteMap;
use roost_config::SegmentPolicy;
use roost_milvus::nodes::exit::wait_for_exit;
use roost_state_machine::pb::store::{Worker, WorkerRole};
use roost_state_machine::state::cluster::worker::is_milvus3;
use roost_state_machine::state::serving::PlaceNodes;
use roost_state_machine::state::{Event, group_label};

use super::super::action::{Action, LoadCause};
use super::super::node::{QueryNodeError, REPORT_TIMEOUT, TrackedNode, fetch_report, fetch_search_backlog};
use super::super::node_data::NodeDist;
use super::super::plan::QueryNodeView;
use super::super::report::NodeReport;
use super::{Completion, ControlLoop};
use crate::limits;

/// How often to request a full report even if the node reports no change, since it does not track every change.
const FULL_REPORT_INTERVAL: Duration = Duration::from_secs(10);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(2);
/// Limits concurrent polls, since many large reports would all time out. A poll counts for `POLL_SLOT_TIMEOUT` at most.
const CONCURRENT_POLLS_MAX: usize = 8;
const POLL_SLOT_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum time that queued loads are held back while a node recovery is planned.
const PLANNING_TIMEOUT: Duration = Duration::from_secs(1);
/// The delay after a failed poll is this value times the square of the number of consecutive failures.
const POLL_BACKOFF_BASE: Duration = Duration::from_millis(10);

/// Returns the live query nodes. A restarted process has the same address, while the session of its predecessor may
/// still exist. Of two sessions with one address, the older one belongs to a dead process.
pub fn live_nodes(workers: Vec<Worker>) -> BTreeMap<i64, Worker> {
    let mut newest = BTreeMap::<String, i64>::new();
    let nodes: Vec<Worker> = workers.into_iter().filter(|worker| worker.role() == WorkerRole::QueryNode).collect();
    for worker in &nodes {
        let created = newest.entry(worker.address.clone()).or_default();
        *created = (*created).max(worker.created_revision);
    }
    let is_newest = |worker: &Worker| newest.get(&worker.address) == Some(&worker.created_revision);
    nodes.into_iter().filter(is_newest).map(|worker| (worker.id, worker)).collect()
}

impl ControlLoop<'_> {
    /// Syncs the node set with the sessions. The set is empty if another coordinator uses this cluster as its etcd.
    pub(super) fn sync_nodes(&mut self) -> io::Result<()> {
        let task = self.task;
        let mut node_groups = LiteMap::new();
        let registered = {
            let view = self.leader.view()?;
            if task.session_prefix.has_another_coordinator(view.as_ref())? {
                BTreeMap::new()
            } else {
                for (name, group) in view.resource_groups()? {
                    node_groups.extend(group.nodes.into_iter().map(|node| (node, name.clone())));
                }
                let nodes = live_nodes(view.workers()?);
                let embedded = nodes.values().filter(|worker| worker.is_embedded());
                node_groups.extend(embedded.filter_map(|worker| Some((worker.id, group_label(worker)?.to_owned()))));
                // Commit each new node's resource group, so that it stays there. 0 means "no collection".
                if view.has_unplaced_nodes()? {
                    self.propose(Event::CLUSTER_WIDE, PlaceNodes);
                }
                let (policy, is_suspended) = task.balance_settings(&view)?;
                if policy != self.policy {
                    self.next_round_at = Instant::now();
                }
                self.policy = policy;
                self.is_suspended = is_suspended;
                nodes
            }
        };
        if node_groups != self.node_groups {
            self.node_groups = node_groups;
            self.next_round_at = Instant::now();
        }
        let is_registered =
            |id: &i64, node: &TrackedNode| registered.get(id).is_some_and(|worker| node.is_same_process(worker));
        let gone: Vec<i64> =
            self.nodes.iter().filter(|(id, node)| !is_registered(id, node)).map(|(id, _)| *id).collect();
        for id in gone {
            tracing::info!(node = id, "query node left");
            self.replace_node(id, "its session ended");
            self.nodes.remove(&id);
        }
        for (id, worker) in registered {
            match self.nodes.get_mut(&id) {
                Some(node) if node.worker == worker => continue,
                Some(node) => match (std::mem::replace(&mut node.worker, worker).draining, node.worker.draining) {
                    (false, true) => self.evacuate(id, "it is draining"),
                    (true, false) if node.failures == 0 => self.cancel_recovery(id),
                    _ => {}
                },
                None => self.add_node(id, worker),
            }
            self.next_round_at = Instant::now();
        }
        self.sessions_changed = false;
        Ok(())
    }

    fn add_node(&mut self, id: i64, worker: Worker) {
        tracing::info!(node = id, address = worker.address, streams = worker.can_be_delegator(), "query node joined");
        if worker.can_be_delegator() && self.recoveries.is_replacing_any() {
            self.tracker.head_start.begin(Instant::now());
        }
        self.nodes.insert(id, TrackedNode::new(&self.task.cluster, worker));
    }

    /// Makes other nodes take over the data of a node.
    fn evacuate(&mut self, id: i64, cause: &str) {
        let Some(summary) = self.nodes.get(&id).map(|node| node.summary.clone()) else { return };
        self.recoveries.confirm(id, cause, &summary, self.task.clock.wall_ms());
        self.planning_deadline = Instant::now() + PLANNING_TIMEOUT;
        for collection in summary.collections.keys() {
            // Replan the queued actions, because moves off this node may have become urgent.
            self.tracker.cancel_waiting(*collection);
            match summary.channels {
                0 => _ = self.queue.changed.insert(*collection),
                // The next delegator starts at the newest checkpoints.
                _ => self.invalidate_target(*collection),
            }
        }
        self.next_round_at = Instant::now();
    }

    /// Stops replacing a node that is healthy again. Data that has already moved stays where it is.
    fn cancel_recovery(&mut self, id: i64) {
        self.recoveries.mark_healthy(id, self.task.clock.wall_ms());
        let is_replacement =
            |action: &Action| matches!(action, Action::Load { cause: LoadCause::Missing | LoadCause::Drain, .. });
        self.queue.changed.extend(self.tracker.cancel_where(|action, sent| !sent && is_replacement(action)));
        self.next_round_at = Instant::now();
    }

    /// Evacuates a dead node and removes its data from the distribution.
    fn replace_node(&mut self, id: i64, cause: &str) {
        self.abandon_actions(id);
        self.evacuate(id, cause);
        let summary = self.nodes.get_mut(&id).map(|node| std::mem::take(&mut node.summary)).unwrap_or_default();
        for collection in summary.collections.keys() {
            self.task.cache.update(*collection, id, NodeDist::default());
        }
        self.task.cache.notify();
    }

    /// Requests reports from the nodes that are due. Returns when the next request is due.
    pub(super) fn poll_nodes(&mut self) -> Instant {
        let now = Instant::now();
        let full_interval = self.scale_interval(FULL_REPORT_INTERVAL);
        let mut next = now + limits::FULL_CHECK_INTERVAL;
        let is_in_flight =
            |node: &&TrackedNode| node.poll_sent_at.is_some_and(|sent_at| now < sent_at + POLL_SLOT_TIMEOUT);
        let mut in_flight = self.nodes.values().filter(is_in_flight).count();
        for (&id, node) in self.nodes.iter_mut().filter(|(_, node)| node.poll_sent_at.is_none()) {
            // A node that may have died is exempt from the concurrency limit.
            let is_suspect = node.failures > 0 || (node.has_reported && node.exit_watch.is_none());
            let is_overdue = node.has_reported && node.poll_due + POLL_INTERVAL_MAX < now;
            if node.poll_due > now || (in_flight >= CONCURRENT_POLLS_MAX && !is_suspect && !is_overdue) {
                next = next.min(if node.poll_due > now { node.poll_due } else { now + limits::FAST_POLL_INTERVAL });
                continue;
            }
            let Some(channel) = node.channel.clone() else { continue };
            if self.policy == SegmentPolicy::LeastConnections && node.searches_due <= now {
                node.searches_due = now + POLL_INTERVAL_MAX;
                let poll = fetch_search_backlog(channel.clone());
                self.calls.spawn(async move { Completion::SearchQueue { node: id, count: poll.await } });
            }
            // Nodes do not track delegator readiness as a change, so only a full report reveals it.
            let is_full = node.summary.has_unready || node.full_due <= now || node.failures > 0;
            if is_full {
                node.full_due = now + full_interval.mul_f64(rand::random_range(0.5..1.0));
            }
            // Start the first report's timeout now, so that it excludes the wait for a poll slot.
            if !node.has_reported && node.failures == 0 {
                self.first_poll_at = now;
                node.last_seen = now;
            }
            node.poll_sent_at = Some(now);
            in_flight += 1;
            let since = if is_full { 0 } else { node.summary.modified_ts };
            let poll = fetch_report(channel, id, since, node.summary.clone(), self.decode_permit.clone());
            self.calls.spawn(async move { Completion::Report { node: id, sent_at: now, response: poll.await } });
        }
        next
    }

    pub(super) fn handle_report(
        &mut self,
        id: i64,
        sent_at: Instant,
        response: Result<Option<NodeReport>, QueryNodeError>,
    ) {
        let Some(node) = self.nodes.get_mut(&id).filter(|node| node.poll_sent_at == Some(sent_at)) else { return };
        node.poll_sent_at = None;
        let (now, report) = match response {
            Ok(report) => (Instant::now(), report),
            Err(error) => return self.handle_poll_error(id, &error),
        };
        let was_replaced = node.is_gone() || node.is_unresponsive;
        if was_replaced || !node.has_reported {
            self.next_round_at = now;
        }
        node.has_reported = true;
        node.is_unresponsive = false;
        node.failures = 0;
        node.refusals = 0;
        node.last_seen = now;
        node.report_as_of = Some(sent_at);
        if node.exit_watch.is_none() {
            let address = node.worker.address.clone();
            node.exit_watch = Some(self.calls.spawn(async move {
                wait_for_exit(&address).await;
                Completion::NodeExited { node: id }
            }));
        }
        if let Some(NodeReport { summary, changes }) = report {
            self.version = self.version.max(summary.version);
            node.summary = Arc::new(summary);
            for (collection, dist) in changes {
                self.task.cache.update(collection, id, dist);
                self.queue.changed.insert(collection);
            }
            self.task.cache.notify();
        }
        self.queue.changed.extend(self.tracker.confirm(id, sent_at));
        // Scale the cooldown with the report's duration, so that a large node is not constantly reporting.
        let cooldown = |factor: u32| ((now - sent_at) * factor).min(POLL_INTERVAL_MAX);
        let configured = Duration::from_millis(self.config.query.report_interval_ms);
        let interval = if node.summary.has_unready { limits::FAST_POLL_INTERVAL } else { configured };
        // Add jitter, because polling many nodes at once would delay proxy requests.
        let interval = interval.mul_f64(rand::random_range(0.8..1.2));
        node.cooldown_end = now + cooldown(1);
        node.poll_due =
            if self.tracker.needs_report(id) { node.cooldown_end } else { now + interval.max(cooldown(10)) };
        if !node.worker.draining && (was_replaced || self.recoveries.is_replacing(id)) {
            self.cancel_recovery(id);
        } else {
            self.recoveries.clear_suspicion(id);
        }
    }

    /// Handles a failed poll. A node is considered dead only when its session or its process has ended.
    fn handle_poll_error(&mut self, id: i64, error: &QueryNodeError) {
        let Some(node) = self.nodes.get_mut(&id) else { return };
        node.failures = node.failures.saturating_add(1);
        node.poll_due = Instant::now()
            + POLL_BACKOFF_BASE.saturating_mul(node.failures.saturating_mul(node.failures)).min(POLL_INTERVAL_MAX);
        if node.failures == 1 {
            tracing::warn!(node = id, %error, "query node did not report its data");
            self.recoveries.suspect(id, error.to_string(), self.task.clock.wall_ms());
        }
        if node.is_gone() {
            return;
        }
        node.refusals = if matches!(error, QueryNodeError::Gone(_)) { node.refusals + 1 } else { 0 };
        if node.is_gone() {
            tracing::info!(node = id, "query node is not running; replacing it");
            self.replace_node(id, "its process has ended");
        } else if !node.is_unresponsive && node.last_seen.elapsed() >= REPORT_TIMEOUT {
            tracing::warn!(node = id, "query node does not answer; serving its data elsewhere");
            node.is_unresponsive = true;
            self.abandon_actions(id);
            self.evacuate(id, "it does not answer");
        }
    }

    /// Rebuilds the planner's view of the nodes.
    pub(super) fn update_views(&mut self) {
        let view = |(id, node): (&i64, &TrackedNode)| {
            let view = QueryNodeView {
                is_worker: !node.worker.is_embedded(),
                is_streamer: node.worker.can_be_delegator(),
                can_reopen: is_milvus3(&node.worker.version),
                leaving: node.worker.draining || node.is_unresponsive,
                unresponsive: node.is_unresponsive,
                avoided: node.worker.frozen || !node.has_reported,
                exhausted: false,
                unreported: !node.has_reported,
                loading: self.tracker.backlog(*id),
                channels: node.summary.channels,
                searches: node.searches,
                memory_mb: node.summary.memory_mb,
            };
            (*id, view)
        };
        self.views = self.nodes.iter().filter(|(_, node)| !node.is_gone()).map(view).collect();
    }
}

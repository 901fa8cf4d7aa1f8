//! Tracks the query nodes and their data.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use litemap::LiteMap;
use roost_core::config::SegmentPolicy;
use roost_core::nodes::exit::exited;
use roost_core::pb::store::{Worker, WorkerRole};
use roost_core::state::{Command, ServingCommand, group_label};

use super::super::node::{DISTRIBUTION_WAIT, Node, NodeError, ask, open_searches};
use super::super::node_data::NodeData;
use super::super::order::{Order, Purpose};
use super::super::plan::NodeView;
use super::super::report::Report;
use super::{Ended, LeaderState};
use crate::limits;

/// How often a node must send a complete report even if it reports no change: some changes do not count for it.
const DISTRIBUTION_WHOLE_INTERVAL: Duration = Duration::from_secs(10);
/// The longest pause between two requests to a node.
const DISTRIBUTION_INTERVAL_MAX: Duration = Duration::from_secs(2);
/// So many reports are awaited at once, because many large ones would all time out. Each counts only for a while.
const DISTRIBUTION_AT_ONCE: usize = 8;
const DISTRIBUTION_COUNTED: Duration = Duration::from_secs(1);
/// The longest time for which loads wait for the plans of a recovery.
const PLANS_WAIT: Duration = Duration::from_secs(1);
/// The pause after a missed report grows by this much with each.
const MISSED_PAUSE: Duration = Duration::from_millis(10);

/// Returns the live query nodes. A restarted process has the same address, while the session of its predecessor may
/// still exist. Of two sessions with one address, the older one belongs to a dead process.
pub fn live(workers: Vec<Worker>) -> BTreeMap<i64, Worker> {
    let mut newest = BTreeMap::<String, i64>::new();
    let nodes: Vec<Worker> = workers.into_iter().filter(|worker| worker.role() == WorkerRole::QueryNode).collect();
    for worker in &nodes {
        let created = newest.entry(worker.address.clone()).or_default();
        *created = (*created).max(worker.created_revision);
    }
    let is_newest = |worker: &Worker| newest.get(&worker.address) == Some(&worker.created_revision);
    nodes.into_iter().filter(is_newest).map(|worker| (worker.id, worker)).collect()
}

impl LeaderState<'_> {
    /// Updates the nodes from their sessions. There are none if another coordinator uses this cluster as its etcd.
    pub(super) fn find_nodes(&mut self) -> io::Result<()> {
        let task = self.task;
        let mut homes = LiteMap::new();
        let registered = {
            let view = self.leader.view()?;
            if task.place.has_another_coordinator(view.as_ref(), &self.leader.replica().members())? {
                BTreeMap::new()
            } else {
                for (name, group) in view.resource_groups()? {
                    homes.extend(group.nodes.into_iter().map(|node| (node, name.clone())));
                }
                let nodes = live(view.workers()?);
                let embedded = nodes.values().filter(|worker| worker.is_embedded());
                homes.extend(embedded.filter_map(|worker| Some((worker.id, group_label(worker)?.to_owned()))));
                // The group of each new node is committed, so that the node stays in it.
                if view.has_unplaced_nodes()? {
                    self.propose(0, Command::Serving(ServingCommand::PlaceNodes));
                }
                let (policy, is_suspended) = task.balance(&view)?;
                if policy != self.policy {
                    self.round_at = Instant::now();
                }
                (self.policy, self.is_suspended) = (policy, is_suspended);
                nodes
            }
        };
        if homes != self.homes {
            self.homes = homes;
            self.round_at = Instant::now();
        }
        let stays = |id: &i64, node: &Node| registered.get(id).is_some_and(|worker| node.is(worker));
        let gone: Vec<i64> = self.nodes.iter().filter(|(id, node)| !stays(id, node)).map(|(id, _)| *id).collect();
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
                    (true, false) if node.missed == 0 => self.keep_node(id),
                    _ => {}
                },
                None => {
                    tracing::info!(
                        node = id,
                        address = worker.address,
                        streams = worker.is_streamer(),
                        "query node joined"
                    );
                    self.nodes.insert(id, Node::new(&task.cluster, worker));
                }
            }
            self.round_at = Instant::now();
        }
        self.sessions_changed = false;
        Ok(())
    }

    /// Makes other nodes take over the data of a node.
    fn evacuate(&mut self, id: i64, cause: &str) {
        let Some(last) = self.nodes.get(&id).map(|node| node.last.clone()) else { return };
        self.recoveries.confirm(id, cause, &last, self.task.clock.wall_ms());
        self.plans_until = Instant::now() + PLANS_WAIT;
        for collection in last.collections.keys() {
            // Waiting moves away from the node may have become urgent.
            self.runs.cancel_waiting(*collection);
            match last.channels {
                0 => _ = self.agenda.changed.insert(*collection),
                // The next delegator starts at the newest checkpoints.
                _ => self.renew(*collection),
            }
        }
        self.round_at = Instant::now();
    }

    /// Ends the replacement of a node that works again. Data that has moved meanwhile stays where it is.
    fn keep_node(&mut self, id: i64) {
        self.recoveries.mark_healthy(id, self.task.clock.wall_ms());
        let replaces = |order: &Order| matches!(order, Order::Load { purpose: Purpose::Missing | Purpose::Drain, .. });
        self.agenda.changed.extend(self.runs.cancel_where(|order, sent| !sent && replaces(order)));
        self.round_at = Instant::now();
    }

    /// Replaces a dead node, and forgets its data.
    fn replace_node(&mut self, id: i64, cause: &str) {
        self.agenda.changed.extend(self.runs.remove_node(id));
        self.evacuate(id, cause);
        let last = self.nodes.get_mut(&id).map(|node| std::mem::take(&mut node.last)).unwrap_or_default();
        last.collections.keys().for_each(|collection| self.task.board.update(*collection, id, NodeData::default()));
        self.task.board.notify();
    }

    /// Requests reports from the nodes that are due. Returns when the next request is due.
    pub(super) fn ask_nodes(&mut self) -> Instant {
        let (now, whole_interval) = (Instant::now(), self.spread(DISTRIBUTION_WHOLE_INTERVAL));
        let mut next = now + limits::SERVING_ROUND;
        let is_open = |node: &&Node| node.asked.is_some_and(|asked| now < asked + DISTRIBUTION_COUNTED);
        let mut open = self.nodes.values().filter(is_open).count();
        for (&id, node) in self.nodes.iter_mut().filter(|(_, node)| node.asked.is_none()) {
            // A node that may have died never waits for the reports of others.
            let is_doubted = node.missed > 0 || (node.has_reported && node.exit.is_none());
            let is_overdue = node.has_reported && node.due + DISTRIBUTION_INTERVAL_MAX < now;
            if node.due > now || (open >= DISTRIBUTION_AT_ONCE && !is_doubted && !is_overdue) {
                next = next.min(if node.due > now { node.due } else { now + limits::DISTRIBUTION_INTERVAL_AWAITED });
                continue;
            }
            let Some(channel) = node.channel.clone() else { continue };
            if self.policy == SegmentPolicy::LeastConnections && node.searches_at <= now {
                node.searches_at = now + DISTRIBUTION_INTERVAL_MAX;
                let asking = open_searches(channel.clone());
                self.calls.spawn(async move { Ended::Searches { node: id, open: asking.await } });
            }
            // Changes of a delegator's readiness do not count as changes, so only complete reports contain them.
            let is_whole = node.last.has_unready || node.whole_at <= now || node.missed > 0;
            if is_whole {
                node.whole_at = now + whole_interval.mul_f64(rand::random_range(0.5..1.0));
            }
            // The time for a first report does not include the wait for its turn.
            if !node.has_reported && node.missed == 0 {
                (self.greeted_at, node.answered_at) = (now, now);
            }
            (node.asked, open) = (Some(now), open + 1);
            let since = if is_whole { 0 } else { node.last.changed };
            let asking = ask(channel, id, since, node.last.clone(), self.decoding.clone());
            self.calls.spawn(async move { Ended::Report { node: id, asked: now, answer: asking.await } });
        }
        next
    }

    pub(super) fn handle_report(&mut self, id: i64, asked: Instant, answer: Result<Option<Report>, NodeError>) {
        let Some(node) = self.nodes.get_mut(&id).filter(|node| node.asked == Some(asked)) else { return };
        node.asked = None;
        let (now, report) = match answer {
            Ok(report) => (Instant::now(), report),
            Err(error) => return self.handle_silence(id, &error),
        };
        let was_replaced = node.is_gone() || node.is_silent;
        if was_replaced || !node.has_reported {
            self.round_at = now;
        }
        (node.has_reported, node.is_silent, node.missed, node.absent, node.answered_at) = (true, false, 0, 0, now);
        node.last_asked = Some(asked);
        if node.exit.is_none() {
            let address = node.worker.address.clone();
            node.exit = Some(self.calls.spawn(async move {
                exited(&address).await;
                Ended::Exited { node: id }
            }));
        }
        if let Some(Report { summary, changes }) = report {
            self.version = self.version.max(summary.version);
            node.last = Arc::new(summary);
            for (collection, distribution) in changes {
                self.task.board.update(collection, id, distribution);
                self.agenda.changed.insert(collection);
            }
            self.task.board.notify();
        }
        self.agenda.changed.extend(self.runs.confirm(id, asked));
        // A node with much data takes long to report it, and must not do that all the time.
        let rest = |times: u32| ((now - asked) * times).min(DISTRIBUTION_INTERVAL_MAX);
        let usual = Duration::from_millis(self.config.query.report_interval_ms);
        let interval = if node.last.has_unready { limits::DISTRIBUTION_INTERVAL_AWAITED } else { usual };
        // Requests to many nodes at the same moment would delay the calls of proxies.
        let interval = interval.mul_f64(rand::random_range(0.8..1.2));
        node.rested_at = now + rest(1);
        node.due = if self.runs.awaits(id) { node.rested_at } else { now + interval.max(rest(10)) };
        match (node.worker.draining, was_replaced || self.recoveries.replaces(id)) {
            (false, true) => self.keep_node(id),
            _ => self.recoveries.clear_suspicion(id),
        }
    }

    /// Handles a missed report. Only the end of its session or of its process makes a node count as dead.
    fn handle_silence(&mut self, id: i64, error: &NodeError) {
        let Some(node) = self.nodes.get_mut(&id) else { return };
        node.missed = node.missed.saturating_add(1);
        node.due = Instant::now()
            + MISSED_PAUSE.saturating_mul(node.missed.saturating_mul(node.missed)).min(DISTRIBUTION_INTERVAL_MAX);
        if node.missed == 1 {
            tracing::warn!(node = id, %error, "query node did not report its data");
            self.recoveries.suspect(id, error.to_string(), self.task.clock.wall_ms());
        }
        if node.is_gone() {
            return;
        }
        node.absent = if matches!(error, NodeError::Gone(_)) { node.absent + 1 } else { 0 };
        if node.is_gone() {
            tracing::info!(node = id, "query node is not running; replacing it");
            self.replace_node(id, "its process has ended");
        } else if !node.is_silent && node.answered_at.elapsed() >= DISTRIBUTION_WAIT {
            tracing::warn!(node = id, "query node does not answer; serving its data elsewhere");
            node.is_silent = true;
            self.agenda.changed.extend(self.runs.remove_node(id));
            self.evacuate(id, "it does not answer");
        }
    }

    /// Updates the nodes as the planner sees them.
    pub(super) fn view_nodes(&mut self) {
        let view = |(id, node): (&i64, &Node)| {
            let view = NodeView {
                is_worker: !node.worker.is_embedded(),
                is_streamer: node.worker.is_streamer(),
                leaving: node.worker.draining || node.is_silent,
                silent: node.is_silent,
                avoided: node.worker.frozen || !node.has_reported,
                exhausted: false,
                unknown: !node.has_reported,
                loading: self.runs.loading(*id),
                channels: node.last.channels,
                searches: node.searches,
                memory_mb: node.last.memory_mb,
            };
            (*id, view)
        };
        self.views = self.nodes.iter().filter(|(_, node)| !node.is_gone()).map(view).collect();
    }
}

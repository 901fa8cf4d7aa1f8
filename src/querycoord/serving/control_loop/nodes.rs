//! Tracks the query nodes and their data.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Instant;

use super::super::held;
use super::super::node::{Node, Trouble, ask, is_streamer};
use super::super::order::{Matter, Order};
use super::super::plan::NodeView;
use super::{Ended, LeaderState};
use crate::error::code::{INTERNAL, OUT_OF_RESOURCES, SEGMENT_NOT_FOUND};
use crate::limits;
use crate::pb::query::GetDataDistributionResponse;
use crate::pb::store::{Worker, WorkerRole};
use crate::state::{Command, ServingCommand, View, group_label};
use std::time::Duration;

/// How often a node must send a complete report even if it reports no change: some changes do not count for it.
const HELD_WHOLE_INTERVAL: Duration = Duration::from_secs(10);
/// The longest pause between two requests to a node with large reports.
const HELD_INTERVAL_LARGE: Duration = Duration::from_secs(2);
/// How long a query node without free memory or disk gets no new data (Milvus: resourceExhaustionPenaltyDuration).
const SERVING_AVOIDED: Duration = Duration::from_secs(30);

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
        let mut homes = BTreeMap::new();
        let registered = {
            let view = task.replica.view()?;
            if task.place.has_another_coordinator(view.as_ref(), &task.replica.members())? {
                BTreeMap::new()
            } else {
                let view = View::new(view.as_ref());
                for (name, group) in view.resource_groups()? {
                    homes.extend(group.nodes.into_iter().map(|node| (node, name.clone())));
                }
                let nodes = live(view.workers()?);
                let embedded = nodes.values().filter(|worker| worker.is_embedded());
                homes.extend(embedded.filter_map(|worker| Some((worker.id, group_label(worker)?.to_owned()))));
                self.place_nodes(view.has_unplaced_nodes()?);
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
            self.nodes.remove(&id);
            self.replace_node(id);
        }
        for (id, worker) in registered {
            match self.nodes.get_mut(&id) {
                Some(node) if node.worker == worker => continue,
                Some(node) => node.worker = worker,
                None => {
                    tracing::info!(
                        node = id,
                        address = worker.address,
                        streams = is_streamer(&worker),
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

    /// Replaces a dead node: other nodes take over its data.
    fn replace_node(&mut self, id: i64) {
        self.runs.remove_node(id);
        // The replacement starts at the newest checkpoints.
        for collection in self.task.board.update_node(id, BTreeMap::new()) {
            self.renew(collection);
        }
        self.round_at = Instant::now();
    }

    /// Commits the resource group of each new node, so that the node stays in it.
    fn place_nodes(&mut self, is_due: bool) {
        if !is_due || self.runs.is_busy(0, &Matter::Facts) {
            return;
        }
        self.propose(0, Command::Serving(ServingCommand::PlaceNodes));
    }

    /// Requests reports from the nodes that are due. Returns when the next request is due.
    pub(super) fn ask_nodes(&mut self) -> Instant {
        let now = Instant::now();
        let mut next = now + limits::SERVING_ROUND;
        for (id, node) in &mut self.nodes {
            let Some(client) = node.client.clone().filter(|_| !node.asking) else { continue };
            if node.due > now {
                next = next.min(node.due);
                continue;
            }
            let whole = node.whole || node.awaited || node.whole_at <= now;
            let (node_id, since) = (*id, if whole { 0 } else { node.changed });
            if whole {
                node.whole_at = now + HELD_WHOLE_INTERVAL;
            }
            (node.asking, node.whole) = (true, false);
            self.calls.spawn(async move {
                let answer = ask(client, node_id, since).await;
                Ended::Report { node: node_id, at: now, since, answer }
            });
        }
        next
    }

    pub(super) fn handle_report(
        &mut self,
        id: i64,
        asked: Instant,
        since: i64,
        answer: Result<GetDataDistributionResponse, Trouble>,
    ) {
        let Some(node) = self.nodes.get_mut(&id) else { return };
        node.asking = false;
        let now = Instant::now();
        let answer = match answer {
            Ok(answer) => answer,
            Err(error) => {
                // The node may only be busy. It then counts as dead when its session ends, not before.
                node.missed = node.missed.saturating_add(1);
                if node.missed == 1 {
                    tracing::warn!(node = id, %error, "query node did not report its data");
                }
                node.due = now + (limits::HELD_INTERVAL_AWAITED * node.missed).min(limits::HELD_INTERVAL * 4);
                let was_gone = node.is_gone();
                node.absent = if matches!(error, Trouble::Gone(_)) { node.absent.saturating_add(1) } else { 0 };
                if node.is_gone() && !was_gone {
                    // If the node returns after all, it must send a complete report.
                    node.changed = 0;
                    tracing::info!(node = id, "query node is not running; replacing it");
                    self.replace_node(id);
                }
                return;
            }
        };
        if node.is_gone() {
            self.round_at = now;
        }
        let first = !node.has_reported;
        (node.has_reported, node.missed, node.absent) = (true, 0, 0);
        let is_short = since != 0
            && answer.last_modify_ts == since
            && (answer.segments.is_empty() && answer.channels.is_empty() && answer.leader_views.is_empty());
        if !is_short {
            node.changed = answer.last_modify_ts;
            let (held, greatest) = held::read(answer);
            self.version = self.version.max(greatest);
            let shards = || held.values().flat_map(|held| held.shards.values());
            // Changes of a delegator's readiness do not count as changes, so only complete reports contain them.
            node.awaited = shards().any(|shard| !shard.serviceable || shard.catching_up);
            node.has = held.values().map(|held| held.sealed.len() + held.shards.len()).sum();
            self.dirty.extend(self.task.board.update_node(id, held));
        }
        if first {
            self.round_at = now;
        }
        self.dirty.extend(self.runs.confirm(id, asked));
        if let Some(node) = self.nodes.get_mut(&id) {
            let soon = node.awaited || self.runs.awaits(id);
            if !node.whole {
                let interval = if soon { limits::HELD_INTERVAL_AWAITED } else { limits::HELD_INTERVAL };
                // A node with much data takes long to report it.
                node.due = now + interval.max((asked.elapsed() * 10).min(HELD_INTERVAL_LARGE));
            }
        }
    }

    /// Handles the result of an order.
    pub(super) fn ordered(&mut self, collection: i64, order: &Order, outcome: Result<(), Trouble>) {
        let key = (collection, order.matter());
        match outcome {
            Ok(()) => {
                tracing::debug!(collection, ?order, "done");
                self.runs.done(&key);
                let nodes: BTreeSet<i64> = order.worker().into_iter().chain([order.callee()]).collect();
                nodes.iter().filter_map(|id| self.nodes.get_mut(id).map(Node::hurry)).for_each(drop);
                self.task.board.set_trouble(collection, None);
            }
            Err(error) => {
                tracing::warn!(collection, ?order, %error, "query node failed an order");
                self.runs.failed(key);
                // The node may have died, so its next request is sent at once.
                if !matches!(error, Trouble::Refused { .. })
                    && let Some(node) = self.nodes.get_mut(&order.callee())
                {
                    node.hurry();
                }
                if let Trouble::Refused { code, .. } = error {
                    if OUT_OF_RESOURCES.contains(&code)
                        && let Some(node) = self.nodes.get_mut(&order.worker().unwrap_or(order.callee()))
                    {
                        node.avoided_until = Some(Instant::now() + SERVING_AVOIDED);
                    }
                    // The segment's files are deleted, or the node may already have a newer schema.
                    if code == SEGMENT_NOT_FOUND || code == INTERNAL {
                        self.renew(collection);
                    }
                }
                self.task.board.set_trouble(collection, Some(error.to_string()));
                self.again.insert(collection, Instant::now() + limits::SERVING_RETRY_MIN);
            }
        }
        self.dirty.insert(collection);
    }

    /// Returns the nodes in the form that the planner needs.
    pub(super) fn places(&self) -> BTreeMap<i64, NodeView> {
        let now = Instant::now();
        let place = |(id, node): (&i64, &Node)| {
            let place = NodeView {
                is_worker: !node.worker.is_embedded(),
                is_streamer: is_streamer(&node.worker),
                leaving: node.worker.draining,
                avoided: node.worker.frozen
                    || !node.has_reported
                    || node.avoided_until.is_some_and(|until| until > now),
                loading: self.runs.loading(*id),
                has: node.has,
                awaited: self.runs.awaits(*id),
            };
            (*id, place)
        };
        self.nodes.iter().filter(|(_, node)| !node.is_gone()).map(place).collect()
    }
}

//! Sends orders to query nodes, and handles their results.

use std::collections::BTreeSet;
use std::time::Instant;

use roost_core::cluster::call_error::CallError;
use roost_core::error::code::{INTERNAL, SEGMENT_NOT_FOUND};

use super::super::node::{self, Node, NodeError};
use super::super::order::{Lack, Order};
use super::super::request::{self, Call, Frame, Stamp, Urgency};
use super::super::target::Target;
use super::{Ended, LeaderState};
use crate::limits;

/// Segments and channels of a released collection that are released at the same time.
const RELEASES_AT_ONCE: usize = 256;
/// Upkeep is ordered later while its node has this many loads, so that it cannot crowd out new segments.
const UPKEEP_BACKLOG_MAX: usize = 256;

impl LeaderState<'_> {
    /// Queues the loads of a plan, and sends its other orders.
    pub(super) fn give(&mut self, id: i64, version: i64, orders: &[Order]) {
        let mut direct = Vec::new();
        let are_slow = self.known.get(&id).is_some_and(|known| known.troubles.has_slow_switches);
        for order in orders {
            // It is planned again then, because a late order may remove a route meanwhile.
            if let Some(until) = self.late_switches.holds(id, order, are_slow) {
                self.agenda.schedule(id, until);
                continue;
            }
            // These orders may not change the nodes' reports, for example while a worker is missing.
            let is_repeatable = matches!(order, Order::Sync { .. } | Order::Unroute { .. });
            if is_repeatable && self.runs.is_repeated((id, order.key()), version) {
                continue;
            }
            if self.runs.add(id, order) {
                direct.push(order.clone());
            } else if let Some(view) = order.queue().and_then(|(node, _)| self.views.get_mut(&node)) {
                view.loading += 1;
            }
        }
        if !direct.is_empty() {
            self.send(id, direct);
        }
    }

    /// Gives the upkeep of a plan, except what was executed lately and what has no room yet.
    pub(super) fn give_upkeep(&mut self, id: i64, version: i64, orders: &[Order]) {
        let mut direct = Vec::new();
        for order in orders {
            if let Some(until) = self.runs.rests_until(id, order) {
                self.agenda.schedule(id, until);
            } else if order.queue().is_none() {
                direct.push(order.clone());
            } else if order.queue().is_some_and(|(node, _)| self.runs.loading(node) < UPKEEP_BACKLOG_MAX) {
                self.runs.add(id, order);
            } else {
                self.check_later(id);
            }
        }
        self.give(id, version, &direct);
    }

    /// Sends waiting loads to nodes that have room: one, and more until this time. Returns whether more may be ready.
    pub(super) fn send_waiting(&mut self, until: Instant) -> bool {
        while let Some((id, order)) = self.runs.take() {
            self.send(id, vec![order]);
            if Instant::now() > until {
                return true;
            }
        }
        false
    }

    fn send(&mut self, id: i64, orders: Vec<Order>) {
        let calls = self.requests(id, &orders).unwrap_or_else(|error| {
            tracing::warn!(collection = id, %error, "could not build the orders for query nodes");
            Vec::new()
        });
        let mut calls = calls.into_iter();
        orders.into_iter().for_each(|order| self.call(id, order, calls.next().flatten()));
    }

    /// Builds the call of each order. An order has none if it became obsolete after it was planned.
    fn requests(&mut self, id: i64, orders: &[Order]) -> Result<Vec<Option<Call>>, CallError> {
        let task = self.task;
        let view = self.leader.view()?;
        let (Some(target), Some(row), Some(load)) = (task.board.target(id), view.collection_by_id(id)?, view.load(id)?)
        else {
            return Ok(Vec::new());
        };
        let urgency = Urgency { forced: self.config.query.forced_priority(), ..task.board.urgency(id) };
        let frame = Frame::read(&view, &row, &load, &target, orders, &task.files, urgency)?;
        let switches = orders.iter().any(|order| matches!(order, Order::Sync { .. }));
        let loading = if switches { self.runs.loading_through(id) } else { BTreeSet::new() };
        let is_new = self.began.elapsed() < task.late_loads_wait;
        let call = |order: &Order| match self.is_current(id, &target, order) {
            true => frame.call(&view, order, is_new || loading.contains(&order.key()), self.stamp()),
            false => Ok(None),
        };
        orders.iter().map(call).collect()
    }

    /// Whether an order that may have waited in a queue still makes sense.
    fn is_current(&self, id: i64, target: &Target, order: &Order) -> bool {
        let is_exhausted = |node: i64| self.known.get(&id).is_some_and(|known| known.troubles.is_exhausted(node));
        let is_open = |node: &i64| self.views.get(node).is_some_and(|view| view.is_open()) && !is_exhausted(*node);
        match order {
            Order::Watch { node, .. } => is_open(node),
            Order::Load { worker, .. } if !is_open(worker) => false,
            Order::Complete { segment, worker, lack: Lack::Indexes(_), .. }
                if self.has_dropped_index(id, target, *segment, *worker) =>
            {
                false
            }
            Order::Load { segment, channel, delegator, .. }
            | Order::Route { segment, channel, delegator, .. }
            | Order::Complete { segment, channel, delegator, .. } => {
                target.has(*segment) && self.task.board.of(id).delegators_of(channel).any(|one| one.node == *delegator)
            }
            _ => true,
        }
    }

    fn has_dropped_index(&self, id: i64, target: &Target, segment: i64, worker: i64) -> bool {
        let distribution = self.task.board.of(id);
        distribution
            .find(segment, worker)
            .is_some_and(|at| target.removable(&distribution.copies[at].parts).next().is_some())
    }

    /// Makes all nodes release their data of a load that has ended. Returns whether all that answer have done so.
    pub(super) fn release(&mut self, id: i64) -> bool {
        self.task.board.set_target(id, None);
        self.runs.forget_upkeep(id);
        self.runs.cancel_waiting(id);
        let (distribution, busy) = (self.task.board.of(id), self.runs.busy(id));
        let channels = distribution
            .delegators
            .iter()
            .map(|one| Order::Unwatch { channel: one.channel.to_string(), node: one.node });
        let segments = distribution.copies.iter().map(|copy| Order::Release {
            segment: copy.segment,
            channel: copy.channel.to_string(),
            holder: copy.node,
            delegator: None,
        });
        let answers = |order: &Order| self.views.get(&order.callee()).is_some_and(|view| !view.silent);
        let mut orders = channels.chain(segments).filter(answers).peekable();
        let is_cleared = orders.peek().is_none() && !self.runs.concerns(id);
        let orders = orders.filter(|order| !busy.contains_key(&order.key()));
        for order in orders.take(RELEASES_AT_ONCE).collect::<Vec<_>>() {
            let call = request::release(id, &order, |_| None, self.stamp());
            self.runs.add(id, &order);
            self.call(id, order, call);
        }
        let is_over = distribution.is_empty() && !self.runs.concerns(id);
        self.task.board.set_settled(id, is_over);
        if !is_over {
            self.check_later(id);
        }
        is_cleared
    }

    fn stamp(&mut self) -> Stamp {
        self.tasks += 1;
        Stamp { version: self.next_version(), task: self.tasks }
    }

    fn call(&mut self, collection: i64, order: Order, call: Option<Call>) {
        let key = (collection, order.key());
        let (Some(call), Some(channel)) = (call, self.nodes.get(&order.callee()).and_then(|node| node.channel.clone()))
        else {
            self.runs.cancel(&key);
            // A target that has been kept may name a segment that no longer exists.
            self.give_way(collection);
            return self.agenda.schedule(collection, Instant::now() + limits::SERVING_RETRY_MIN);
        };
        tracing::debug!(collection, %order, "sending an order to a query node");
        let (leader, switch_deadline) = (self.leader.clone(), self.switch_deadline(collection));
        let task = self.calls.spawn(async move {
            let outcome = node::carry_out(&leader, channel, call, switch_deadline).await;
            Ended::Ordered { collection, order, outcome }
        });
        self.runs.sent(&key, task);
    }

    /// Handles the result of an order.
    pub(super) fn ordered(&mut self, collection: i64, order: &Order, outcome: Result<(), NodeError>) {
        let said = outcome.clone().map_err(|error| error.to_string());
        self.task.board.set_trouble(collection, said.clone().err());
        self.runs.ended(collection, order, said);
        // A report confirms the change, or shows that a node has died.
        order.nodes().for_each(|node| self.nodes.get_mut(&node).into_iter().for_each(Node::refresh_soon));
        let Err(error) = outcome else { return };
        tracing::warn!(collection, %order, %error, "query node failed an order");
        self.note_failure(collection, order, &error);
        // The segment's files are deleted, or the node may already have a newer schema.
        if matches!(error, NodeError::Refused { code: SEGMENT_NOT_FOUND | INTERNAL, .. }) {
            self.renew(collection);
        }
        self.agenda.schedule(collection, Instant::now() + limits::SERVING_RETRY_MIN);
    }
}

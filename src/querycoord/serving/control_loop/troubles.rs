//! What the failed orders of a collection have shown, and what it waits for. All of it is kept by collection, so that
//! the others go on.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::io;
use std::time::{Duration, Instant};

use litemap::LiteMap;
use roost_core::error::code::OUT_OF_RESOURCES;
use roost_core::state::{Command, SLOW_SWITCHES_SINCE, ServingCommand};
use roost_raft::mutation;

use super::super::node::NodeError;
use super::super::order::Order;
use super::super::plan::{NodeView, Plan};
use super::super::switch::{self, SLOW_SWITCH_DEADLINE};
use super::LeaderState;

/// A node that misses the deadline of a switch this often in a row is slow. One that only pauses is silent by then.
const LATE_SWITCHES_MIN: u32 = 2;
/// How long switches then have the long deadline.
const SLOW_SWITCHES_KEPT: Duration = Duration::from_secs(600);
/// Operators are told of an order that has been open for this time.
const ORDER_AGE_SHOWN: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Troubles {
    /// Until when each node gets no data of the collection, because it had no room.
    exhausted: BTreeMap<i64, Instant>,
    /// When a delegator was last too slow for a switch.
    slow_at: Option<Instant>,
    /// As in the record.
    pub has_slow_switches: bool,
}

impl Troubles {
    pub fn is_exhausted(&self, node: i64) -> bool {
        self.exhausted.get(&node).is_some_and(|until| *until > Instant::now())
    }

    /// Returns the nodes as the plans of this collection see them.
    pub fn amend<'v>(&self, views: &'v LiteMap<i64, NodeView>) -> Cow<'v, LiteMap<i64, NodeView>> {
        let mut views = Cow::Borrowed(views);
        for node in self.exhausted.keys().filter(|node| self.is_exhausted(**node)) {
            if let Some(view) = views.to_mut().get_mut(node) {
                (view.avoided, view.exhausted) = (true, true);
            }
        }
        views
    }
}

impl LeaderState<'_> {
    pub(super) fn note_failure(&mut self, id: i64, order: &Order, error: &NodeError) {
        // An index that does not fit must not keep smaller segments away.
        let Some(known) = self.known.get_mut(&id).filter(|_| !order.is_upkeep()) else { return };
        let (troubles, now) = (&mut known.troubles, Instant::now());
        known.timer.has_failed = true;
        match error {
            NodeError::Refused { code, .. } if OUT_OF_RESOURCES.contains(code) => {
                let until = now + Duration::from_millis(self.config.query.exhausted_pause_ms);
                troubles.exhausted.retain(|_, until| *until > now);
                troubles.exhausted.insert(order.worker().unwrap_or(order.callee()), until);
            }
            NodeError::Late(_) if mutation::active("starve-busy-delegator") => {}
            NodeError::Late(_) if self.runs.failures(id, order) >= LATE_SWITCHES_MIN => troubles.slow_at = Some(now),
            _ => {}
        }
    }

    /// Commits that switches are slow, and takes that back when the last long deadline has passed.
    pub(super) fn record_slow_switches(&mut self, id: i64, recorded: bool) -> io::Result<()> {
        let Some(Troubles { slow_at, has_slow_switches, .. }) = self.known.get_mut(&id).map(|one| &mut one.troubles)
        else {
            return Ok(());
        };
        *has_slow_switches = recorded;
        let since = slow_at.or(recorded.then_some(self.began));
        let are_slow = since.is_some_and(|at| at.elapsed() < SLOW_SWITCHES_KEPT + SLOW_SWITCH_DEADLINE * 2);
        if are_slow != recorded && self.leader.view()?.apply_version()? >= SLOW_SWITCHES_SINCE {
            self.propose(id, Command::Serving(ServingCommand::SetSlowSwitches { collection_id: id, are_slow }));
        }
        Ok(())
    }

    pub(super) fn switch_deadline(&self, id: i64) -> Duration {
        let troubles = self.known.get(&id).map(|known| &known.troubles).filter(|one| one.has_slow_switches);
        switch::deadline(troubles.is_some_and(|one| one.slow_at.unwrap_or(self.began).elapsed() < SLOW_SWITCHES_KEPT))
    }

    /// Returns what a plan waits for, although no order has failed.
    pub(super) fn awaited(&self, id: i64, made: &Plan) -> Option<String> {
        if (made.ready && !made.lags) || made.stuck.is_some() {
            return made.stuck.clone();
        }
        let distribution = self.task.board.of(id);
        if let Some(late) = distribution.delegators.iter().find(|one| one.shard.catching_up) {
            return Some(format!("node {} still reads old messages of {}", late.node, late.channel));
        }
        let (order, is_sent, age) = self.runs.oldest(id).filter(|(_, _, age)| *age >= ORDER_AGE_SHOWN)?;
        let how = if is_sent { "has been running" } else { "has waited behind the node's other loads" };
        Some(format!("the order to {order} {how} for {} s", age.as_secs()))
    }
}

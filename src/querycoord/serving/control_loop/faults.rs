//! Tracks faults inferred from failed actions (exhausted nodes, slow target switches), and explains why a load is
//! waiting. Faults are kept per collection, so that other collections are unaffected.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use litemap::LiteMap;
use roost_raft::injected_bug;
use roost_state_machine::state::serving::SetSlowSwitches;

use super::super::action::{Action, LoadCause};
use super::super::node::QueryNodeError;
use super::super::plan::{LoadPlan, QueryNodeView};
use super::super::switch::{self, SLOW_SWITCH_DEADLINE};
use super::ControlLoop;

/// Consecutive target switch timeouts after which a node counts as slow. A paused node is marked unresponsive sooner.
const SWITCH_TIMEOUTS_MIN: u32 = 2;
/// How long the extended switch deadline stays in effect after a node was slow.
const SLOW_SWITCHES_TTL: Duration = Duration::from_secs(600);
/// The time that a node gets to release evicted collections, or to collect garbage, before a load is tried again.
const SHORT_PAUSE: Duration = Duration::from_secs(1);
/// An action that has been pending this long is reported to operators.
const SLOW_ACTION_THRESHOLD: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Faults {
    /// Nodes that ran out of memory or disk, and the time until which they get no more data of this collection.
    exhausted: BTreeMap<i64, Instant>,
    /// How many loads each node has refused, although they ran alone, since it last accepted one.
    refusals: BTreeMap<i64, u32>,
    /// When other collections were last evicted from each node to make room for this one.
    pub evicted_at: BTreeMap<i64, Instant>,
    /// The workers of each replica that, at its last refusal, would not have fitted even after all possible evictions.
    pub too_large_on: BTreeSet<i64>,
    /// When a delegator was last too slow for a switch.
    slow_at: Option<Instant>,
    /// Whether target switches may use the extended deadline. It is committed so that the next leader waits as long.
    pub has_slow_switches: bool,
}

impl Faults {
    pub fn is_exhausted(&self, node: i64) -> bool {
        self.exhausted.get(&node).is_some_and(|until| *until > Instant::now())
    }

    /// Whether a pause has not helped the node either. A single refusal may have a passing cause.
    pub fn keeps_refusing(&self, node: i64) -> bool {
        self.refusals.get(&node).is_some_and(|count| *count > 1) || injected_bug::is_active("give-up-refused-wake")
    }

    /// Returns the node views with this collection's exhausted nodes marked as avoided.
    pub fn apply_to<'v>(&self, views: &'v LiteMap<i64, QueryNodeView>) -> Cow<'v, LiteMap<i64, QueryNodeView>> {
        let mut views = Cow::Borrowed(views);
        for node in self.exhausted.keys().filter(|node| self.is_exhausted(**node)) {
            if let Some(view) = views.to_mut().get_mut(node) {
                view.avoided = true;
                view.exhausted = true;
            }
        }
        views
    }
}

impl ControlLoop<'_> {
    pub(super) fn record_success(&mut self, id: i64, action: &Action) {
        let Some(faults) = self.state.get_mut(&id).map(|state| &mut state.faults) else { return };
        match action {
            Action::Load { worker: node, .. } | Action::Watch { node, .. } => _ = faults.refusals.remove(node),
            // The release may have made room.
            Action::Release { holder, .. } => _ = faults.exhausted.remove(holder),
            _ => {}
        }
    }

    pub(super) fn record_failure(&mut self, id: i64, action: &Action, error: &QueryNodeError) {
        // Ignore maintenance failures: an index that does not fit must not block smaller segments.
        let Some(state) = self.state.get_mut(&id).filter(|_| !action.is_maintenance()) else { return };
        let faults = &mut state.faults;
        let now = Instant::now();
        state.timer.has_failed = true;
        match error {
            _ if error.is_out_of_resources() => {
                let node = action.worker().unwrap_or(action.callee());
                if !faults.is_exhausted(node) {
                    if !matches!(action, Action::Load { cause: LoadCause::Balance, .. }) {
                        self.make_room(id, node);
                    }
                    self.mark_exhausted(id, node);
                }
            }
            QueryNodeError::SwitchTimeout(_) if injected_bug::is_active("starve-busy-delegator") => {}
            QueryNodeError::SwitchTimeout(_) if self.tracker.failure_count(id, action) >= SWITCH_TIMEOUTS_MIN => {
                faults.slow_at = Some(now)
            }
            _ => {}
        }
    }

    fn mark_exhausted(&mut self, id: i64, node: i64) {
        let is_evicting = self.awaits_eviction(id, node);
        let Some(faults) = self.state.get_mut(&id).map(|state| &mut state.faults) else { return };
        let refusals = faults.refusals.entry(node).or_default();
        *refusals = refusals.saturating_add(1);
        let long_pause = Duration::from_millis(self.config.query.exhausted_pause_ms);
        let pause = if is_evicting {
            SHORT_PAUSE
        } else if faults.keeps_refusing(node) {
            long_pause
        } else {
            SHORT_PAUSE.min(long_pause)
        };
        let now = Instant::now();
        faults.exhausted.retain(|_, until| *until > now);
        faults.exhausted.insert(node, now + pause);
    }

    /// Commits the slow-switch flag, and clears it once the last extended deadline has passed.
    pub(super) fn record_slow_switches(&mut self, id: i64, recorded: bool) {
        let Some(Faults { slow_at, has_slow_switches, .. }) = self.state.get_mut(&id).map(|s| &mut s.faults) else {
            return;
        };
        *has_slow_switches = recorded;
        let since = slow_at.or(recorded.then_some(self.started));
        let are_slow = since.is_some_and(|at| at.elapsed() < SLOW_SWITCHES_TTL + SLOW_SWITCH_DEADLINE * 2);
        if are_slow != recorded {
            self.propose(id, SetSlowSwitches { collection_id: id, are_slow });
        }
    }

    pub(super) fn switch_deadline(&self, id: i64) -> Duration {
        let faults = self.state.get(&id).map(|state| &state.faults).filter(|f| f.has_slow_switches);
        switch::deadline(faults.is_some_and(|f| f.slow_at.unwrap_or(self.started).elapsed() < SLOW_SWITCHES_TTL))
    }

    /// Returns why a plan is waiting even though no action has failed.
    pub(super) fn wait_reason(&self, id: i64, plan: &LoadPlan) -> Option<String> {
        if (plan.ready && !plan.is_lagging) || plan.stuck.is_some() {
            return plan.stuck.clone();
        }
        let dist = self.task.cache.dist(id);
        if let Some(lagging) = dist.delegators.iter().find(|d| d.shard.catching_up) {
            return Some(format!("node {} still reads old messages of {}", lagging.node, lagging.channel));
        }
        let (action, is_sent, age) = self.tracker.oldest(id).filter(|(_, _, age)| *age >= SLOW_ACTION_THRESHOLD)?;
        let status = if is_sent { "has been running" } else { "has waited behind the node's other loads" };
        Some(format!("the action to {action} {status} for {} s", age.as_secs()))
    }
}

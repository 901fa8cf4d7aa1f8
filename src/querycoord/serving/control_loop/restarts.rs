//! Defers a delegator restart until fresh reports confirm its cause, because searches fail during a restart. Nodes
//! report at different times, so a healthy delegator may appear to route to a segment that its worker lacks.

use std::collections::BTreeMap;
use std::time::Instant;

use super::super::plan::{DelegatorRestart, LoadPlan};
use super::ControlLoop;

/// The restarts in a collection's last plan, each with the time since which it has been planned continuously.
pub(super) type PendingRestarts = BTreeMap<DelegatorRestart, Instant>;

impl ControlLoop<'_> {
    /// Removes a restart from the plan unless its worker and delegator were both polled after it was first planned.
    pub(super) fn defer_restarts(&mut self, id: i64, plan: &mut LoadPlan) {
        let Some(state) = self.state.get_mut(&id) else { return };
        let previous = std::mem::take(&mut state.restarts);
        for restart in std::mem::take(&mut plan.restarts) {
            let nodes = [restart.worker, restart.action.callee()];
            let since = previous.get(&restart).copied().unwrap_or_else(|| {
                for node in &nodes {
                    if let Some(node) = self.nodes.get_mut(node) {
                        node.refresh_soon();
                    }
                }
                Instant::now()
            });
            let has_fresh_report =
                |node: &i64| self.nodes.get(node).is_some_and(|node| node.report_as_of > Some(since));
            if !nodes.iter().all(has_fresh_report) {
                plan.actions.retain(|action| *action != restart.action);
            }
            state.restarts.insert(restart, since);
        }
    }
}

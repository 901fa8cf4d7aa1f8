//! Commits how far the query nodes are with the replacement of an index, and ends it when all copies have switched.

use std::io;

use roost_state_machine::pb::store;
use roost_state_machine::state::data::task::truncate_reason;
use roost_state_machine::state::{AdvanceReplacement, ReplacementStep};

use super::super::plan::LoadPlan;
use super::super::target::QueryTarget;
use super::ControlLoop;

impl ControlLoop<'_> {
    pub(super) fn record_replacements(&mut self, id: i64, target: &QueryTarget, plan: &LoadPlan) -> io::Result<()> {
        if target.replacements.switches.is_empty() {
            return Ok(());
        }
        self.check_later(id);
        // A node that has not reported may have any copy.
        if self.views.values().any(|view| view.unreported && !view.unresponsive) {
            return Ok(());
        }
        let dist = self.task.cache.dist(id);
        let view = self.leader.view()?;
        let indexes = view.indexes_with_successors(id)?;
        let wait_reason = plan.stuck_replacement.clone().or_else(|| self.tracker.persistent_error(id));
        let wait_reason = wait_reason.or_else(|| plan.stuck.clone()).unwrap_or_default();
        for switch in &target.replacements.switches {
            // The target may be older than the end of the replacement.
            if !indexes.iter().any(|index| index.id == switch.new && index.is_switching()) {
                continue;
            }
            let copies = (dist.copies.len() + plan.missing_copies) as u64;
            let switched = dist.copies.iter().filter(|copy| switch.is_done(&copy.parts, target.segment(copy.segment)));
            let switched_copies = switched.count() as u64;
            let current = store::IndexReplacement { copies, switched_copies, wait_reason: wait_reason.clone() };
            let step = if switched_copies == copies && view.tasks().index_totals(id, switch.new)?.failed_segments == 0 {
                ReplacementStep::Switched
            } else if is_news(&view.tasks().replacement(id, switch.new)?, &current) {
                ReplacementStep::Switching { copies, switched_copies, wait_reason: current.wait_reason }
            } else {
                continue;
            };
            self.propose(id, AdvanceReplacement { collection_id: id, index_id: switch.new, step });
        }
        Ok(())
    }
}

/// Progress is committed in whole percent, so that the Raft log does not grow with the number of segments.
fn is_news(recorded: &store::IndexReplacement, current: &store::IndexReplacement) -> bool {
    let percent = |row: &store::IndexReplacement| row.switched_copies.saturating_mul(100).checked_div(row.copies);
    percent(recorded) != percent(current) || recorded.wait_reason != truncate_reason(&current.wait_reason)
}

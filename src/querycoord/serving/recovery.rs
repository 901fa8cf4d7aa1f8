//! Tracks the progress of query node recoveries for operators. The data itself is moved by each collection's plan.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use roost_state_machine::pb::serving::Recovery;

use super::report::ReportSummary;

/// Maximum number of completed recoveries to keep, and of failures to list per recovery.
const HISTORY_MAX: usize = 100;
const FAILURES_MAX: usize = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecoveryState {
    /// The node has missed a report.
    Detecting,
    Planning,
    Executing,
    Completed,
    /// Every remaining collection has failed and is being retried.
    PartiallyFailed,
}

#[derive(Default)]
struct Task {
    info: Recovery,
    is_confirmed: bool,
    /// Collections not replanned yet. `remaining` holds those that still need the node or are missing data.
    unplanned: BTreeSet<i64>,
    remaining: BTreeSet<i64>,
    failures: BTreeMap<i64, String>,
    /// When the first collection was recovered, and how many have followed. The wait before it does not count.
    pace: Option<(u64, u64)>,
}

impl Task {
    fn state(&self) -> RecoveryState {
        match self.remaining.len() {
            _ if !self.is_confirmed => RecoveryState::Detecting,
            _ if !self.unplanned.is_empty() => RecoveryState::Planning,
            0 => RecoveryState::Completed,
            remaining if remaining == self.failures.len() => RecoveryState::PartiallyFailed,
            _ => RecoveryState::Executing,
        }
    }

    fn mark_recovered(&mut self, id: i64, now_ms: u64) {
        self.remaining.remove(&id);
        let (first_ms, followers) = self.pace.map_or((now_ms, 0), |(first_ms, count)| (first_ms, count + 1));
        self.pace = Some((first_ms, followers));
    }

    fn time_left_ms(&self, now_ms: u64) -> Option<u64> {
        let (first_ms, followers) = self.pace.filter(|_| self.state() == RecoveryState::Executing)?;
        now_ms.saturating_sub(first_ms).saturating_mul(self.remaining.len() as u64).checked_div(followers)
    }

    fn to_proto(&self, now_ms: u64) -> Recovery {
        let failures = self.failures.iter().take(FAILURES_MAX).map(|(id, reason)| format!("collection {id}: {reason}"));
        let state = format!("{:?}", self.state());
        let collections_left = self.remaining.len() as u64;
        let time_left_ms = self.time_left_ms(now_ms);
        Recovery { state, collections_left, time_left_ms, failures: failures.collect(), ..self.info.clone() }
    }
}

/// The recoveries of one leader term.
#[derive(Default)]
pub struct RecoveryTracker {
    /// By node.
    active: BTreeMap<i64, Task>,
    completed: VecDeque<Recovery>,
}

impl RecoveryTracker {
    /// Records that a node may have failed.
    pub fn suspect(&mut self, node: i64, cause: String, now_ms: u64) {
        let info = Recovery { node, cause, detected_ms: now_ms, ..Recovery::default() };
        self.active.entry(node).or_insert(Task { info, ..Task::default() });
    }

    pub fn clear_suspicion(&mut self, node: i64) {
        self.active.retain(|id, task| *id != node || task.is_confirmed);
    }

    /// Starts the recovery of a node. `summary` describes the data that it held.
    pub fn confirm(&mut self, node: i64, cause: &str, summary: &ReportSummary, now_ms: u64) {
        if summary.collections.is_empty() {
            return self.clear_suspicion(node);
        }
        self.suspect(node, String::new(), now_ms);
        let Some(task) = self.active.get_mut(&node) else { return };
        if !task.is_confirmed {
            task.info.segments = summary.segments as u64;
            task.info.channels = summary.channels as u64;
        }
        task.is_confirmed = true;
        task.info.cause = cause.to_owned();
        task.unplanned.extend(summary.collections.keys());
        task.remaining.extend(summary.collections.keys());
    }

    /// Ends the recovery of a node that works again.
    pub fn mark_healthy(&mut self, node: i64, now_ms: u64) {
        if let Some(mut task) = self.active.remove(&node).filter(|task| task.is_confirmed) {
            task.info.cause.push_str("; it is back");
            self.complete(task.info, now_ms);
        }
    }

    /// Records a collection's new plan. `can_serve_without` says whether it is fully served without a given node.
    pub fn observe(&mut self, id: i64, can_serve_without: impl Fn(i64) -> bool, failure: Option<&String>, now_ms: u64) {
        let mut finished = Vec::new();
        for (node, task) in self.active.iter_mut().filter(|(_, task)| task.remaining.contains(&id)) {
            if task.unplanned.remove(&id) && task.unplanned.is_empty() {
                task.info.planned_ms = now_ms;
            }
            task.failures.remove(&id);
            if can_serve_without(*node) {
                task.mark_recovered(id, now_ms)
            } else {
                task.failures.extend(failure.map(|reason| (id, reason.clone())))
            }
            finished.extend(task.remaining.is_empty().then_some(*node));
        }
        for task in finished.iter().filter_map(|node| self.active.remove(node)).collect::<Vec<_>>() {
            self.complete(task.info, now_ms);
        }
    }

    fn complete(&mut self, info: Recovery, now_ms: u64) {
        tracing::info!(node = info.node, took_ms = now_ms.saturating_sub(info.detected_ms), "recovery completed");
        self.completed.push_back(Recovery {
            state: format!("{:?}", RecoveryState::Completed),
            completed_ms: now_ms,
            ..info
        });
        if self.completed.len() > HISTORY_MAX {
            self.completed.pop_front();
        }
    }

    pub fn is_replacing(&self, node: i64) -> bool {
        self.active.get(&node).is_some_and(|task| task.is_confirmed)
    }

    pub fn is_replacing_any(&self) -> bool {
        self.active.values().any(|task| task.is_confirmed)
    }

    pub fn any_in(&self, state: RecoveryState) -> bool {
        self.active.values().any(|task| task.state() == state)
    }

    /// Returns all recoveries, oldest first.
    pub fn list(&self, now_ms: u64) -> Vec<Recovery> {
        let mut all: Vec<_> =
            self.completed.iter().cloned().chain(self.active.values().map(|task| task.to_proto(now_ms))).collect();
        all.sort_by_key(|recovery| recovery.detected_ms);
        all
    }
}

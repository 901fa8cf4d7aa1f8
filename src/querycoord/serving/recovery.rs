//! Follows the replacement of query nodes, for operators. The plans of the collections do the work.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use roost_core::pb::serving::Recovery;

use super::report::Summary;

/// Maximum number of recoveries that are kept, and of failures that each shows.
const KEPT: usize = 100;
const FAILURES_SHOWN: usize = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// The node has missed a report.
    Detecting,
    Planning,
    Executing,
    Completed,
    /// Everything that is left has failed. It is tried again.
    PartiallyFailed,
}

#[derive(Default)]
struct Task {
    shown: Recovery,
    is_confirmed: bool,
    /// Collections without a new plan, and those that still need the node or miss data.
    unplanned: BTreeSet<i64>,
    left: BTreeSet<i64>,
    failures: BTreeMap<i64, String>,
}

impl Task {
    fn state(&self) -> State {
        match self.left.len() {
            _ if !self.is_confirmed => State::Detecting,
            _ if !self.unplanned.is_empty() => State::Planning,
            0 => State::Completed,
            left if left == self.failures.len() => State::PartiallyFailed,
            _ => State::Executing,
        }
    }

    fn show(&self) -> Recovery {
        let failures = self.failures.iter().take(FAILURES_SHOWN).map(|(id, why)| format!("collection {id}: {why}"));
        let (state, collections_left) = (format!("{:?}", self.state()), self.left.len() as u64);
        Recovery { state, collections_left, failures: failures.collect(), ..self.shown.clone() }
    }
}

/// The recoveries of one leader term.
#[derive(Default)]
pub struct Recoveries {
    /// By node.
    open: BTreeMap<i64, Task>,
    completed: VecDeque<Recovery>,
}

impl Recoveries {
    /// Records that a node may have failed.
    pub fn suspect(&mut self, node: i64, cause: String, now_ms: u64) {
        let shown = Recovery { node, cause, detected_ms: now_ms, ..Recovery::default() };
        self.open.entry(node).or_insert(Task { shown, ..Task::default() });
    }

    pub fn clear_suspicion(&mut self, node: i64) {
        self.open.retain(|id, task| *id != node || task.is_confirmed);
    }

    /// Begins to replace a node with this data.
    pub fn confirm(&mut self, node: i64, cause: &str, had: &Summary, now_ms: u64) {
        if had.collections.is_empty() {
            return self.clear_suspicion(node);
        }
        self.suspect(node, String::new(), now_ms);
        let Some(task) = self.open.get_mut(&node) else { return };
        if !task.is_confirmed {
            (task.shown.segments, task.shown.channels) = (had.segments as u64, had.channels as u64);
        }
        (task.is_confirmed, task.shown.cause) = (true, cause.to_owned());
        task.unplanned.extend(had.collections.keys());
        task.left.extend(had.collections.keys());
    }

    /// Ends the recovery of a node that works again.
    pub fn mark_healthy(&mut self, node: i64, now_ms: u64) {
        if let Some(mut task) = self.open.remove(&node).filter(|task| task.is_confirmed) {
            task.shown.cause.push_str("; it is back");
            self.complete(task.shown, now_ms);
        }
    }

    /// Records the new plan of a collection. `does_without` says whether it is fully served without a node.
    pub fn observe(&mut self, id: i64, does_without: impl Fn(i64) -> bool, failure: Option<&String>, now_ms: u64) {
        let mut ended = Vec::new();
        for (node, task) in self.open.iter_mut().filter(|(_, task)| task.left.contains(&id)) {
            if task.unplanned.remove(&id) && task.unplanned.is_empty() {
                task.shown.planned_ms = now_ms;
            }
            task.failures.remove(&id);
            match does_without(*node) {
                true => _ = task.left.remove(&id),
                false => task.failures.extend(failure.map(|why| (id, why.clone()))),
            }
            ended.extend(task.left.is_empty().then_some(*node));
        }
        for task in ended.iter().filter_map(|node| self.open.remove(node)).collect::<Vec<_>>() {
            self.complete(task.shown, now_ms);
        }
    }

    fn complete(&mut self, shown: Recovery, now_ms: u64) {
        tracing::info!(node = shown.node, took_ms = now_ms.saturating_sub(shown.detected_ms), "recovery completed");
        self.completed.push_back(Recovery { state: format!("{:?}", State::Completed), completed_ms: now_ms, ..shown });
        if self.completed.len() > KEPT {
            self.completed.pop_front();
        }
    }

    pub fn replaces(&self, node: i64) -> bool {
        self.open.get(&node).is_some_and(|task| task.is_confirmed)
    }

    pub fn any(&self, state: State) -> bool {
        self.open.values().any(|task| task.state() == state)
    }

    /// Returns all recoveries, oldest first.
    pub fn list(&self) -> Vec<Recovery> {
        let mut all: Vec<_> = self.completed.iter().cloned().chain(self.open.values().map(Task::show)).collect();
        all.sort_by_key(|recovery| recovery.detected_ms);
        all
    }
}

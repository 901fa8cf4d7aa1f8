//! Exports the latest health snapshot as the metrics `roost_health` and `roost_problems`, on every node.

use roost_platform::process::series::Series;

use super::finding::HealthState;
use super::poller::{HealthCache, HealthSnapshot};
use super::problems::{self, KINDS};

const COORDINATORS: [&str; 4] = ["rootcoord", "streamingcoord", "datacoord", "querycoord"];

pub(super) fn series(cache: &HealthCache) -> Vec<Series> {
    let Some(snapshot) = cache.snapshot.borrow().clone() else { return Vec::new() };
    let checks = states(&snapshot).into_iter().map(|(scope, name, state)| {
        (vec![("scope", scope.to_owned()), ("name", name.to_owned())], f64::from(state as u8))
    });
    let mut problems = Vec::new();
    for kind in KINDS {
        for state in problems::states(kind).iter().map(|state| state.name()) {
            let count = snapshot.problems.iter().filter(|item| item.kind == kind && item.state == state).count();
            problems.push((vec![("kind", kind.to_owned()), ("state", state.to_owned())], count as f64));
        }
    }
    let help = "State of a check of `roostctl health`: 0 is healthy, 1 degraded, 2 unhealthy";
    vec![
        Series::gauges("health", help, checks),
        Series::gauges("problems", "Problems that `roostctl problems` shows on this node", problems),
    ]
}

/// Returns the scope, name and state of each check. No coordinator works without a leader.
fn states(snapshot: &HealthSnapshot) -> Vec<(&str, &str, HealthState)> {
    let reported = snapshot
        .checks
        .iter()
        .map(|item| (item.scope.as_str(), item.name.as_str(), HealthState::from_name(&item.state)));
    let stopped = COORDINATORS.into_iter().filter(|_| snapshot.is_leaderless);
    reported.chain(stopped.map(|name| ("coordinator", name, HealthState::Unhealthy))).collect()
}

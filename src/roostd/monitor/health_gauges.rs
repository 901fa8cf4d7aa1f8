//! The metrics `roost_health` and `roost_problems`, from the latest picture. All nodes have them.

use roost_core::process::series::Series;

use super::finding::State;
use super::problems::KINDS;
use super::watch::{Picture, Watch};

const COORDINATORS: [&str; 4] = ["rootcoord", "streamingcoord", "datacoord", "querycoord"];

pub(super) fn series(watch: &Watch) -> Vec<Series> {
    let Some(picture) = watch.picture.borrow().clone() else { return Vec::new() };
    let checks = states(&picture).into_iter().map(|(scope, name, state)| {
        (vec![("scope", scope.to_owned()), ("name", name.to_owned())], f64::from(state as u8))
    });
    let mut problems = Vec::new();
    for kind in KINDS {
        for state in [State::Degraded.name(), State::Unhealthy.name()] {
            let count = picture.problems.iter().filter(|one| one.kind == kind && one.state == state).count();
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
fn states(picture: &Picture) -> Vec<(&str, &str, State)> {
    let checked = picture.checks.iter().map(|one| (one.scope.as_str(), one.name.as_str(), State::named(&one.state)));
    let stopped = COORDINATORS.into_iter().filter(|_| picture.is_leaderless);
    checked.chain(stopped.map(|name| ("coordinator", name, State::Unhealthy))).collect()
}

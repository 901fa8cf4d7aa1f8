//! The metrics `roost_health` and `roost_problems`, from the latest picture. All nodes have them.

use std::fmt;
use std::sync::Arc;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::gauge::ConstGauge;

use super::finding::State;
use super::problems::KINDS;
use super::watch::{Picture, Watch};

const COORDINATORS: [&str; 4] = ["rootcoord", "streamingcoord", "datacoord", "querycoord"];

#[derive(Debug)]
pub(super) struct HealthGauges(pub Arc<Watch>);

impl Collector for HealthGauges {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let Some(picture) = self.0.picture.borrow().clone() else { return Ok(()) };
        let help = "State of a check of `roostctl health`: 0 is healthy, 1 degraded, 2 unhealthy";
        let mut family = encoder.encode_descriptor("health", help, None, MetricType::Gauge)?;
        for (scope, name, state) in states(&picture) {
            ConstGauge::new(state as i64).encode(family.encode_family(&[("scope", scope), ("name", name)])?)?;
        }
        let help = "Problems that `roostctl problems` shows on this node";
        let mut family = encoder.encode_descriptor("problems", help, None, MetricType::Gauge)?;
        for kind in KINDS {
            for state in [State::Degraded.name(), State::Unhealthy.name()] {
                let count = picture.problems.iter().filter(|one| one.kind == kind && one.state == state).count();
                ConstGauge::new(count as i64).encode(family.encode_family(&[("kind", kind), ("state", state)])?)?;
            }
        }
        Ok(())
    }
}

/// Returns the scope, name and state of each check. No coordinator works without a leader.
fn states(picture: &Picture) -> Vec<(&str, &str, State)> {
    let checked = picture.checks.iter().map(|one| (one.scope.as_str(), one.name.as_str(), State::named(&one.state)));
    let stopped = COORDINATORS.into_iter().filter(|_| picture.is_leaderless);
    checked.chain(stopped.map(|name| ("coordinator", name, State::Unhealthy))).collect()
}

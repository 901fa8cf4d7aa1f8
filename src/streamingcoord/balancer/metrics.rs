//! Metrics of the balancer.

use std::collections::BTreeSet;
use std::time::Duration;

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;
use roost_core::cluster::replica::Replica;
use roost_core::pb::store::PChannelState;
use roost_core::process::series::Series;

/// Why the balancer plans.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    /// The node began to lead, or missed some changes.
    Begin,
    /// A node joined, left, or was drained or frozen.
    Nodes,
    /// Channels were added or lost, or an operator ordered something.
    Channels,
    /// Collections came or went.
    VChannels,
    /// All channels of the last plan have been placed.
    Settled,
    /// Something that failed may be retried.
    Retry,
    /// An operator requested a plan.
    Operator,
    /// The check interval has passed.
    Timer,
    /// The settings have changed.
    Settings,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Triggered {
    cause: &'static str,
}

/// How an assignment ended.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Ended {
    outcome: &'static str,
}

/// Counters and timings of plans and assignments.
pub struct BalancerMetrics {
    /// Streaming nodes that did not answer the last health check.
    pub(super) nodes_silent: prometheus_client::metrics::gauge::Gauge,
    triggers: Family<Triggered, Counter>,
    plan_seconds: Histogram,
    rebalances: Counter,
    rebalance_seconds: Histogram,
    vetoed: Counter,
    assignments: Family<Ended, Counter>,
    assignment_seconds: Histogram,
}

impl Default for BalancerMetrics {
    fn default() -> Self {
        BalancerMetrics {
            nodes_silent: Default::default(),
            triggers: Family::default(),
            plan_seconds: seconds(),
            rebalances: Counter::default(),
            rebalance_seconds: seconds(),
            vetoed: Counter::default(),
            assignments: Family::default(),
            assignment_seconds: seconds(),
        }
    }
}

impl Cause {
    fn name(self) -> &'static str {
        match self {
            Cause::Begin => "begin",
            Cause::Nodes => "nodes",
            Cause::Channels => "channels",
            Cause::VChannels => "vchannels",
            Cause::Settled => "settled",
            Cause::Retry => "retry",
            Cause::Operator => "operator",
            Cause::Timer => "timer",
            Cause::Settings => "settings",
        }
    }
}

/// Buckets from a tenth of a millisecond to a hundred seconds.
fn seconds() -> Histogram {
    Histogram::new(exponential_buckets(1e-4, 4.0, 11))
}

impl BalancerMetrics {
    pub fn register(&self, registry: &mut Registry) {
        registry.register("streaming_balancer_seconds", "Duration of a plan", self.plan_seconds.clone());
        registry.register("streaming_rebalances", "Plans that moved or placed channels", self.rebalances.clone());
        let took = self.rebalance_seconds.clone();
        registry.register(
            "streaming_rebalance_seconds",
            "Time from a plan until the last of its channels was placed",
            took,
        );
        registry.register("streaming_balancer_triggers", "Plans by their cause", self.triggers.clone());
        registry.register("streaming_vetoed", "Assignments that an interceptor rejected", self.vetoed.clone());
        registry.register("streaming_assignments", "Assignments that ended, by outcome", self.assignments.clone());
        let took = self.assignment_seconds.clone();
        registry.register("streaming_assignment_seconds", "Time from an order to the node's answer", took);
        let silent = self.nodes_silent.clone();
        registry.register(
            "streaming_nodes_silent",
            "Streaming nodes that did not answer the last health check",
            silent,
        );
    }

    pub(super) fn triggered(&self, causes: &BTreeSet<Cause>) {
        for cause in causes {
            self.triggers.get_or_create(&Triggered { cause: cause.name() }).inc();
        }
    }

    /// Records that all channels of one plan, or of several consecutive ones, have been placed.
    pub(super) fn rebalanced(&self, took: Duration) {
        self.rebalance_seconds.observe(took.as_secs_f64());
    }

    pub(super) fn planned(&self, took: Duration, vetoed: usize, ordered: bool) {
        self.plan_seconds.observe(took.as_secs_f64());
        self.vetoed.inc_by(vetoed as u64);
        if ordered {
            self.rebalances.inc();
        }
    }

    pub(super) fn ended(&self, outcome: &'static str, took: Duration) {
        self.assignments.get_or_create(&Ended { outcome }).inc();
        self.assignment_seconds.observe(took.as_secs_f64());
    }
}

/// Returns the number of channels in each state, according to this node.
pub fn channel_series(replica: &dyn Replica) -> Vec<Series> {
    const STATES: [(PChannelState, &str); 4] = [
        (PChannelState::Uninitialized, "uninitialized"),
        (PChannelState::Assigning, "assigning"),
        (PChannelState::Assigned, "assigned"),
        (PChannelState::Unavailable, "unavailable"),
    ];
    let Ok(rows) = replica.view().and_then(|view| view.pchannels()) else { return Vec::new() };
    let counts = STATES.map(|(state, name)| (name, rows.iter().filter(|row| row.state() == state).count() as f64));
    vec![Series::by("streaming_channels", "Physical channels by state", "state", counts)]
}

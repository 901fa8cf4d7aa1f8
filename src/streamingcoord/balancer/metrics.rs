//! Metrics of the balancer.

use std::collections::BTreeSet;
use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;
use roost_cluster::raft_node::RaftNode;
use roost_platform::process::series::Series;
use roost_state_machine::pb::store::PChannelState;

/// Why the balancer plans.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PlanTrigger {
    /// This node became leader, or missed some events.
    Begin,
    /// A node joined, left, or was drained or frozen.
    Nodes,
    /// Channels were added or lost, or an operator changed them.
    Channels,
    /// Collections were created or dropped.
    VChannels,
    /// All channels of the last plan have been placed.
    Settled,
    /// The backoff after a failure has expired.
    Retry,
    /// An operator requested a plan.
    Operator,
    /// The check interval has passed.
    Timer,
    /// The settings have changed.
    Settings,
}

/// Counters and timings of plans and assignments.
pub struct BalancerMetrics {
    /// Streaming nodes that did not respond to the last health check.
    pub(super) unresponsive_nodes: prometheus_client::metrics::gauge::Gauge,
    triggers: Family<[(&'static str, &'static str); 1], Counter>,
    plan_seconds: Histogram,
    rebalances: Counter,
    rebalance_seconds: Histogram,
    vetoed: Counter,
    assignments: Family<[(&'static str, &'static str); 1], Counter>,
    assignment_seconds: Histogram,
}

impl Default for BalancerMetrics {
    fn default() -> Self {
        BalancerMetrics {
            unresponsive_nodes: Default::default(),
            triggers: Family::default(),
            plan_seconds: duration_histogram(),
            rebalances: Counter::default(),
            rebalance_seconds: duration_histogram(),
            vetoed: Counter::default(),
            assignments: Family::default(),
            assignment_seconds: duration_histogram(),
        }
    }
}

impl PlanTrigger {
    fn name(self) -> &'static str {
        match self {
            PlanTrigger::Begin => "begin",
            PlanTrigger::Nodes => "nodes",
            PlanTrigger::Channels => "channels",
            PlanTrigger::VChannels => "vchannels",
            PlanTrigger::Settled => "settled",
            PlanTrigger::Retry => "retry",
            PlanTrigger::Operator => "operator",
            PlanTrigger::Timer => "timer",
            PlanTrigger::Settings => "settings",
        }
    }
}

/// Buckets from a tenth of a millisecond to a hundred seconds.
fn duration_histogram() -> Histogram {
    Histogram::new(exponential_buckets(1e-4, 4.0, 11))
}

impl BalancerMetrics {
    pub fn register(&self, registry: &mut Registry) {
        registry.register("streaming_balancer_seconds", "Duration of a plan", self.plan_seconds.clone());
        registry.register("streaming_rebalances", "Plans that moved or placed channels", self.rebalances.clone());
        let histogram = self.rebalance_seconds.clone();
        registry.register(
            "streaming_rebalance_seconds",
            "Time from a plan until the last of its channels was placed",
            histogram,
        );
        registry.register("streaming_balancer_triggers", "Plans by their cause", self.triggers.clone());
        registry.register("streaming_vetoed", "Assignments that an interceptor rejected", self.vetoed.clone());
        registry.register("streaming_assignments", "Assignments that ended, by outcome", self.assignments.clone());
        let histogram = self.assignment_seconds.clone();
        registry.register(
            "streaming_assignment_seconds",
            "Time from the start of an assignment to the node's response",
            histogram,
        );
        let unresponsive = self.unresponsive_nodes.clone();
        registry.register(
            "streaming_nodes_silent",
            "Streaming nodes that did not answer the last health check",
            unresponsive,
        );
    }

    pub(super) fn record_triggers(&self, causes: &BTreeSet<PlanTrigger>) {
        for cause in causes {
            self.triggers.get_or_create(&[("cause", cause.name())]).inc();
        }
    }

    /// Records that all channels of one plan, or of several consecutive ones, have been placed.
    pub(super) fn record_rebalance(&self, elapsed: Duration) {
        self.rebalance_seconds.observe(elapsed.as_secs_f64());
    }

    pub(super) fn record_plan(&self, elapsed: Duration, vetoed: usize, has_moves: bool) {
        self.plan_seconds.observe(elapsed.as_secs_f64());
        self.vetoed.inc_by(vetoed as u64);
        if has_moves {
            self.rebalances.inc();
        }
    }

    pub(super) fn record_assignment(&self, outcome: &'static str, elapsed: Duration) {
        self.assignments.get_or_create(&[("outcome", outcome)]).inc();
        self.assignment_seconds.observe(elapsed.as_secs_f64());
    }
}

/// Returns the number of channels in each state, according to this node.
pub fn channel_series(raft: &dyn RaftNode) -> Vec<Series> {
    const STATES: [(PChannelState, &str); 4] = [
        (PChannelState::Uninitialized, "uninitialized"),
        (PChannelState::Assigning, "assigning"),
        (PChannelState::Assigned, "assigned"),
        (PChannelState::Unavailable, "unavailable"),
    ];
    let Ok(rows) = raft.view().and_then(|view| view.pchannels()) else { return Vec::new() };
    let counts = STATES.map(|(state, name)| (name, rows.iter().filter(|row| row.state() == state).count() as f64));
    vec![Series::by_label("streaming_channels", "Physical channels by state", "state", counts)]
}

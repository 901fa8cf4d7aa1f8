//! The `streaming` section: pchannels and their assignment to streaming nodes (`streaming.walBalancer.*` in Milvus).

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use roost_state_machine::pb::store;
use roost_state_machine::state::engine::limits::{
    MAX_CHANNEL_PREFIX_BYTES, MAX_PCHANNELS, MAX_PCHANNELS_ADDED, MAX_WORKER_LABELS,
};
use roost_state_machine::state::streaming::pchannel::SetChannels;
use roost_state_machine::state::{ChannelNames, PCHANNELS};
use serde::{Deserialize, Serialize};

use super::balance::{Settings, Weights};
use super::validate::ErrorList;

/// More frequent checks cost too much, and a channel that hangs for minutes is an outage. The
/// operation timeout may be longer, because recovering a long WAL can take an hour.
const CHECK_INTERVAL_MS: RangeInclusive<u64> = 50..=600_000;
const OP_TIMEOUT_MS: RangeInclusive<u64> = 50..=3_600_000;
/// A sanity limit; only the ratios between weights matter.
const BALANCER_WEIGHT_MAX: f64 = 1000.0;
/// The values of Milvus' `mq.type`.
const WAL_KINDS: [&str; 4] = ["woodpecker", "kafka", "pulsar", "rocksmq"];

/// Balancer settings. They must match on all nodes, because whichever node leads uses its local values.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct StreamingConfig {
    /// Minimum number of physical channels. Existing channels are never removed.
    pub pchannels: u16,
    /// Pre-created topics to use as physical channels. Overrides `pchannels`.
    pub topics: Vec<String>,
    /// The WAL backend that streaming nodes are expected to use. If empty, any backend is accepted.
    pub wal: String,
    /// Only streaming nodes of this resource group get channels. If empty, all do.
    pub primary_resource_group: String,
    /// Whether channels move between live nodes for balance.
    pub auto_balance: bool,
    /// The name of the policy that assigns channels to nodes.
    pub balancer_policy: String,
    /// Interval between periodic runs of the balancer, and between requests for the nodes' status.
    pub balancer_check_interval_ms: u64,
    /// Assigned channels move only if this lowers the imbalance cost by more than the threshold.
    pub balancer_rebalance_threshold: f64,
    /// Maximum number of channels that are moved for balance at once.
    pub balancer_max_step: usize,
    /// A channel is not moved for balance until it has been on its node for this long.
    pub balancer_min_interval_ms: u64,
    /// A channel is not rebalanced if its WAL recovery lag exceeds this.
    pub balancer_max_recovery_lag_ms: u64,
    /// Maximum moves for balance per second; 0 for no limit.
    pub balancer_moves_per_s: f64,
    /// Weights of the terms in the balancer's cost function.
    pub balancer_weights: Weights,
    /// The balancer prefers nodes that have these labels and values.
    pub balancer_preferred_labels: BTreeMap<String, String>,
    /// Maximum time for a node to release or open a channel before another node is tried. Opening a channel recovers
    /// its WAL, and an interrupted recovery starts over, so the timeout is long.
    pub balancer_operation_timeout_ms: u64,
    /// Reassigns a node's channels as soon as its process exits, without waiting for its session to expire.
    pub fail_over_on_exit: bool,
}

impl Default for StreamingConfig {
    fn default() -> Self {
        let policy = Settings::default();
        Self {
            pchannels: PCHANNELS,
            topics: Vec::new(),
            wal: String::new(),
            primary_resource_group: String::new(),
            auto_balance: true,
            balancer_policy: "vchannelFair".to_owned(),
            balancer_check_interval_ms: 10_000,
            balancer_rebalance_threshold: policy.tolerance,
            balancer_max_step: policy.max_step,
            balancer_min_interval_ms: 300_000,
            balancer_max_recovery_lag_ms: 1000,
            balancer_moves_per_s: 0.0,
            balancer_weights: policy.weights,
            balancer_preferred_labels: policy.preferred_labels,
            balancer_operation_timeout_ms: 30 * 60 * 1000,
            fail_over_on_exit: true,
        }
    }
}

impl StreamingConfig {
    /// Returns the command that updates the stored channels to the configured ones, or `None` if they already match.
    pub fn channel_change(&self, stored: &store::Streaming) -> Option<SetChannels> {
        let count = self.pchannels.min(PCHANNELS);
        let has_count = !self.topics.is_empty() || count == stored.initial_pchannel_count();
        let is_current = has_count && self.topics == stored.topics;
        (!is_current).then(|| SetChannels { count, topics: self.topics.clone() })
    }

    pub(super) fn check(&self, errors: &mut ErrorList) {
        self.check_channels(errors);
        errors.check_range("streaming.balancer_check_interval_ms", self.balancer_check_interval_ms, CHECK_INTERVAL_MS);
        errors.check_range(
            "streaming.balancer_operation_timeout_ms",
            self.balancer_operation_timeout_ms,
            OP_TIMEOUT_MS,
        );
        errors.check_at_least("streaming.balancer_rebalance_threshold", self.balancer_rebalance_threshold, 0.0);
        errors.check_at_least("streaming.balancer_moves_per_s", self.balancer_moves_per_s, 0.0);
        for (name, weight) in self.balancer_weights.named() {
            errors.check_range(&format!("streaming.balancer_weights.{name}"), weight, 0.0..=BALANCER_WEIGHT_MAX);
        }
        let labels = self.balancer_preferred_labels.len();
        errors.check(labels <= MAX_WORKER_LABELS, "streaming.balancer_preferred_labels", || {
            format!("{labels} labels, at most {MAX_WORKER_LABELS} are allowed")
        });
    }

    fn check_channels(&self, errors: &mut ErrorList) {
        errors.check_range("streaming.pchannels", usize::from(self.pchannels), 1..=MAX_PCHANNELS);
        errors.check(self.topics.len() <= MAX_PCHANNELS_ADDED, "streaming.topics", || {
            format!("{} topics, at most {MAX_PCHANNELS_ADDED} are allowed", self.topics.len())
        });
        for topic in &self.topics {
            errors.check(ChannelNames::is_valid_topic(topic), "streaming.topics", || {
                let form = format!("1 to {MAX_CHANNEL_PREFIX_BYTES} ASCII characters without spaces");
                format!("`{topic}` must have {form}, and no `v` after its last `_`, which marks a virtual channel")
            });
        }
        let is_valid = self.wal.is_empty() || WAL_KINDS.iter().any(|kind| kind.eq_ignore_ascii_case(&self.wal));
        errors.check(is_valid, "streaming.wal", || format!("`{}` is not one of {}", self.wal, WAL_KINDS.join(", ")));
    }
}

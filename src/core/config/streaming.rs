//! Assignment of physical channels to streaming nodes. Milvus' settings `streaming.walBalancer.*`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::balance::{Settings, Weights};
use crate::state::PCHANNELS;

/// Settings of the balancer. They must be the same on all nodes, because the leader uses its own.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Streaming {
    /// Minimum number of physical channels. Existing channels are never removed.
    pub pchannels: u16,
    /// The name of the policy that assigns channels to nodes.
    pub balancer_policy: String,
    /// Interval between periodic runs of the balancer, and between requests for the nodes' status.
    pub balancer_check_interval_ms: u64,
    /// Assigned channels are moved only if this lowers the cost of the layout by more than the threshold.
    pub balancer_rebalance_threshold: f64,
    /// Maximum number of channels that are moved for balance at once.
    pub balancer_max_step: usize,
    /// A channel is not moved for balance until it has been on its node for this long.
    pub balancer_min_interval_ms: u64,
    /// A channel is not moved for balance if its log has more than this to recover.
    pub balancer_max_recovery_lag_ms: u64,
    /// Maximum moves for balance per second; 0 for no limit.
    pub balancer_moves_per_s: f64,
    /// Weights of the parts of a layout's cost.
    pub balancer_weights: Weights,
    /// Labels, with their values, that nodes with channels should have.
    pub balancer_preferred_labels: BTreeMap<String, String>,
    /// Maximum time for a node to release or to open a channel, before another node is tried. Opening a channel
    /// recovers its log, and an interrupted recovery starts over, so the timeout is long.
    pub balancer_operation_timeout_ms: u64,
    /// Moves the channels of a node whose process has exited at once, and not when its session ends.
    pub fail_over_on_exit: bool,
}

impl Default for Streaming {
    fn default() -> Self {
        let policy = Settings::default();
        Self {
            pchannels: PCHANNELS,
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

//! The `query` section: replicas, loading, and segment balancing across query nodes (`queryCoord.*` in Milvus).

use std::ops::RangeInclusive;
use std::str::FromStr;

use roost_state_machine::pb::common::LoadPriority;
use roost_state_machine::state::engine::limits::{MAX_NAME_BYTES, MAX_REPLICAS};
use roost_state_machine::state::{ClusterReplicas, LoadSettings};
use serde::{Deserialize, Serialize};

use super::validate::ErrorList;

/// Faster polling keeps the nodes busy; slower polling leaves a hung node unnoticed too long.
const REPORT_INTERVAL_MS: RangeInclusive<u64> = 50..=60_000;
/// Bounded because growing segments stay in memory during the delay.
const HANDOFF_DELAY_MS_MAX: u64 = 60_000;
const COOLDOWN_MS_MAX: u64 = 86_400_000;
/// Sanity limit for `balance_tolerance` and `global_row_factor`, which are normally below 1.
const FACTOR_MAX: f64 = 1000.0;
/// Bounded because planning each move scans all segments of the replica.
const MOVES_MAX: usize = 1024;

/// QueryCoord settings. They must match on all nodes, because whichever node leads uses its local values.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct QueryConfig {
    /// Default replica count, used if neither the load request nor a property specifies one; 0 means unset.
    pub replicas: u16,
    /// Default resource groups: either one for all replicas, or one per replica.
    pub resource_groups: Vec<String>,
    /// Whether `replicas` and `resource_groups` also override the values in a load request.
    pub force_replicas: bool,
    /// A replica uses only the streaming nodes of its own resource group.
    pub strict_group_isolation: bool,
    /// How long a load may make no progress before it is aborted.
    pub load_timeout_ms: u64,
    /// Forces `high` or `low` priority for all segment loads. If empty, the priority depends on the load's purpose.
    pub load_priority: String,
    /// How long a query node without free memory or disk gets no new data.
    pub exhausted_pause_ms: u64,
    /// Interval between polls of a query node's data distribution while no change is expected.
    pub report_interval_ms: u64,
    /// How long a growing segment keeps serving searches after its sealed replacement becomes loadable.
    pub handoff_delay_ms: u64,
    /// The balance policy, until an operator selects another one at runtime.
    pub balancer: SegmentPolicy,
    /// Whether segments and delegators are rebalanced automatically.
    pub auto_balance: bool,
    /// Whether a delegator follows its WAL when that moves to another streaming node.
    pub auto_balance_channels: bool,
    /// Cooldown after the balancer has started to move segments.
    pub balance_interval_ms: u64,
    /// Maximum number of segments of one replica that move at once.
    pub balance_max_moves: usize,
    /// Nodes count as balanced if their scores differ by less than this fraction.
    pub balance_tolerance: f64,
    /// Weight of a node's total row count, relative to its rows of the collection being balanced.
    pub global_row_factor: f64,
    /// Each vchannel gets exclusive query nodes if there are at least this many nodes per vchannel.
    pub nodes_per_channel: usize,
}

impl Default for QueryConfig {
    fn default() -> Self {
        Self {
            replicas: 0,
            resource_groups: Vec::new(),
            force_replicas: false,
            strict_group_isolation: false,
            load_timeout_ms: 600_000,
            load_priority: String::new(),
            exhausted_pause_ms: 30_000,
            report_interval_ms: 500,
            handoff_delay_ms: 3000,
            balancer: SegmentPolicy::default(),
            auto_balance: true,
            auto_balance_channels: true,
            balance_interval_ms: 0,
            balance_max_moves: 5,
            balance_tolerance: 0.05,
            global_row_factor: 0.1,
            nodes_per_channel: 3,
        }
    }
}

impl QueryConfig {
    pub fn cluster_replicas(&self) -> ClusterReplicas {
        let settings = LoadSettings { replicas: self.replicas.into(), groups: self.resource_groups.clone() };
        ClusterReplicas { settings, forced: self.force_replicas }
    }

    pub fn forced_priority(&self) -> Option<LoadPriority> {
        LoadPriority::from_str_name(&self.load_priority.trim().to_uppercase())
    }

    /// Does not check `replicas` against `resource_groups`, because operators change them one at a time.
    pub(super) fn check(&self, errors: &mut ErrorList) {
        errors.check_range("query.replicas", usize::from(self.replicas), 0..=MAX_REPLICAS);
        errors.check_range("query.balance_max_moves", self.balance_max_moves, 0..=MOVES_MAX);
        errors.check_range("query.report_interval_ms", self.report_interval_ms, REPORT_INTERVAL_MS);
        errors.check_range("query.handoff_delay_ms", self.handoff_delay_ms, 0..=HANDOFF_DELAY_MS_MAX);
        errors.check_range("query.exhausted_pause_ms", self.exhausted_pause_ms, 0..=COOLDOWN_MS_MAX);
        errors.check_range("query.balance_interval_ms", self.balance_interval_ms, 0..=COOLDOWN_MS_MAX);
        errors.check_range("query.balance_tolerance", self.balance_tolerance, 0.0..=FACTOR_MAX);
        errors.check_range("query.global_row_factor", self.global_row_factor, 0.0..=FACTOR_MAX);
        errors.check(self.load_timeout_ms > 0, "query.load_timeout_ms", || "must not be 0".to_owned());
        errors.check(self.nodes_per_channel > 0, "query.nodes_per_channel", || "must not be 0".to_owned());
        let is_priority = self.load_priority.is_empty() || self.forced_priority().is_some();
        errors.check(is_priority, "query.load_priority", || "must be `high` or `low`".to_owned());
        let groups = &self.resource_groups;
        let are_names = groups.iter().all(|name| (1..=MAX_NAME_BYTES).contains(&name.len()));
        errors.check(are_names && groups.len() <= MAX_REPLICAS, "query.resource_groups", || {
            format!("must be at most {MAX_REPLICAS} names of 1 to {MAX_NAME_BYTES} bytes")
        });
    }
}

/// The policy for balancing segments across the query nodes of a replica. `querycoord` computes the scores.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(try_from = "String", into = "&'static str")]
pub enum SegmentPolicy {
    #[default]
    ChannelLevelScore,
    Score,
    MultipleTarget,
    RowCount,
    RoundRobin,
    WeightedRoundRobin,
    LeastConnections,
    Size,
}

impl SegmentPolicy {
    pub const ALL: [Self; 8] = [
        Self::ChannelLevelScore,
        Self::Score,
        Self::MultipleTarget,
        Self::RowCount,
        Self::RoundRobin,
        Self::WeightedRoundRobin,
        Self::LeastConnections,
        Self::Size,
    ];

    /// The first five are Milvus' names.
    pub fn name(self) -> &'static str {
        match self {
            Self::ChannelLevelScore => "ChannelLevelScoreBalancer",
            Self::Score => "ScoreBasedBalancer",
            Self::MultipleTarget => "MultipleTargetBalancer",
            Self::RowCount => "RowCountBasedBalancer",
            Self::RoundRobin => "RoundRobinBalancer",
            Self::WeightedRoundRobin => "WeightedRoundRobinBalancer",
            Self::LeastConnections => "LeastConnectionsBalancer",
            Self::Size => "SizeBasedBalancer",
        }
    }
}

/// Parsing is case-insensitive, and the `Balancer` suffix is optional.
impl FromStr for SegmentPolicy {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let has_name = |policy: &Self| {
            [policy.name(), policy.name().trim_end_matches("Balancer")]
                .iter()
                .any(|name| name.eq_ignore_ascii_case(text))
        };
        let unknown = || format!("unknown policy, expected one of {}", Self::ALL.map(Self::name).join(", "));
        Self::ALL.into_iter().find(has_name).ok_or_else(unknown)
    }
}

impl TryFrom<String> for SegmentPolicy {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<SegmentPolicy> for &'static str {
    fn from(policy: SegmentPolicy) -> Self {
        policy.name()
    }
}

#[cfg(test)]
mod tests {
    use super::super::Config;
    use super::*;

    #[test]
    fn values_that_would_stop_the_loop_are_refused() {
        let wrong = [
            ("query.replicas", QueryConfig { replicas: 129, ..QueryConfig::default() }),
            ("query.resource_groups", QueryConfig { resource_groups: vec![String::new()], ..QueryConfig::default() }),
            ("query.load_timeout_ms", QueryConfig { load_timeout_ms: 0, ..QueryConfig::default() }),
            ("query.load_priority", QueryConfig { load_priority: "urgent".into(), ..QueryConfig::default() }),
            ("query.exhausted_pause_ms", QueryConfig { exhausted_pause_ms: u64::MAX, ..QueryConfig::default() }),
            ("query.report_interval_ms", QueryConfig { report_interval_ms: 0, ..QueryConfig::default() }),
            ("query.balance_tolerance", QueryConfig { balance_tolerance: f64::NAN, ..QueryConfig::default() }),
            ("query.nodes_per_channel", QueryConfig { nodes_per_channel: 0, ..QueryConfig::default() }),
        ];
        for (key, query) in wrong {
            let problems = Config { query, ..Config::dev(None).unwrap() }.validate();
            assert_eq!(Vec::from_iter(problems.into_iter().map(|problem| problem.key)), [key]);
        }
    }
}

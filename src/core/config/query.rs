//! Replicas, loads, and how sealed segments are spread over query nodes. Milvus' settings `queryCoord.*`.

use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::validate::Problems;
use crate::pb::common::LoadPriority;
use crate::state::limits::{MAX_NAME_BYTES, MAX_REPLICAS};
use crate::state::{ClusterReplicas, LoadSettings};

/// More frequent reports keep the nodes busy. With rarer ones a hung node would go unnoticed for too long.
const REPORT_INTERVAL_MS: (u64, u64) = (50, 60_000);
/// Growing segments keep their memory for so long.
const HANDOFF_DELAY_MS_MAX: u64 = 60_000;
/// A day.
const PAUSE_MS_MAX: u64 = 86_400_000;
/// Factors are relative to 1, so a larger one is a mistake.
const FACTOR_MAX: f64 = 1000.0;
/// Each move of a plan searches all segments of its replica.
const MOVES_MAX: usize = 1024;

/// Settings of QueryCoord. They must be the same on all nodes, because the leader uses its own.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Query {
    /// Replicas of a load if neither the request nor a property names a number; 0 for no setting.
    pub replicas: u16,
    /// Their resource groups: one for all, or one for each.
    pub resource_groups: Vec<String>,
    /// `replicas` and `resource_groups` also replace what a request names.
    pub force_replicas: bool,
    /// A replica uses only the streaming nodes of its own resource group.
    pub strict_group_isolation: bool,
    /// How long a load may make no progress before it is given up.
    pub load_timeout_ms: u64,
    /// `high` or `low` for all loads of segments. If empty, the purpose of each load decides.
    pub load_priority: String,
    /// How long a query node without free memory or disk gets no new data.
    pub exhausted_pause_ms: u64,
    /// Interval between requests for a query node's data, while no change is expected.
    pub report_interval_ms: u64,
    /// How long flushed rows are still searched as growing ones, once their sealed segment could be loaded.
    pub handoff_delay_ms: u64,
    /// The policy until an operator chooses another one.
    pub balancer: SegmentPolicy,
    /// Whether segments and delegators move for balance.
    pub auto_balance: bool,
    /// Whether delegators follow their logs to other streaming nodes.
    pub auto_balance_channels: bool,
    /// Pause of the balance after it has begun to move segments.
    pub balance_interval_ms: u64,
    /// Maximum number of segments of one replica that move at once.
    pub balance_max_moves: usize,
    /// Scores are even if they differ by less than this part.
    pub balance_tolerance: f64,
    /// How much the rows of all collections count beside those of the collection that is placed.
    pub global_row_factor: f64,
    /// Vchannels get their own query nodes if there are this many for each.
    pub nodes_per_channel: usize,
}

impl Default for Query {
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

impl Query {
    pub fn cluster_replicas(&self) -> ClusterReplicas {
        let settings = LoadSettings { replicas: self.replicas.into(), groups: self.resource_groups.clone() };
        ClusterReplicas { settings, forced: self.force_replicas }
    }

    pub fn forced_priority(&self) -> Option<LoadPriority> {
        LoadPriority::from_str_name(&self.load_priority.trim().to_uppercase())
    }

    /// The number of replicas and their groups need not fit together, because they are changed one after the other.
    pub(super) fn check(&self, found: &mut Problems) {
        for (key, value, (min, max)) in [
            ("query.replicas", usize::from(self.replicas), (0, MAX_REPLICAS)),
            ("query.balance_max_moves", self.balance_max_moves, (0, MOVES_MAX)),
        ] {
            found.check((min..=max).contains(&value), key, || format!("{value} must be from {min} to {max}"));
        }
        for (key, value, (min, max)) in [
            ("query.report_interval_ms", self.report_interval_ms, REPORT_INTERVAL_MS),
            ("query.handoff_delay_ms", self.handoff_delay_ms, (0, HANDOFF_DELAY_MS_MAX)),
            ("query.exhausted_pause_ms", self.exhausted_pause_ms, (0, PAUSE_MS_MAX)),
            ("query.balance_interval_ms", self.balance_interval_ms, (0, PAUSE_MS_MAX)),
        ] {
            found.check((min..=max).contains(&value), key, || format!("{value} must be from {min} to {max}"));
        }
        for (key, value) in
            [("query.balance_tolerance", self.balance_tolerance), ("query.global_row_factor", self.global_row_factor)]
        {
            found.check((0.0..=FACTOR_MAX).contains(&value), key, || format!("{value} must be from 0 to {FACTOR_MAX}"));
        }
        found.check(self.load_timeout_ms > 0, "query.load_timeout_ms", || "must not be 0".to_owned());
        found.check(self.nodes_per_channel > 0, "query.nodes_per_channel", || "must not be 0".to_owned());
        let is_priority = self.load_priority.is_empty() || self.forced_priority().is_some();
        found.check(is_priority, "query.load_priority", || "must be `high` or `low`".to_owned());
        let groups = &self.resource_groups;
        let are_names = groups.iter().all(|name| (1..=MAX_NAME_BYTES).contains(&name.len()));
        found.check(are_names && groups.len() <= MAX_REPLICAS, "query.resource_groups", || {
            format!("must be at most {MAX_REPLICAS} names of 1 to {MAX_NAME_BYTES} bytes")
        });
    }
}

/// What is kept even among the query nodes of a replica. `querycoord` computes the scores.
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
}

impl SegmentPolicy {
    pub const ALL: [Self; 7] = [
        Self::ChannelLevelScore,
        Self::Score,
        Self::MultipleTarget,
        Self::RowCount,
        Self::RoundRobin,
        Self::WeightedRoundRobin,
        Self::LeastConnections,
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
        }
    }
}

/// Ignores the case, and accepts a name without its ending `Balancer`.
impl FromStr for SegmentPolicy {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let is_meant = |policy: &Self| {
            [policy.name(), policy.name().trim_end_matches("Balancer")].iter().any(|one| one.eq_ignore_ascii_case(text))
        };
        let unknown = || format!("unknown policy, expected one of {}", Self::ALL.map(Self::name).join(", "));
        Self::ALL.into_iter().find(is_meant).ok_or_else(unknown)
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
            ("query.replicas", Query { replicas: 129, ..Query::default() }),
            ("query.resource_groups", Query { resource_groups: vec![String::new()], ..Query::default() }),
            ("query.load_timeout_ms", Query { load_timeout_ms: 0, ..Query::default() }),
            ("query.load_priority", Query { load_priority: "urgent".into(), ..Query::default() }),
            ("query.exhausted_pause_ms", Query { exhausted_pause_ms: u64::MAX, ..Query::default() }),
            ("query.report_interval_ms", Query { report_interval_ms: 0, ..Query::default() }),
            ("query.balance_tolerance", Query { balance_tolerance: f64::NAN, ..Query::default() }),
            ("query.nodes_per_channel", Query { nodes_per_channel: 0, ..Query::default() }),
        ];
        for (key, query) in wrong {
            let problems = Config { query, ..Config::dev(None).unwrap() }.problems();
            assert_eq!(Vec::from_iter(problems.into_iter().map(|problem| problem.key)), [key]);
        }
    }
}

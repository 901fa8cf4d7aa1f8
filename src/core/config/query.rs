//! How sealed segments are spread over query nodes. Milvus' setting `queryCoord.balancer`.

use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// Settings of QueryCoord. They must be the same on all nodes, because the leader uses its own.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Query {
    /// The policy until an operator chooses another one.
    pub balancer: SegmentPolicy,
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

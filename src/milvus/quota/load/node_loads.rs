//! The leader's latest load reports from Milvus nodes, and the write rate factors derived from them.

use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::{RateFactor, WriteLimits};
use crate::quota::{DISK_QUOTA_DENIAL, Denial};

/// A node's load for operators.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NodeLoadInfo {
    pub id: i64,
    /// The role's name in session keys, such as `querynode`.
    pub role: String,
    pub address: String,
    /// Used memory as a fraction of the total; `None` if not reported.
    pub memory_ratio: Option<f64>,
    /// The delay of the slowest channel; `None` without channels.
    pub time_tick_delay_ms: Option<u64>,
    /// Number of collections whose rows the node receives.
    pub collections: usize,
    /// The error of the last request, or `None` if it succeeded. Earlier metrics remain valid for a while.
    pub error: Option<String>,
}

/// The result of one polling round.
#[derive(Clone, Debug, Default)]
pub struct LoadSnapshot {
    pub factors: WriteLimits,
    pub nodes: Vec<NodeLoadInfo>,
}

/// Holds the latest snapshot on the leader. It is `None` on other nodes and before the first round.
#[derive(Debug, Default)]
pub struct NodeLoads {
    snapshot: Mutex<Option<Arc<LoadSnapshot>>>,
}

impl NodeLoads {
    pub fn latest(&self) -> Option<Arc<LoadSnapshot>> {
        self.snapshot.lock().clone()
    }

    pub(super) fn publish(&self, snapshot: Option<LoadSnapshot>) {
        *self.snapshot.lock() = snapshot.map(Arc::new);
    }

    /// The distinct denials that the state of the cluster causes. The quotas of single databases are not among them.
    pub fn denials(&self) -> Vec<Denial> {
        let Some(latest) = self.latest() else { return Vec::new() };
        let mut denials: Vec<Denial> = latest.factors.throttled.values().filter_map(RateFactor::denial).collect();
        denials.extend(latest.factors.full.cluster.then_some(DISK_QUOTA_DENIAL));
        denials.sort_unstable();
        denials.dedup();
        denials
    }
}

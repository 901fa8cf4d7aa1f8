//! The `broadcast` section: retries of WAL broadcasts and tombstone retention (`streaming.walBroadcaster.*` in Milvus).

use std::ops::RangeInclusive;

use roost_state_machine::state::engine::limits::MAX_TOMBSTONES;
use serde::{Deserialize, Serialize};

use super::validate::ErrorList;

/// More frequent sweeps find nothing new; rarer ones let finished broadcasts accumulate.
const SWEEP_INTERVAL_MS: RangeInclusive<u64> = 100..=3_600_000;

/// Broadcast settings. They must match on all nodes, because whichever node leads uses its local values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct BroadcastConfig {
    /// Retries before a broadcast that was submitted by RPC is abandoned; 0 for no limit. A broadcast is never
    /// abandoned if it announces a catalog change or may already have been appended to a WAL.
    pub max_retries: u32,
    /// Time until a failing broadcast is abandoned, with the same exceptions; 0 for no limit.
    pub timeout_ms: u64,
    /// Number of finished broadcasts that are kept to detect late duplicates.
    pub tombstone_max_count: u64,
    /// How long finished broadcasts are kept.
    pub tombstone_lifetime_ms: u64,
    /// Interval between deletions of finished broadcasts beyond these limits.
    pub sweep_interval_ms: u64,
}

impl Default for BroadcastConfig {
    fn default() -> Self {
        Self {
            max_retries: 0,
            timeout_ms: 0,
            tombstone_max_count: 8192,
            tombstone_lifetime_ms: 24 * 60 * 60 * 1000,
            sweep_interval_ms: 5 * 60 * 1000,
        }
    }
}

impl BroadcastConfig {
    pub(super) fn check(&self, errors: &mut ErrorList) {
        errors.check_range("broadcast.sweep_interval_ms", self.sweep_interval_ms, SWEEP_INTERVAL_MS);
        let count = self.tombstone_max_count;
        errors.check(count <= MAX_TOMBSTONES, "broadcast.tombstone_max_count", || {
            format!("{count} must be at most {MAX_TOMBSTONES}")
        });
    }
}

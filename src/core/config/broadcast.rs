//! Retries of broadcasts, and how long finished ones are kept. Milvus' settings `streaming.walBroadcaster.*`.

use serde::{Deserialize, Serialize};

use super::validate::Problems;
use crate::state::limits::MAX_TOMBSTONES;

/// Checking more often finds nothing new, and checking less often lets finished broadcasts accumulate.
const SWEEP_INTERVAL_MS: (u64, u64) = (100, 3_600_000);

/// Settings of broadcasts. They must be the same on all nodes, because the leader uses its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Broadcast {
    /// Attempts to reach the nodes of a caller's broadcast before it is abandoned; 0 for no limit. Broadcasts that have
    /// begun and those of the catalogue are never abandoned.
    pub max_retries: u32,
    /// Time until such a broadcast is abandoned; 0 for no limit.
    pub timeout_ms: u64,
    /// Number of finished broadcasts that are kept to recognise late copies.
    pub tombstone_max_count: u64,
    /// How long finished broadcasts are kept.
    pub tombstone_lifetime_ms: u64,
    /// Interval between deletions of finished broadcasts beyond these limits.
    pub sweep_interval_ms: u64,
}

impl Default for Broadcast {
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

impl Broadcast {
    pub(super) fn check(&self, found: &mut Problems) {
        let (min, max) = SWEEP_INTERVAL_MS;
        let interval = self.sweep_interval_ms;
        found.check((min..=max).contains(&interval), "broadcast.sweep_interval_ms", || {
            format!("{interval} must be from {min} to {max}")
        });
        let kept = self.tombstone_max_count;
        found.check(kept <= MAX_TOMBSTONES, "broadcast.tombstone_max_count", || {
            format!("{kept} must be at most {MAX_TOMBSTONES}")
        });
    }
}

//! Which compactions the leader plans, and how large their segments are. Milvus' settings `dataCoord.compaction.*` and
//! `dataCoord.segment.*`.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

/// The leader checks once a second whether a round is due.
const INTERVALS_MS: RangeInclusive<u64> = 1000..=24 * 60 * 60 * 1000;
/// Milvus' settings are in MiB, so a smaller number was copied from there.
const SEGMENT_BYTES: RangeInclusive<u64> = 1 << 20..=1 << 40;

/// Settings of compactions. They must be the same on all nodes, because the leader uses its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Compaction {
    /// Interval between rounds over all collections (dataCoord.compaction.mix.triggerInterval).
    pub interval_ms: u64,
    /// The size of a full segment (dataCoord.segment.maxSize).
    pub segment_bytes: u64,
    /// The same if all vectors have an index on disk (dataCoord.segment.diskSegmentMaxSize).
    pub disk_segment_bytes: u64,
    /// Distributes rows by the clustering key without a request (dataCoord.compaction.clustering.autoEnable).
    pub clustering: bool,
    /// Rewrites files of older formats (dataCoord.compaction.storageVersion.enabled).
    pub storage_upgrade: bool,
    /// Builds statistics of JSON fields, which make filters on them faster (common.enabledJSONShredding).
    pub json_shredding: bool,
    /// How long the first attempt of any task may run on a data node; 0: no limit. Later attempts get more time.
    pub task_timeout_ms: u64,
}

impl Default for Compaction {
    /// Milvus' defaults. It has no time limit for tasks.
    fn default() -> Self {
        Self {
            interval_ms: 60_000,
            segment_bytes: 1 << 30,
            disk_segment_bytes: 2 << 30,
            clustering: false,
            storage_upgrade: false,
            json_shredding: true,
            task_timeout_ms: 3 * 60 * 60 * 1000,
        }
    }
}

impl Compaction {
    /// Returns the invalid keys with the reasons.
    pub(super) fn faults(&self) -> impl Iterator<Item = (&'static str, String)> {
        let bounded = [
            ("compaction.interval_ms", self.interval_ms, INTERVALS_MS),
            ("compaction.segment_bytes", self.segment_bytes, SEGMENT_BYTES),
            ("compaction.disk_segment_bytes", self.disk_segment_bytes, SEGMENT_BYTES),
        ];
        let outside = bounded.into_iter().filter(|(_, value, range)| !range.contains(value));
        outside.map(|(key, value, range)| (key, format!("{value} must be from {} to {}", range.start(), range.end())))
    }
}

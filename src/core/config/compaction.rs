//! Which compactions the leader plans, and how large their segments are. Milvus' settings `dataCoord.compaction.*` and
//! `dataCoord.segment.*`.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

/// The leader checks once a second whether a round is due.
const INTERVALS_MS: RangeInclusive<u64> = 1000..=24 * 60 * 60 * 1000;
/// Milvus' settings are in MiB, so a smaller number was copied from there.
const SEGMENT_BYTES: RangeInclusive<u64> = 1 << 20..=1 << 40;

/// Settings of compactions. They must be the same on all nodes, because the leader uses its own.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Compaction {
    /// Without it, nothing is compacted, not even on request. Segments are still sorted.
    pub enabled: bool,
    /// Compacts without a request. A collection's property overrides this for merges.
    pub automatic: bool,
    /// Merges only segments whose indexes are built.
    pub only_indexed: bool,
    /// Interval between rounds over all collections.
    pub interval_ms: u64,
    /// The size of a full segment.
    pub segment_bytes: u64,
    /// The same if all vectors have an index on disk.
    pub disk_segment_bytes: u64,
    /// A segment below this part of a full one is merged with others.
    pub small_ratio: f64,
    /// A result of this part of a full segment is worth a merge.
    pub full_ratio: f64,
    /// A result that takes leftovers may have this multiple of a full segment.
    pub expansion_ratio: f64,
    /// This many small segments are merged even if the result is small again.
    pub min_segments: usize,
    /// A segment is rewritten if this part of its rows is deleted or expired.
    pub rewrite_ratio: f64,
    /// Or if it has more logs with deletes.
    pub rewrite_delete_logs: u32,
    /// Or if these logs are larger.
    pub rewrite_delete_bytes: u64,
    /// Or if its expired rows are larger.
    pub rewrite_expired_bytes: u64,
    /// Or if any row has been expired for this time.
    pub rewrite_expired_after_ms: Option<u64>,
    /// The lifetime of rows in collections without the property for it; 0: unlimited.
    pub default_ttl_ms: u64,
    /// The default is that of `common.entityExpiration`, which Milvus 3.0 ignores.
    #[serde(skip)]
    pub default_ttl_is_of_2_6: bool,
    /// Interval between rounds over the collections with level 0 segments.
    pub level0_interval_ms: u64,
    /// While deletes arrive, a compaction of level 0 waits for this many logs or bytes.
    pub level0_min_logs: u64,
    pub level0_min_bytes: u64,
    /// The most that one compaction of level 0 takes.
    pub level0_max_logs: u64,
    pub level0_max_bytes: u64,
    /// Distributes rows by the clustering key without a request.
    pub clustering: bool,
    /// Minimum time between two such clusterings of a partition.
    pub clustering_min_interval_ms: u64,
    /// After this time, any new rows are reason enough.
    pub clustering_max_interval_ms: u64,
    /// The size of new segments that is reason enough.
    pub clustering_new_bytes: u64,
    /// The usual and the largest size of clustered segments, as parts of a full one.
    pub clustering_preferred_ratio: f64,
    pub clustering_max_ratio: f64,
    /// A merge with a target size makes no segment above a node's memory divided by its factor.
    pub data_node_memory_factor: f64,
    pub query_node_memory_factor: f64,
    /// Rewrites files of older formats.
    pub storage_upgrade: bool,
    /// So many segments are rewritten for their format in each interval.
    pub storage_upgrade_segments: usize,
    pub storage_upgrade_interval_ms: u64,
    /// Builds statistics of JSON fields, which make filters on them faster.
    pub json_shredding: bool,
    /// How long the first attempt of any task may run on a data node; 0: no limit. Later attempts get more time.
    pub task_timeout_ms: u64,
    /// Tasks, and deletes that are due for a compaction, are a problem after this time.
    pub task_wait_max_ms: u64,
    /// A vchannel is unhealthy if its checkpoint is older.
    pub checkpoint_lag_max_ms: u64,
}

impl Default for Compaction {
    /// Milvus' defaults. It has no time limit for tasks.
    fn default() -> Self {
        Self {
            enabled: true,
            automatic: true,
            only_indexed: true,
            interval_ms: 60_000,
            segment_bytes: 1 << 30,
            disk_segment_bytes: 2 << 30,
            small_ratio: 0.5,
            full_ratio: 0.85,
            expansion_ratio: 1.25,
            min_segments: 3,
            rewrite_ratio: 0.2,
            rewrite_delete_logs: 200,
            rewrite_delete_bytes: 16 << 20,
            rewrite_expired_bytes: 10 << 20,
            rewrite_expired_after_ms: None,
            default_ttl_ms: 0,
            default_ttl_is_of_2_6: false,
            level0_interval_ms: 10_000,
            level0_min_logs: 10,
            level0_min_bytes: 8 << 20,
            level0_max_logs: 1000,
            level0_max_bytes: 64 << 20,
            clustering: false,
            clustering_min_interval_ms: 60 * 60 * 1000,
            clustering_max_interval_ms: 72 * 60 * 60 * 1000,
            clustering_new_bytes: 512 << 20,
            clustering_preferred_ratio: 0.8,
            clustering_max_ratio: 1.0,
            data_node_memory_factor: 4.0,
            query_node_memory_factor: 4.0,
            storage_upgrade: false,
            storage_upgrade_segments: 3,
            storage_upgrade_interval_ms: 120_000,
            json_shredding: true,
            task_timeout_ms: 3 * 60 * 60 * 1000,
            task_wait_max_ms: 60 * 60 * 1000,
            checkpoint_lag_max_ms: 15 * 60 * 1000,
        }
    }
}

impl Compaction {
    /// Returns the invalid keys with the reasons.
    pub(super) fn faults(&self) -> Vec<(&'static str, String)> {
        let bounded = [
            ("compaction.interval_ms", self.interval_ms, INTERVALS_MS),
            ("compaction.level0_interval_ms", self.level0_interval_ms, INTERVALS_MS),
            ("compaction.storage_upgrade_interval_ms", self.storage_upgrade_interval_ms, INTERVALS_MS),
            ("compaction.segment_bytes", self.segment_bytes, SEGMENT_BYTES),
            ("compaction.disk_segment_bytes", self.disk_segment_bytes, SEGMENT_BYTES),
        ];
        let ratios = [
            ("compaction.small_ratio", self.small_ratio),
            ("compaction.full_ratio", self.full_ratio),
            ("compaction.expansion_ratio", self.expansion_ratio),
            ("compaction.rewrite_ratio", self.rewrite_ratio),
            ("compaction.data_node_memory_factor", self.data_node_memory_factor),
            ("compaction.query_node_memory_factor", self.query_node_memory_factor),
        ];
        let clustering = [
            ("compaction.clustering_preferred_ratio", self.clustering_preferred_ratio),
            ("compaction.clustering_max_ratio", self.clustering_max_ratio),
        ];
        let faults = bounded.into_iter().filter_map(outside).chain(ratios.into_iter().filter_map(no_ratio));
        faults.chain(clustering.into_iter().filter_map(shreds)).collect()
    }
}

/// Returns the fault of a number that is not in its range.
pub(super) fn outside((key, value, range): (&'static str, u64, RangeInclusive<u64>)) -> Option<(&'static str, String)> {
    (!range.contains(&value)).then(|| (key, format!("{value} must be from {} to {}", range.start(), range.end())))
}

/// Returns the fault of a ratio that is negative or not finite.
pub(super) fn no_ratio((key, value): (&'static str, f64)) -> Option<(&'static str, String)> {
    (!(0.0..=f64::MAX).contains(&value)).then(|| (key, format!("{value} must be a number from 0 on")))
}

/// With a smaller part of a full segment, a clustering would make a segment for nearly every key.
fn shreds((key, value): (&'static str, f64)) -> Option<(&'static str, String)> {
    const LEAST: f64 = 0.01;
    (!(LEAST..=f64::MAX).contains(&value)).then(|| (key, format!("{value} must be a number from {LEAST} on")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn faults_name_their_keys() {
        assert_eq!(Compaction::default().faults(), []);
        let wrong = Compaction { level0_interval_ms: 0, rewrite_ratio: f64::NAN, ..Compaction::default() };
        let keys: Vec<&str> = wrong.faults().into_iter().map(|(key, _)| key).collect();
        assert_eq!(keys, ["compaction.level0_interval_ms", "compaction.rewrite_ratio"]);
    }
}

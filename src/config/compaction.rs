//! The `compaction` section: when the leader triggers compactions, and the target segment sizes. It corresponds to
//! `dataCoord.compaction.*` and `dataCoord.segment.*` in Milvus.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use super::validate::ErrorList;

/// The minimum is one second, because that is how often the leader checks whether a trigger is due.
const INTERVAL_RANGE_MS: RangeInclusive<u64> = 1000..=24 * 60 * 60 * 1000;
/// Milvus configures these sizes in MiB, so a value below the minimum was probably copied without conversion.
const SEGMENT_BYTES_RANGE: RangeInclusive<u64> = 1 << 20..=1 << 40;
/// With a smaller ratio, clustering would create a segment for nearly every key.
const CLUSTERING_RATIO_MIN: f64 = 0.01;

/// Compaction settings. They must match on all nodes, because whichever node leads uses its local values.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct CompactionConfig {
    /// If false, nothing is compacted, not even manually. Segments are still sorted.
    pub enabled: bool,
    /// Enables automatic compaction. A collection property overrides this for merges (Milvus' mix compactions).
    pub automatic: bool,
    /// Merges only segments whose indexes are built.
    pub only_indexed: bool,
    /// Interval between scans of all collections for compaction candidates.
    pub interval_ms: u64,
    /// The target segment size, called the "full size" below.
    pub segment_bytes: u64,
    /// The size of a full segment if all vector fields have a disk-based index.
    pub disk_segment_bytes: u64,
    /// A segment smaller than this fraction of the full size is merged with others.
    pub small_ratio: f64,
    /// A merge is worthwhile if its output reaches this fraction of the full size.
    pub full_ratio: f64,
    /// To absorb leftover segments, a merge output may grow to this multiple of the full size.
    pub expansion_ratio: f64,
    /// Number of small segments that triggers a merge even if the output is still small.
    pub min_segments: usize,
    /// A segment is rewritten if this fraction of its rows is deleted or expired.
    pub rewrite_ratio: f64,
    /// A segment is rewritten if it has more deltalogs than this.
    pub rewrite_delete_logs: u32,
    /// A segment is rewritten if its deltalogs exceed this size.
    pub rewrite_delete_bytes: u64,
    /// A segment is rewritten if its expired rows exceed this size.
    pub rewrite_expired_bytes: u64,
    /// A segment is rewritten if any of its rows has been expired for this long.
    pub rewrite_expired_after_ms: Option<u64>,
    /// Row TTL for collections without a TTL property; 0 for no expiry.
    pub default_ttl_ms: u64,
    /// Whether `default_ttl_ms` came from Milvus 2.6's `common.entityExpiration`, which Milvus 3.0 ignores.
    #[serde(skip)]
    pub ttl_from_milvus_2_6: bool,
    /// Interval between scans of the collections that have L0 segments.
    pub level0_interval_ms: u64,
    /// While deletes keep arriving, an L0 compaction waits for this many deltalogs or bytes.
    pub level0_min_logs: u64,
    pub level0_min_bytes: u64,
    /// Maximum input of one L0 compaction, in deltalogs and bytes.
    pub level0_max_logs: u64,
    pub level0_max_bytes: u64,
    /// Enables automatic clustering compaction, which redistributes rows by the clustering key.
    pub clustering: bool,
    /// Minimum time between two automatic clustering compactions of a partition.
    pub clustering_min_interval_ms: u64,
    /// After this time, any amount of new data triggers a clustering compaction.
    pub clustering_max_interval_ms: u64,
    /// The total size of new segments that triggers a clustering compaction.
    pub clustering_new_bytes: u64,
    /// The preferred and the maximum size of clustered segments, as fractions of the full size.
    pub clustering_preferred_ratio: f64,
    pub clustering_max_ratio: f64,
    /// A force merge (a merge with a target size) caps its segments at a node's memory divided by this factor.
    pub data_node_memory_factor: f64,
    pub query_node_memory_factor: f64,
    /// Rewrites segments whose storage version is not the one that tasks write. `None`: only to Storage V3.
    pub storage_upgrade: Option<bool>,
    /// Number of segments that are upgraded per `storage_upgrade_interval_ms`.
    pub storage_upgrade_segments: usize,
    pub storage_upgrade_interval_ms: u64,
    /// Builds statistics of JSON fields, which make filters on them faster.
    pub json_shredding: bool,
    /// How long the first attempt of any task may run on a data node; 0: no limit. Later attempts get more time.
    pub task_timeout_ms: u64,
    /// Tasks and compactable deletes that are pending for longer than this are reported as a problem.
    pub task_wait_max_ms: u64,
    /// A vchannel is unhealthy if its checkpoint lags by more than this.
    pub checkpoint_lag_max_ms: u64,
}

impl Default for CompactionConfig {
    /// Milvus' defaults, except for the task timeout, which Milvus does not have.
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
            ttl_from_milvus_2_6: false,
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
            storage_upgrade: None,
            storage_upgrade_segments: 3,
            storage_upgrade_interval_ms: 120_000,
            json_shredding: true,
            task_timeout_ms: 3 * 60 * 60 * 1000,
            task_wait_max_ms: 60 * 60 * 1000,
            checkpoint_lag_max_ms: 15 * 60 * 1000,
        }
    }
}

impl CompactionConfig {
    pub(super) fn check(&self, errors: &mut ErrorList) {
        errors.check_range("compaction.interval_ms", self.interval_ms, INTERVAL_RANGE_MS);
        errors.check_range("compaction.level0_interval_ms", self.level0_interval_ms, INTERVAL_RANGE_MS);
        errors.check_range(
            "compaction.storage_upgrade_interval_ms",
            self.storage_upgrade_interval_ms,
            INTERVAL_RANGE_MS,
        );
        errors.check_range("compaction.segment_bytes", self.segment_bytes, SEGMENT_BYTES_RANGE);
        errors.check_range("compaction.disk_segment_bytes", self.disk_segment_bytes, SEGMENT_BYTES_RANGE);
        errors.check_at_least("compaction.expansion_ratio", self.expansion_ratio, 0.0);
        errors.check_at_least("compaction.data_node_memory_factor", self.data_node_memory_factor, 0.0);
        errors.check_at_least("compaction.query_node_memory_factor", self.query_node_memory_factor, 0.0);
        errors.check_range("compaction.small_ratio", self.small_ratio, 0.0..=1.0);
        errors.check_range("compaction.full_ratio", self.full_ratio, 0.0..=1.0);
        errors.check_range("compaction.rewrite_ratio", self.rewrite_ratio, 0.0..=1.0);
        errors.check_at_least(
            "compaction.clustering_preferred_ratio",
            self.clustering_preferred_ratio,
            CLUSTERING_RATIO_MIN,
        );
        errors.check_at_least("compaction.clustering_max_ratio", self.clustering_max_ratio, CLUSTERING_RATIO_MIN);
    }
}

#[cfg(test)]
mod tests {
    use super::super::Config;
    use super::*;

    #[test]
    fn errors_name_their_keys() {
        let validate = |compaction| Config { compaction, ..Config::dev(None).unwrap() }.validate();
        assert_eq!(validate(CompactionConfig::default()), []);
        let wrong = CompactionConfig { level0_interval_ms: 0, rewrite_ratio: f64::NAN, ..CompactionConfig::default() };
        let keys: Vec<String> = validate(wrong).into_iter().map(|problem| problem.key).collect();
        assert_eq!(keys, ["compaction.level0_interval_ms", "compaction.rewrite_ratio"]);
    }
}

//! Milvus' built-in values, which count for a key that no file has.

use super::Key;

/// The taken keys whose built-in value means something else than the shipped one.
pub(super) const BUILT_IN: &[(&str, &str)] = &[
    ("minio.rootPath", ""),
    ("quotaAndLimits.enabled", "false"),
    ("dataCoord.compaction.clustering.enable", "false"),
    ("dataCoord.compaction.clustering.maxInterval", "86400"),
    ("common.bloomFilterApplyBatchSize", "10000"),
];

pub(super) fn value(key: &Key) -> &'static str {
    BUILT_IN.iter().find(|(name, _)| *name == key.name).map_or(key.shipped, |(_, value)| *value)
}

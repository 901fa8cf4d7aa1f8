//! The defaults compiled into Milvus, which apply to keys that no configuration file sets.

use super::KeySpec;

/// The mapped keys whose compiled-in default differs in meaning from the value in the shipped milvus.yaml.
pub(super) const BUILT_IN: &[(&str, &str)] = &[
    ("minio.rootPath", ""),
    ("quotaAndLimits.enabled", "false"),
    ("dataCoord.compaction.clustering.enable", "false"),
    ("dataCoord.compaction.clustering.maxInterval", "86400"),
    ("common.bloomFilterApplyBatchSize", "10000"),
];

pub(super) fn value(key: &KeySpec) -> &'static str {
    BUILT_IN.iter().find(|(name, _)| *name == key.name).map_or(key.shipped, |(_, value)| *value)
}

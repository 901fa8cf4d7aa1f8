//! Maps Milvus' DataCoord keys for segments, compaction and garbage collection to Roost settings.

use super::convert::optional_bool;
use super::{Format, KeyLookup, KeySpec};

const OBSOLETE: &str = "Milvus 2.6.20 does not use it either";
const NO_VECTOR_CLUSTERING: &str = "Roost does not cluster by a vector field";
const STREAMING_SEALS: &str = "streaming nodes allocate and seal segments, and do not read this key";

pub(super) const KEYS: &[KeySpec] = &[
    KeySpec::as_is("dataCoord.enableCompaction", "true", "compaction.enabled"),
    KeySpec::as_is("dataCoord.compaction.enableAutoCompaction", "true", "compaction.automatic"),
    KeySpec::as_is("dataCoord.compaction.indexBasedCompaction", "true", "compaction.only_indexed"),
    KeySpec::mapped("dataCoord.compaction.mix.triggerInterval", "60", "compaction.interval_ms", Format::SECONDS),
    KeySpec::mapped("dataCoord.segment.maxSize", "1024", "compaction.segment_bytes", Format::MIB),
    KeySpec::mapped("dataCoord.segment.diskSegmentMaxSize", "2048", "compaction.disk_segment_bytes", Format::MIB),
    KeySpec::as_is("dataCoord.segment.smallProportion", "0.5", "compaction.small_ratio"),
    KeySpec::as_is("dataCoord.segment.compactableProportion", "0.85", "compaction.full_ratio"),
    KeySpec::as_is("dataCoord.segment.expansionRate", "1.25", "compaction.expansion_ratio"),
    KeySpec::as_is("dataCoord.compaction.min.segment", "3", "compaction.min_segments"),
    KeySpec::as_is("dataCoord.compaction.single.ratio.threshold", "0.2", "compaction.rewrite_ratio"),
    KeySpec::as_is("dataCoord.compaction.single.deltalog.maxnum", "200", "compaction.rewrite_delete_logs"),
    KeySpec::mapped(
        "dataCoord.compaction.single.deltalog.maxsize",
        "16777216",
        "compaction.rewrite_delete_bytes",
        Format::Size(1),
    ),
    KeySpec::mapped(
        "dataCoord.compaction.single.expiredlog.maxsize",
        "10485760",
        "compaction.rewrite_expired_bytes",
        Format::Size(1),
    ),
    KeySpec::mapped(
        "dataCoord.compaction.expiry.tolerance",
        "-1",
        "compaction.rewrite_expired_after_ms",
        Format::Custom(expiry_tolerance),
    ),
    KeySpec::mapped(
        "dataCoord.compaction.levelzero.triggerInterval",
        "10",
        "compaction.level0_interval_ms",
        Format::SECONDS,
    ),
    KeySpec::as_is("dataCoord.compaction.levelzero.forceTrigger.deltalogMinNum", "10", "compaction.level0_min_logs"),
    KeySpec::as_is("dataCoord.compaction.levelzero.forceTrigger.deltalogMaxNum", "1000", "compaction.level0_max_logs"),
    KeySpec::mapped(
        "dataCoord.compaction.levelzero.forceTrigger.minSize",
        "8388608",
        "compaction.level0_min_bytes",
        Format::Size(1),
    ),
    KeySpec::mapped(
        "dataCoord.compaction.levelzero.forceTrigger.maxSize",
        "67108864",
        "compaction.level0_max_bytes",
        Format::Size(1),
    ),
    KeySpec::mapped(
        "dataCoord.compaction.clustering.enable",
        "true",
        "compaction.clustering",
        Format::Custom(if_false),
    ),
    KeySpec::mapped(
        "dataCoord.compaction.clustering.autoEnable",
        "false",
        "compaction.clustering",
        Format::Custom(auto_clustering),
    ),
    KeySpec::mapped(
        "dataCoord.compaction.clustering.minInterval",
        "3600",
        "compaction.clustering_min_interval_ms",
        Format::SECONDS,
    ),
    KeySpec::mapped(
        "dataCoord.compaction.clustering.maxInterval",
        "259200",
        "compaction.clustering_max_interval_ms",
        Format::SECONDS,
    ),
    KeySpec::mapped(
        "dataCoord.compaction.clustering.newDataSizeThreshold",
        "512m",
        "compaction.clustering_new_bytes",
        Format::SizeWithUnit,
    ),
    KeySpec::as_is(
        "dataCoord.compaction.clustering.preferSegmentSizeRatio",
        "0.8",
        "compaction.clustering_preferred_ratio",
    ),
    KeySpec::as_is("dataCoord.compaction.clustering.maxSegmentSizeRatio", "1", "compaction.clustering_max_ratio"),
    KeySpec::as_is("dataCoord.compaction.forceMerge.dataNodeMemoryFactor", "4.0", "compaction.data_node_memory_factor"),
    KeySpec::as_is(
        "dataCoord.compaction.forceMerge.queryNodeMemoryFactor",
        "4.0",
        "compaction.query_node_memory_factor",
    ),
    // No shipped file has this key, and its built-in default is false in Milvus 2.6 and true in 3.0.
    KeySpec::mapped(
        "dataCoord.compaction.storageVersion.enabled",
        "",
        "compaction.storage_upgrade",
        Format::Custom(optional_bool),
    ),
    KeySpec::as_is("dataCoord.compaction.storageVersion.rateLimitTokens", "3", "compaction.storage_upgrade_segments"),
    KeySpec::mapped(
        "dataCoord.compaction.storageVersion.rateLimitInterval",
        "120",
        "compaction.storage_upgrade_interval_ms",
        Format::SECONDS,
    ),
    KeySpec::mapped("dataCoord.compaction.channelMaxCPLag", "900", "compaction.checkpoint_lag_max_ms", Format::SECONDS),
    KeySpec::as_is("dataCoord.enableGarbageCollection", "true", "object_storage.gc_enabled"),
    KeySpec::mapped("dataCoord.gc.interval", "3600", "object_storage.gc_interval_ms", Format::SECONDS),
    KeySpec::mapped("dataCoord.gc.scanInterval", "168", "object_storage.gc_scan_interval_ms", Format::HOURS),
    KeySpec::mapped(
        "dataCoord.gc.missingTolerance",
        "86400",
        "object_storage.gc_missing_tolerance_ms",
        Format::SECONDS,
    ),
    KeySpec::mapped(
        "dataCoord.gc.dropTolerance",
        "10800",
        "object_storage.gc_drop_tolerance_ms",
        Format::TimeIfChanged(1000),
    ),
    KeySpec::unused("dataCoord.gc.removeConcurrent", "0", "object_storage.gc_files_per_s limits deletions"),
    KeySpec::unused("dataCoord.gc.slowDownCPUUsageThreshold", "0.6", "object_storage.gc_files_per_s limits deletions"),
    KeySpec::unused(
        "dataCoord.compaction.clustering.triggerInterval",
        "600",
        "every round of compaction.interval_ms looks for clusterings",
    ),
    KeySpec::unused("dataCoord.compaction.clustering.maxTrainSizeRatio", "0.8", NO_VECTOR_CLUSTERING),
    KeySpec::unused("dataCoord.compaction.clustering.maxCentroidsNum", "10240", NO_VECTOR_CLUSTERING),
    KeySpec::unused("dataCoord.compaction.clustering.minCentroidsNum", "16", NO_VECTOR_CLUSTERING),
    KeySpec::unused("dataCoord.compaction.clustering.minClusterSizeRatio", "0.01", NO_VECTOR_CLUSTERING),
    KeySpec::unused("dataCoord.compaction.clustering.maxClusterSizeRatio", "10", NO_VECTOR_CLUSTERING),
    KeySpec::unused("dataCoord.compaction.clustering.maxClusterSize", "5g", NO_VECTOR_CLUSTERING),
    KeySpec::unused("dataCoord.slot.analyzeTaskSlotUsage", "65535", NO_VECTOR_CLUSTERING),
    KeySpec::unused(
        "dataCoord.compaction.levelzero.forceSelectAllSegments",
        "false",
        "deletes always reach all segments from before a migration",
    ),
    KeySpec::unused(
        "dataCoord.compaction.maxFullSegmentThreshold",
        "100",
        "a merge with a target size groups any number of segments in one way",
    ),
    KeySpec::unused(
        "dataCoord.compaction.taskPrioritizer",
        "level",
        "sorts and compactions of level 0 always go first",
    ),
    KeySpec::unused(
        "dataCoord.compaction.taskQueueCapacity",
        "100000",
        "the queue is on disk, and a partition has at most 16 automatic merges on each shard",
    ),
    KeySpec::unused(
        "dataCoord.compaction.dropTolerance",
        "3600",
        "the record of a requested compaction is kept for a day, and others have none",
    ),
    KeySpec::unused(
        "dataCoord.compaction.gcInterval",
        "1800",
        "old records of compactions are deleted when new ones are made",
    ),
    KeySpec::unused(
        "dataCoord.dataview.forceAllIndexReady",
        "false",
        "a new segment replaces its inputs as soon as its vectors are indexed",
    ),
    KeySpec::unused("dataCoord.sortCompaction.enable", "true", "every flushed segment is sorted")
        .or(&["dataCoord.statsTask.enable"]),
    KeySpec::unused("dataCoord.segment.assignmentExpiration", "2000", STREAMING_SEALS),
    KeySpec::unused("dataCoord.segment.allocLatestExpireAttempt", "200", STREAMING_SEALS),
    KeySpec::unused("dataCoord.sealPolicy.channel.growingSegmentsMemSize", "4096", STREAMING_SEALS),
    KeySpec::unused("dataCoord.segmentFlushInterval", "2", STREAMING_SEALS),
    KeySpec::unused("dataCoord.compaction.rpcTimeout", "10", OBSOLETE),
    KeySpec::unused("dataCoord.compaction.maxParallelTaskNum", "-1", OBSOLETE),
    KeySpec::unused("dataCoord.compaction.timeout", "900", OBSOLETE),
    KeySpec::unused("dataCoord.compaction.clustering.timeout", "3600", OBSOLETE),
    KeySpec::unused("dataCoord.compaction.check.interval", "3", OBSOLETE),
    KeySpec::unused("dataCoord.compaction.global.interval", "60", OBSOLETE),
    KeySpec::unused("dataCoord.syncSegmentsInterval", "300", OBSOLETE),
    KeySpec::unused("dataCoord.channel.watchTimeoutInterval", "300", OBSOLETE),
    KeySpec::unused("dataCoord.channel.notifyChannelOperationTimeout", "5", OBSOLETE),
];

/// Converts hours to milliseconds. A negative value disables the rule.
fn expiry_tolerance(value: &str, _: &KeyLookup<'_>) -> Result<Option<String>, String> {
    if value.is_empty() {
        return Ok(Some(String::new()));
    }
    let hours: i64 = value.parse().map_err(|_| "not a whole number of hours".to_owned())?;
    let ms = u64::try_from(hours).map(|hours| hours.saturating_mul(60 * 60 * 1000));
    Ok(Some(ms.map(|ms| ms.to_string()).unwrap_or_default()))
}

/// `clustering.enable` can only turn automatic clustering off. Turning it on also requires `autoEnable`.
fn if_false(value: &str, _: &KeyLookup<'_>) -> Result<Option<String>, String> {
    Ok((value == "false").then(|| value.to_owned()))
}

fn auto_clustering(value: &str, lookup: &KeyLookup<'_>) -> Result<Option<String>, String> {
    let is_allowed = lookup("dataCoord.compaction.clustering.enable") == "true";
    Ok(Some((is_allowed && value == "true").to_string()))
}

#[cfg(test)]
mod tests {
    use crate::{Config, ConfigOverrides, ConfigSources};

    fn config_with(keys: &[(&str, &str)]) -> Config {
        let milvus = keys.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        let overrides = ConfigOverrides { milvus, ..ConfigOverrides::default() };
        ConfigSources::from_config(Config::dev(None).unwrap()).resolve(&overrides).unwrap().config
    }

    #[test]
    fn values_have_the_meaning_that_milvus_gives_them() {
        let automatic = ("dataCoord.compaction.clustering.autoEnable", "True");
        assert!(config_with(&[automatic]).compaction.clustering);
        assert!(!config_with(&[automatic, ("dataCoord.compaction.clustering.enable", "false")]).compaction.clustering);
        for (hours, ms) in [("2", Some(7_200_000)), ("0", Some(0)), ("-1", None)] {
            let config = config_with(&[("dataCoord.compaction.expiry.tolerance", hours)]);
            assert_eq!(config.compaction.rewrite_expired_after_ms, ms);
        }
        let index = config_with(&[
            ("scalarAutoIndex.params.build", r#"{"numeric": "INVERTED", "varchar": "INVERTED"}"#),
            ("knowhere.HNSW.build.M", "12"),
        ])
        .index;
        assert_eq!([&index.auto_scalar.varchar, &index.auto_scalar.int], ["INVERTED", "HYBRID"]);
        assert_eq!(index.engine_defaults("HNSW")["M"], "12");
        assert_eq!(index.engine_defaults("AISAQ")["max_degree"], "56");
    }
}

//! Maps Milvus' keys for data node tasks, imports and the DataCoord process to Roost settings.

use super::{Format, KeySpec};

const NO_POLLING: &str = "tasks begin when they are queued, and not in rounds";
const JSON_ALWAYS: &str = "every sorted segment gets its JSON statistics, after all other tasks";
const NO_CHANNELS: &str = "data nodes of Milvus 2.6 have no channels; the section streaming balances them";
const NO_NODE_BINDING: &str = "tasks go to the data nodes that have registered";
const SHARED_LISTENER: &str = "all coordinators answer at listen.internal";
const FIXED_GRPC_LIMITS: &str = "Roost's limit for messages is fixed";

pub(super) const KEYS: &[KeySpec] = &[
    KeySpec::as_is("dataCoord.slot.indexTaskSlotUsage", "64", "tasks.index_slots"),
    KeySpec::as_is("dataCoord.slot.scalarIndexTaskSlotUsage", "16", "tasks.scalar_index_slots"),
    KeySpec::as_is("dataCoord.slot.statsTaskSlotUsage", "8", "tasks.statistics_slots"),
    KeySpec::as_is("dataCoord.slot.mixCompactionUsage", "4", "tasks.merge_slots"),
    KeySpec::as_is("dataCoord.slot.clusteringCompactionUsage", "65535", "tasks.clustering_slots"),
    KeySpec::as_is("dataCoord.slot.l0DeleteCompactionUsage", "8", "tasks.level0_slots"),
    KeySpec::as_is("common.bloomFilterApplyBatchSize", "1000", "tasks.delete_batch"),
    KeySpec::mapped("dataNode.segment.binlog.maxsize", "67108864", "tasks.binlog_bytes", Format::Size(1)),
    KeySpec::as_is("dataNode.compaction.useMergeSort", "true", "tasks.merge_sort"),
    KeySpec::as_is("dataNode.compaction.maxSegmentMergeSort", "30", "tasks.merge_sort_segments"),
    KeySpec::as_is("dataCoord.compaction.preAllocateIDExpansionFactor", "10000", "tasks.ids_per_log"),
    KeySpec::as_is("common.enabledJSONShredding", "true", "compaction.json_shredding")
        .or(&["common.enabledJSONKeyStats"]),
    KeySpec::as_is("dataCoord.jsonShreddingMaxColumns", "1024", "tasks.json_max_columns")
        .or(&["dataCoord.jsonStatsMaxShreddingColumns"]),
    KeySpec::as_is("dataCoord.jsonShreddingRatioThreshold", "0.3", "tasks.json_column_ratio")
        .or(&["dataCoord.jsonStatsShreddingRatioThreshold"]),
    KeySpec::as_is("dataCoord.jsonShreddingWriteBatchSize", "81920", "tasks.json_batch_rows")
        .or(&["dataCoord.jsonStatsWriteBatchSize"]),
    KeySpec::mapped(
        "common.fileResource.mode.dataNode",
        "sync",
        "tasks.file_resources_by_task",
        Format::Custom(|mode, _| Ok(Some((mode == "ref").to_string()))),
    ),
    KeySpec::as_is("dataCoord.import.filesPerPreImportTask", "2", "tasks.import_files_per_scan"),
    KeySpec::mapped("dataCoord.import.maxSizeInMBPerImportTask", "16384", "tasks.import_task_bytes", Format::MIB),
    KeySpec::as_is("dataCoord.import.preAllocateIDExpansionFactor", "10", "tasks.import_ids_per_value"),
    KeySpec::as_is("dataCoord.import.fileNumPerSlot", "4", "tasks.import_files_per_slot"),
    KeySpec::mapped("dataCoord.import.memoryLimitPerSlot", "160", "tasks.import_slot_bytes", Format::MIB),
    KeySpec::mapped("dataNode.import.readBufferSizeInMB", "16", "tasks.import_buffer_bytes", Format::MIB),
    KeySpec::mapped("dataNode.import.readDeleteBufferSizeInMB", "16", "tasks.import_delete_buffer_bytes", Format::MIB),
    KeySpec::mapped(
        "dataNode.segment.deleteBufBytes",
        "16777216",
        "tasks.import_delete_segment_bytes",
        Format::Size(1),
    ),
    KeySpec::mapped("dataCoord.import.taskRetention", "10800", "tasks.import_retention_ms", Format::SECONDS),
    KeySpec::unused(
        "dataCoord.import.maxImportFileNumPerReq",
        "1024",
        "proxies check it, but Roost takes at most 1024 files in one import",
    ),
    KeySpec::unused("dataCoord.import.maxImportJobNum", "1024", "the limit of 1024 unfinished imports is fixed"),
    KeySpec::unused("dataCoord.import.waitForIndex", "true", "an import always waits for its indexes"),
    KeySpec::as_is("common.clusterID", "0", "milvus.cluster_id"),
    KeySpec::as_is("common.storage.useLoonFFI", "false", "tasks.storage_v3"),
    KeySpec::as_is("dataNode.storage.format", "parquet", "tasks.storage_format"),
    KeySpec::as_is("dataNode.text.inlineThreshold", "65536", "tasks.text_inline_bytes"),
    KeySpec::as_is("dataNode.text.maxLobFileBytes", "67108864", "tasks.lob_file_bytes"),
    KeySpec::as_is("dataNode.text.flushThresholdBytes", "16777216", "tasks.lob_buffer_bytes"),
    KeySpec::as_is("dataNode.compaction.lobHoleRatioThreshold", "0.3", "tasks.lob_rewrite_ratio"),
    KeySpec::unused("dataCoord.import.scheduleInterval", "2", NO_POLLING),
    KeySpec::unused("dataCoord.import.checkIntervalHigh", "2", NO_POLLING),
    KeySpec::unused("dataCoord.import.checkIntervalLow", "120", NO_POLLING),
    KeySpec::unused("dataCoord.compaction.scheduleInterval", "500", NO_POLLING),
    KeySpec::unused("dataCoord.taskCheckInterval", "60", NO_POLLING),
    KeySpec::unused("dataCoord.sortCompactionTriggerCount", "100", NO_POLLING).or(&["dataCoord.statsTaskTriggerCount"]),
    KeySpec::unused("indexCoord.scheduler.interval", "100", NO_POLLING),
    KeySpec::unused("dataCoord.jsonShreddingTriggerCount", "10", JSON_ALWAYS).or(&["dataCoord.jsonStatsTriggerCount"]),
    KeySpec::unused("dataCoord.jsonShreddingTriggerInterval", "10", JSON_ALWAYS)
        .or(&["dataCoord.jsonStatsTriggerInterval"]),
    KeySpec::unused(
        "datacoord.scheduler.taskSlowThreshold",
        "300",
        "it only causes a line in the log; see compaction.task_timeout_ms",
    ),
    KeySpec::unused(
        "dataCoord.requestTimeoutSeconds",
        "600",
        "a data node has 20 s for a call, and compaction.task_timeout_ms for its task",
    ),
    KeySpec::unused(
        "dataCoord.index.memSizeEstimateMultiplier",
        "2",
        "it concerns indexes of old versions, which lack their size in memory",
    ),
    KeySpec::unused("indexCoord.bindIndexNodeMode.enable", "false", NO_NODE_BINDING),
    KeySpec::unused("indexCoord.bindIndexNodeMode.address", "localhost:22930", NO_NODE_BINDING),
    KeySpec::unused("indexCoord.bindIndexNodeMode.withCred", "false", NO_NODE_BINDING),
    KeySpec::unused("indexCoord.bindIndexNodeMode.nodeID", "0", NO_NODE_BINDING),
    KeySpec::unused("dataCoord.autoBalance", "true", NO_CHANNELS),
    KeySpec::unused("dataCoord.checkAutoBalanceConfigInterval", "10", NO_CHANNELS),
    KeySpec::unused("dataCoord.channel.legacyVersionWithoutRPCWatch", "2.4.1", NO_CHANNELS),
    KeySpec::unused("dataCoord.channel.balanceSilentDuration", "300", NO_CHANNELS),
    KeySpec::unused("dataCoord.channel.balanceInterval", "360", NO_CHANNELS),
    KeySpec::unused("dataCoord.channel.checkInterval", "1", NO_CHANNELS),
    KeySpec::unused("dataCoord.brokerTimeout", "5000", "the coordinators share one state, and do not call each other"),
    KeySpec::unused("dataCoord.enableActiveStandby", "false", "every Roost node can take over"),
    KeySpec::unused("dataCoord.gracefulStopTimeout", "5", "Milvus 2.6 has no DataCoord of its own to stop"),
    KeySpec::unused("dataCoord.ip", "", SHARED_LISTENER),
    KeySpec::unused("dataCoord.port", "13333", SHARED_LISTENER),
    KeySpec::unused("dataCoord.grpc.serverMaxSendSize", "536870912", FIXED_GRPC_LIMITS),
    KeySpec::unused("dataCoord.grpc.serverMaxRecvSize", "268435456", FIXED_GRPC_LIMITS),
];

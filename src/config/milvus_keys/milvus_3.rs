//! The coordinator keys that Milvus 3.0 adds, and that Roost does not read.

use super::KeySpec;

const BACKFILL: &str = "Roost always backfills the output of a new function, by ordinary compactions";
const LOB_SCAN: &str = "the scan of garbage collection also deletes unused LOB files";
const EXTERNAL: &str = "Roost does not serve external collections";
const IN_RAFT_STATE: &str = "Roost keeps the records of snapshots in its state, not in the object store";
const OWN_BACKOFF: &str = "Roost has its own retry backoff";
const AUTOSCALE: &str = "Roost admits a load by the memory that query nodes have now";
const ONE_ENTRY: &str = "Roost changes segments in Raft entries, and stages no groups of changes";
const IMPORT_V3: &str = "Roost gives data nodes no tasks of ImportTaskV3";
const EACH_NODE: &str = "Roost throttles writes by the memory of single query nodes, not by their average";

pub(super) const KEYS: &[KeySpec] = &[
    KeySpec::unused("dataCoord.compaction.bumpSchemaVersion.enabled", "false", BACKFILL),
    KeySpec::unused("dataCoord.compaction.bumpSchemaVersion.triggerInterval", "20", BACKFILL),
    KeySpec::unused("dataCoord.slot.bumpSchemaVersionCompactionUsage", "1", BACKFILL),
    KeySpec::unused("dataCoord.gc.lob.enabled", "true", LOB_SCAN),
    KeySpec::unused("dataCoord.gc.lob.checkInterval", "1800", LOB_SCAN),
    KeySpec::unused("dataCoord.gc.lob.safetyWindow", "3600", LOB_SCAN),
    KeySpec::unused("dataCoord.taskRetryBackoffInterval", "1", OWN_BACKOFF),
    KeySpec::unused("dataCoord.taskRetryBackoffMaxInterval", "60", OWN_BACKOFF),
    KeySpec::unused(
        "dataCoord.index.storePathVersion",
        "0",
        "Roost keeps the paths of index files that Milvus 2.6 reads too",
    ),
    KeySpec::unused("queryCoord.enableDataDistributionDelta", "true", "Roost asks query nodes for complete reports"),
    KeySpec::unused(
        "dataCoord.compaction.levelzero.manifestUpdatePoolSize",
        "16",
        "a task writes 16 manifests at once",
    ),
    KeySpec::unused(
        "dataCoord.compaction.storageFormat.enabled",
        "false",
        "a segment changes its file format only with its next compaction",
    ),
    KeySpec::unused(
        "dataCoord.compaction.storageVersion.sessionVersionRequirement",
        "2.6.9",
        "all nodes that Roost serves read the format of its compactions",
    ),
    KeySpec::unused(
        "dataCoord.snapshot.pendingTimeout",
        "60",
        "a new leader completes an unfinished snapshot, and none has files of its own",
    ),
    KeySpec::unused("dataCoord.snapshot.refIndexLoadInterval", "60s", IN_RAFT_STATE),
    KeySpec::unused("dataCoord.snapshot.refIndexLoadTimeout", "30s", IN_RAFT_STATE),
    KeySpec::unused(
        "dataCoord.snapshot.maxCompactionProtectionSeconds",
        "604800",
        "Roost allows 7 days, and refuses a snapshot that asks for more",
    ),
    KeySpec::unused("dataCoord.snapshot.restorePinTTLSeconds", "86400", "a restore holds its snapshot until it ends"),
    KeySpec::unused("dataCoord.snapshot.exportCopyConcurrency", "16", "an export copies 8 files at once"),
    KeySpec::unused("dataCoord.snapshot.exportJobTimeout", "43200", "an export always has 12 hours"),
    KeySpec::unused("dataCoord.snapshot.exportJobRetention", "10800", "a finished export is listed for 3 hours"),
    KeySpec::unused("dataCoord.snapshot.exportMaxConcurrentJobs", "1", "two exports run at once"),
    KeySpec::unused("common.fileResource.mode.proxy", "close", "Roost sends no file resources to proxies"),
    KeySpec::unused("dataCoord.import.enableInReplicatingCluster", "false", "Roost does not replicate"),
    KeySpec::unused(
        "dataCoord.import.enableL0Import",
        "false",
        "Roost imports deletes, except into a collection with imports in two phases",
    ),
    KeySpec::unused("dataCoord.import.maxSegmentsPerCopyTask", "100", "a task of a restore copies up to 64 segments"),
    KeySpec::unused("dataCoord.copySegmentCheckInterval", "2", "a restore goes on as soon as its tasks end"),
    KeySpec::unused("dataCoord.copySegmentTaskRetention", "10800", "an ended restore is listed for 3 hours"),
    KeySpec::unused("dataCoord.copySegmentJobTimeout", "86400", "a restore has 24 hours to copy its files"),
    KeySpec::unused("dataCoord.externalCollectionCheckInterval", "10", EXTERNAL),
    KeySpec::unused("dataCoord.externalCollectionJobTimeout", "3600", EXTERNAL),
    KeySpec::unused("dataCoord.externalCollectionJobRetention", "86400", EXTERNAL),
    KeySpec::unused("dataCoord.externalCollectionDropRatioWarn", "0.9", EXTERNAL),
    KeySpec::unused("dataCoord.externalCollectionPreAllocSegments", "500000", EXTERNAL),
    KeySpec::unused("dataCoord.externalCollectionFilesPerTask", "10000", EXTERNAL),
    KeySpec::unused(
        "dataCoord.enableArraySortIndex",
        "auto",
        "Roost does not ask data nodes for sorted indexes of arrays",
    ),
    KeySpec::unused("queryCoord.autoscale.precheckEnabled", "false", AUTOSCALE),
    KeySpec::unused("queryCoord.autoscale.enabled", "false", AUTOSCALE),
    KeySpec::unused("queryCoord.autoscale.maxMemoryLimit", "0", AUTOSCALE),
    KeySpec::unused("queryCoord.autoscale.maxDiskLimit", "0", AUTOSCALE),
    KeySpec::unused("dataCoord.segmentChange.stagingTimeout", "3600", ONE_ENTRY),
    KeySpec::unused("dataCoord.segmentChange.maxMembersPerGroup", "512", ONE_ENTRY),
    KeySpec::unused("dataCoord.import.enableImportV3", "auto", IMPORT_V3),
    KeySpec::unused("dataCoord.import.fragmentSizeInMB", "128", IMPORT_V3),
    KeySpec::unused("dataCoord.import.fragmentMergeFanIn", "128", IMPORT_V3),
    KeySpec::unused("dataCoord.import.reshardResidentBucketCap", "16", IMPORT_V3),
    KeySpec::unused("dataCoord.import.reshardFlushConcurrency", "2", IMPORT_V3),
    KeySpec::unused("dataCoord.import.reshardMemoryExpansionFactor", "1.65", IMPORT_V3),
    KeySpec::unused("quotaAndLimits.limitWriting.memProtection.queryNodeMemoryAvgLowWaterLevel", "0.85", EACH_NODE),
    KeySpec::unused("quotaAndLimits.limitWriting.memProtection.queryNodeMemoryAvgHighWaterLevel", "0.95", EACH_NODE),
    KeySpec::unused("dataCoord.compaction.maxFragmentsPerGroup", "8", "Roost merges small segments by its own rules"),
    KeySpec::unused(
        "streaming.walBalancer.nodeLostGracePeriod",
        "5s",
        "Roost has its own rules for a lost streaming node",
    ),
];

//! The coordinator keys that Milvus 3.0 adds, and that Roost does not read.

use super::KeySpec;

const BACKFILL: &str = "Roost always backfills the output of a new function, by ordinary compactions";
const LOB_SCAN: &str = "the scan of garbage collection also deletes unused LOB files";
const EXTERNAL: &str = "Roost does not serve external collections";
const IN_RAFT_STATE: &str = "Roost keeps the records of snapshots in its state, not in the object store";
const OWN_BACKOFF: &str = "Roost has its own retry backoff";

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
];

//! Methods that differ from the others of their service: where they run, how large their replies are, and whether
//! proxies serve them.

use roost_core::quota::COLLECTION_WRITES;

use super::methods::Route;

pub const MILVUS: &str = "milvus.proto.milvus.MilvusService";
pub const ROOT_COORD: &str = "milvus.proto.rootcoord.RootCoord";
pub const TIMESTAMP: &str = "roost.tso.v1.Timestamp";
pub const SESSION: &str = "roost.session.v1.Session";
pub const ADMIN: &str = "roost.admin.v1.Admin";
pub(super) const DATA_COORD: &str = "milvus.proto.data.DataCoord";
/// Calls of streaming nodes. These nodes end their process on any answer that is neither a success nor a request to
/// retry.
pub(super) const REPEATABLE: &[&str] = &[
    "AllocSegment",
    "SaveBinlogPaths",
    "UpdateChannelCheckpoint",
    "DropVirtualChannel",
    "GetChannelRecoveryInfo",
    "GetSegmentInfo",
];
/// Coordinators that answer only on the leader, because they use more state than the log holds.
pub(super) const ON_THE_LEADER: &[&str] = &["milvus.proto.data.DataCoord", "milvus.proto.query.QueryCoord"];
const STREAMING_ASSIGNMENT: &str = "milvus.proto.streaming.StreamingCoordAssignmentService";

/// Writes about users, roles and grants, which both APIs have.
const ACCESS_WRITES: &[&str] = &[
    "CreateCredential",
    "UpdateCredential",
    "DeleteCredential",
    "CreateRole",
    "AlterRole",
    "DropRole",
    "OperateUserRole",
    "OperatePrivilege",
    "RestoreRBAC",
    "CreatePrivilegeGroup",
    "DropPrivilegeGroup",
    "OperatePrivilegeGroup",
];

/// Writes of the operators' API for data.
const DATA_WRITES: &[&str] = &[
    "RunCompaction",
    "CancelTask",
    "AbortImportJob",
    "StartGarbageRun",
    "PauseGarbageCollection",
    "ResumeGarbageCollection",
    "ReleaseGarbageCollection",
    "AdoptForeignFiles",
    "UndropCollection",
];

/// Methods that do not run on the called node.
pub(super) const ROUTES: &[(&str, Route, &[&str])] = &[
    // Connect returns a timestamp as the client's identifier.
    (MILVUS, Route::Leader, &["Connect", "AllocTimestamp"]),
    (MILVUS, Route::Log, COLLECTION_WRITES),
    // A flush returns a timestamp.
    (MILVUS, Route::Leader, &["Flush"]),
    (MILVUS, Route::Log, &["FlushAll"]),
    // The leader knows what query nodes hold.
    (MILVUS, Route::Leader, &["GetLoadingProgress", "GetQuerySegmentInfo", "LoadBalance"]),
    (MILVUS, Route::Leader, &["GetReplicas", "DescribeResourceGroup"]),
    (MILVUS, Route::Log, &["CreateIndex", "AlterIndex", "DropIndex", "ManualCompaction"]),
    (MILVUS, Route::Log, &["LoadCollection", "LoadPartitions", "ReleaseCollection", "ReleasePartitions"]),
    (MILVUS, Route::Log, &["CreateResourceGroup", "DropResourceGroup", "UpdateResourceGroups"]),
    (MILVUS, Route::Log, &["TransferNode", "TransferReplica"]),
    // Only the leader has the list of proxies.
    (ROOT_COORD, Route::Leader, &["AllocTimestamp", "GetQuotaMetrics", "InvalidateCollectionMetaCache"]),
    (ROOT_COORD, Route::Log, COLLECTION_WRITES),
    (ROOT_COORD, Route::Log, &["AllocID"]),
    (MILVUS, Route::Log, &["CreateDatabase", "DropDatabase", "AlterDatabase"]),
    (MILVUS, Route::Log, &["CreatePartition", "DropPartition", "CreateAlias", "DropAlias", "AlterAlias"]),
    (ROOT_COORD, Route::Log, &["CreateDatabase", "DropDatabase", "AlterDatabase"]),
    (ROOT_COORD, Route::Log, &["CreatePartition", "DropPartition", "CreateAlias", "DropAlias", "AlterAlias"]),
    (MILVUS, Route::Log, ACCESS_WRITES),
    (MILVUS, Route::Log, &["OperatePrivilegeV2", "UpdateReplicateConfiguration"]),
    ("milvus.proto.streaming.StreamingCoordBroadcastService", Route::Log, &["Broadcast", "Ack"]),
    (ROOT_COORD, Route::Log, ACCESS_WRITES),
    ("roost.access.v1.Access", Route::Log, &["SetCondition", "LimitCollections"]),
    ("roost.catalog.v1.Catalog", Route::Log, &["CreateCollection", "AlterCollection", "DropCollection"]),
    (STREAMING_ASSIGNMENT, Route::Log, &["UpdateWALBalancePolicy", "UpdateReplicateConfiguration"]),
    // These calls use the leader's balancer.
    ("roost.streaming.v1.Streaming", Route::Leader, &["Plan", "DescribeBroadcast", "Balance"]),
    ("roost.streaming.v1.Streaming", Route::Log, &["MoveChannel", "AbandonBroadcast"]),
    ("roost.data.v1.Data", Route::Log, DATA_WRITES),
    ("roost.serving.v1.Serving", Route::Leader, &["ListLoads", "PlanLoad", "ListRecoveries"]),
    ("roost.serving.v1.Serving", Route::Log, &["SetBalance"]),
    ("roost.backup.v1.Backups", Route::Log, &["StartBackup", "RemoveBackup"]),
    ("roost.backup.v1.Backups", Route::Leader, &["ListBackups", "VerifyBackup"]),
    ("roost.monitor.v1.Monitor", Route::Leader, &["CheckHealth"]),
    (TIMESTAMP, Route::Leader, &["Allocate"]),
    (SESSION, Route::Log, &["Register", "Leave", "Drain", "Freeze"]),
    // Only the leader has the loads.
    (SESSION, Route::Leader, &["List"]),
    (
        ADMIN,
        Route::Once,
        &["MemberAdd", "MemberPromote", "MemberMove", "MemberRemove", "MemberReplace", "LeaderTransfer", "AlarmDisarm"],
    ),
    (ADMIN, Route::Leader, &["TsoNow"]),
];

/// Methods that wait while a channel changes its node. Without a deadline they get the longest time, not the usual one.
pub(super) const PATIENT: &[&str] = &["Flush", "FlushAll"];

/// Methods that only proxies serve, and whether each may be repeated if its outcome is unknown.
pub(super) const PROXIED: &[(&str, bool)] = &[
    ("Insert", false),
    ("Delete", false),
    ("Upsert", false),
    ("Search", true),
    ("HybridSearch", true),
    ("Query", true),
    ("CalcDistance", true),
    ("RunAnalyzer", true),
    ("Import", false),
    ("GetImportState", true),
    ("ListImportTasks", true),
];

/// Methods whose replies grow with the contents of the cluster. Few of them run at once.
pub(super) const LISTINGS: &[(&str, &[&str])] = &[
    (MILVUS, &["ShowCollections", "BatchDescribeCollection", "ListDatabases", "ListAliases", "ShowPartitions"]),
    (
        ROOT_COORD,
        &[
            "ShowCollections",
            "ShowCollectionIDs",
            "GetPChannelInfo",
            "ListDatabases",
            "ListAliases",
            "ShowPartitions",
            "ShowPartitionsInternal",
        ],
    ),
    (MILVUS, ACCESS_LISTINGS),
    (ROOT_COORD, ACCESS_LISTINGS),
    (ROOT_COORD, &["ListPolicy", "GetQuotaMetrics"]),
    (SESSION, &["List"]),
];
const ACCESS_LISTINGS: &[&str] = &["ListCredUsers", "SelectRole", "SelectUser", "SelectGrant", "BackupRBAC"];

/// Packages of the etcd v3 API.
pub(super) const ETCD: &[&str] = &["etcdserverpb", "v3lockpb", "v3electionpb"];
/// Methods that wait for other clients.
pub(super) const ETCD_WAITS: &[(&str, &str)] = &[("v3lockpb.Lock", "Lock"), ("v3electionpb.Election", "Campaign")];
/// Streams that have an end of their own. A stopping node waits for them.
pub(super) const ETCD_TRANSFERS: &[(&str, &str)] = &[("etcdserverpb.Maintenance", "Snapshot")];

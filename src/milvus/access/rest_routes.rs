//! The routes of the REST API of Milvus 2.6 and 3.0, each with the gRPC method whose access rule it has. Those of
//! external collections are missing, because Roost has none.

/// The methods on rows. For them a proxy applies the same rules as Roost.
const ROW_METHODS: [&str; 6] = ["Delete", "HybridSearch", "Insert", "Query", "Search", "Upsert"];
const V1: &str = "v1";
const V2: &str = "v2/vectordb";

/// The route `/<version>/<name>`.
#[derive(Clone, Copy, Debug)]
pub struct RestRoute {
    pub version: &'static str,
    pub name: &'static str,
    /// A method of MilvusService.
    pub method: &'static str,
}

impl RestRoute {
    pub fn find(path: &str) -> Option<Self> {
        let path = path.strip_prefix('/')?;
        let is_match = |route: &RestRoute| {
            path.strip_prefix(route.version).and_then(|rest| rest.strip_prefix('/')) == Some(route.name)
        };
        REST_ROUTES.iter().copied().find(is_match)
    }

    pub fn is_v1(self) -> bool {
        self.version == V1
    }

    pub fn is_for_rows(self) -> bool {
        ROW_METHODS.contains(&self.method)
    }
}

const fn v1(name: &'static str, method: &'static str) -> RestRoute {
    RestRoute { version: V1, name, method }
}

const fn v2(name: &'static str, method: &'static str) -> RestRoute {
    RestRoute { version: V2, name, method }
}

/// Descriptions have the rule of GetReplicas, any grant on the collection, which DescribeCollection's handler applies
/// by itself. Routes that answer for any segment or collection have that of GetMetrics.
pub const REST_ROUTES: &[RestRoute] = &[
    v1("vector/collections", "ShowCollections"),
    v1("vector/collections/create", "CreateCollection"),
    v1("vector/collections/describe", "GetReplicas"),
    v1("vector/collections/drop", "DropCollection"),
    v1("vector/delete", "Delete"),
    v1("vector/get", "Query"),
    v1("vector/insert", "Insert"),
    v1("vector/query", "Query"),
    v1("vector/search", "Search"),
    v1("vector/upsert", "Upsert"),
    v2("aliases/alter", "AlterAlias"),
    v2("aliases/create", "CreateAlias"),
    v2("aliases/describe", "DescribeAlias"),
    v2("aliases/drop", "DropAlias"),
    v2("aliases/list", "ListAliases"),
    v2("collections/add_function", "AddCollectionFunction"),
    v2("collections/add_function_field", "AlterCollectionSchema"),
    v2("collections/alter_function", "AlterCollectionFunction"),
    v2("collections/alter_properties", "AlterCollection"),
    v2("collections/compact", "ManualCompaction"),
    v2("collections/create", "CreateCollection"),
    v2("collections/describe", "GetReplicas"),
    v2("collections/drop", "DropCollection"),
    v2("collections/drop_function", "DropCollectionFunction"),
    v2("collections/drop_function_field", "AlterCollectionSchema"),
    v2("collections/drop_properties", "AlterCollection"),
    v2("collections/fields/add", "AddCollectionField"),
    v2("collections/fields/alter_properties", "AlterCollectionField"),
    v2("collections/fields/drop", "AlterCollectionSchema"),
    v2("collections/flush", "Flush"),
    v2("collections/get_compaction_state", "GetCompactionState"),
    v2("collections/get_load_state", "GetLoadState"),
    v2("collections/get_stats", "GetCollectionStatistics"),
    v2("collections/has", "HasCollection"),
    v2("collections/list", "ShowCollections"),
    v2("collections/load", "LoadCollection"),
    v2("collections/refresh_load", "LoadCollection"),
    v2("collections/release", "ReleaseCollection"),
    v2("collections/rename", "RenameCollection"),
    v2("collections/struct_fields/add", "AddCollectionStructField"),
    v2("collections/truncate", "TruncateCollection"),
    v2("common/run_analyzer", "RunAnalyzer"),
    v2("databases/alter", "AlterDatabase"),
    v2("databases/alter_properties", "AlterDatabase"),
    v2("databases/create", "CreateDatabase"),
    v2("databases/describe", "DescribeDatabase"),
    v2("databases/drop", "DropDatabase"),
    v2("databases/drop_properties", "AlterDatabase"),
    v2("databases/list", "ListDatabases"),
    v2("entities/advanced_search", "HybridSearch"),
    v2("entities/delete", "Delete"),
    v2("entities/get", "Query"),
    v2("entities/hybrid_search", "HybridSearch"),
    v2("entities/insert", "Insert"),
    v2("entities/query", "Query"),
    v2("entities/search", "Search"),
    v2("entities/upsert", "Upsert"),
    v2("file_resources/add", "AddFileResource"),
    v2("file_resources/list", "ListFileResources"),
    v2("file_resources/remove", "RemoveFileResource"),
    v2("indexes/alter_properties", "AlterIndex"),
    v2("indexes/create", "CreateIndex"),
    v2("indexes/describe", "DescribeIndex"),
    v2("indexes/drop", "DropIndex"),
    v2("indexes/drop_properties", "AlterIndex"),
    v2("indexes/list", "DescribeIndex"),
    v2("jobs/import/abort", "GetImportState"),
    v2("jobs/import/commit", "GetImportState"),
    v2("jobs/import/create", "Import"),
    v2("jobs/import/describe", "GetImportState"),
    v2("jobs/import/get_progress", "GetImportState"),
    v2("jobs/import/list", "ListImportTasks"),
    v2("jobs/snapshot/describe", "GetRestoreSnapshotState"),
    v2("jobs/snapshot/export", "ExportSnapshot"),
    v2("jobs/snapshot/export/describe", "GetExportSnapshotState"),
    v2("jobs/snapshot/list", "ListRestoreSnapshotJobs"),
    v2("jobs/snapshot/restore_external", "RestoreExternalSnapshot"),
    v2("partitions/create", "CreatePartition"),
    v2("partitions/drop", "DropPartition"),
    v2("partitions/get_stats", "GetPartitionStatistics"),
    v2("partitions/has", "HasPartition"),
    v2("partitions/list", "ShowPartitions"),
    v2("partitions/load", "LoadPartitions"),
    v2("partitions/release", "ReleasePartitions"),
    v2("privilege_groups/add_privileges_to_group", "OperatePrivilegeGroup"),
    v2("privilege_groups/create", "CreatePrivilegeGroup"),
    v2("privilege_groups/drop", "DropPrivilegeGroup"),
    v2("privilege_groups/list", "ListPrivilegeGroups"),
    v2("privilege_groups/remove_privileges_from_group", "OperatePrivilegeGroup"),
    v2("quotacenter/describe", "GetMetrics"),
    v2("resource_groups/alter", "UpdateResourceGroups"),
    v2("resource_groups/create", "CreateResourceGroup"),
    v2("resource_groups/describe", "DescribeResourceGroup"),
    v2("resource_groups/drop", "DropResourceGroup"),
    v2("resource_groups/list", "ListResourceGroups"),
    v2("resource_groups/transfer_replica", "TransferReplica"),
    v2("roles/alter", "AlterRole"),
    v2("roles/create", "CreateRole"),
    v2("roles/describe", "SelectGrant"),
    v2("roles/drop", "DropRole"),
    v2("roles/grant_privilege", "OperatePrivilege"),
    v2("roles/grant_privilege_v2", "OperatePrivilegeV2"),
    v2("roles/list", "SelectRole"),
    v2("roles/revoke_privilege", "OperatePrivilege"),
    v2("roles/revoke_privilege_v2", "OperatePrivilegeV2"),
    v2("segments/describe", "GetMetrics"),
    v2("snapshots/create", "CreateSnapshot"),
    v2("snapshots/describe", "DescribeSnapshot"),
    v2("snapshots/drop", "DropSnapshot"),
    v2("snapshots/list", "ListSnapshots"),
    v2("snapshots/pin", "PinSnapshotData"),
    v2("snapshots/restore", "RestoreSnapshot"),
    v2("snapshots/unpin", "UnpinSnapshotData"),
    v2("users/create", "CreateCredential"),
    v2("users/describe", "SelectUser"),
    v2("users/drop", "DeleteCredential"),
    v2("users/grant_role", "OperateUserRole"),
    v2("users/list", "ListCredUsers"),
    v2("users/revoke_role", "OperateUserRole"),
    v2("users/update_password", "UpdateCredential"),
];

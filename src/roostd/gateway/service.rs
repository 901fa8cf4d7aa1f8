//! The MilvusService method table. `local` runs on the receiving node, `leader` on the leader, and `write` on the
//! leader under a request id that deduplicates retries. `proxied` calls go to a Milvus proxy if there is one.
//!
//! Unlike Milvus, Roost also rate-limits alias calls and the alteration of collections and indexes; otherwise a client
//! that may create nothing could still alter everything. As in Milvus, user and role calls are not rate-limited.

use roost_cluster::method_table::ApiKind;
use roost_cluster::rpc::handler::service;
use roost_milvus::MILVUS_VERSION;
use roost_milvus::schema::RequestOrigin;
use roost_state_machine::pb::common;
use roost_state_machine::pb::internal::RateType;
use roost_state_machine::pb::milvus::milvus_service_server::MilvusService;
use roost_state_machine::pb::milvus::{
    AddCollectionFieldRequest, AddCollectionFunctionRequest, AddCollectionStructFieldRequest, AddFileResourceRequest,
    AllocTimestampRequest, AllocTimestampResponse, AlterAliasRequest, AlterCollectionFieldRequest,
    AlterCollectionFunctionRequest, AlterCollectionRequest, AlterCollectionSchemaRequest,
    AlterCollectionSchemaResponse, AlterDatabaseRequest, AlterIndexRequest, AlterRoleRequest, BackupRbacMetaRequest,
    BackupRbacMetaResponse, BatchDescribeCollectionRequest, BatchDescribeCollectionResponse, BoolResponse,
    CalcDistanceRequest, CalcDistanceResults, CheckHealthRequest, CheckHealthResponse, ComponentStates, ConnectRequest,
    ConnectResponse, CreateAliasRequest, CreateCollectionRequest, CreateCredentialRequest, CreateDatabaseRequest,
    CreateIndexRequest, CreatePartitionRequest, CreatePrivilegeGroupRequest, CreateResourceGroupRequest,
    CreateRoleRequest, DeleteCredentialRequest, DeleteRequest, DescribeAliasRequest, DescribeAliasResponse,
    DescribeCollectionRequest, DescribeCollectionResponse, DescribeDatabaseRequest, DescribeDatabaseResponse,
    DescribeIndexRequest, DescribeIndexResponse, DescribeResourceGroupRequest, DescribeResourceGroupResponse,
    DropAliasRequest, DropCollectionFunctionRequest, DropCollectionRequest, DropDatabaseRequest, DropIndexRequest,
    DropPartitionRequest, DropPrivilegeGroupRequest, DropResourceGroupRequest, DropRoleRequest, DummyRequest,
    DummyResponse, FlushAllRequest, FlushAllResponse, FlushRequest, FlushResponse, GetCollectionStatisticsRequest,
    GetCollectionStatisticsResponse, GetCompactionPlansRequest, GetCompactionPlansResponse, GetCompactionStateRequest,
    GetCompactionStateResponse, GetComponentStatesRequest, GetFlushAllStateRequest, GetFlushAllStateResponse,
    GetFlushStateRequest, GetFlushStateResponse, GetImportStateRequest, GetImportStateResponse,
    GetIndexBuildProgressRequest, GetIndexBuildProgressResponse, GetIndexStateRequest, GetIndexStateResponse,
    GetIndexStatisticsRequest, GetIndexStatisticsResponse, GetLoadStateRequest, GetLoadStateResponse,
    GetLoadingProgressRequest, GetLoadingProgressResponse, GetMetricsRequest, GetMetricsResponse,
    GetPartitionStatisticsRequest, GetPartitionStatisticsResponse, GetPersistentSegmentInfoRequest,
    GetPersistentSegmentInfoResponse, GetQuerySegmentInfoRequest, GetQuerySegmentInfoResponse, GetReplicasRequest,
    GetReplicasResponse, GetReplicateConfigurationRequest, GetReplicateConfigurationResponse, GetVersionRequest,
    GetVersionResponse, HasCollectionRequest, HasPartitionRequest, HybridSearchRequest, ImportRequest, ImportResponse,
    InsertRequest, ListAliasesRequest, ListAliasesResponse, ListCredUsersRequest, ListCredUsersResponse,
    ListDatabasesRequest, ListDatabasesResponse, ListFileResourcesRequest, ListFileResourcesResponse,
    ListImportTasksRequest, ListImportTasksResponse, ListPrivilegeGroupsRequest, ListPrivilegeGroupsResponse,
    ListResourceGroupsRequest, ListResourceGroupsResponse, LoadBalanceRequest, LoadCollectionRequest,
    LoadPartitionsRequest, ManualCompactionRequest, ManualCompactionResponse, MutationResult,
    OperatePrivilegeGroupRequest, OperatePrivilegeRequest, OperatePrivilegeV2Request, OperateUserRoleRequest,
    QueryRequest, QueryResults, RegisterLinkRequest, RegisterLinkResponse, ReleaseCollectionRequest,
    ReleasePartitionsRequest, RemoveFileResourceRequest, RenameCollectionRequest, ReplicateMessageRequest,
    ReplicateMessageResponse, RestoreRbacMetaRequest, RunAnalyzerRequest, RunAnalyzerResponse, SearchRequest,
    SearchResults, SelectGrantRequest, SelectGrantResponse, SelectRoleRequest, SelectRoleResponse, SelectUserRequest,
    SelectUserResponse, ShowCollectionsRequest, ShowCollectionsResponse, ShowPartitionsRequest, ShowPartitionsResponse,
    TransferNodeRequest, TransferReplicaRequest, TruncateCollectionRequest, TruncateCollectionResponse,
    UpdateCredentialRequest, UpdateReplicateConfigurationRequest, UpdateResourceGroupsRequest, UpsertRequest,
};
use roost_state_machine::pb::{feder, milvus};

use super::Gateway;
use super::retired::retired;

service! {
    impl MilvusService for Gateway;
    name = "milvus.proto.milvus.MilvusService";
    api = ApiKind::Milvus;

    get_version(GetVersionRequest) -> GetVersionResponse:
        local("GetVersion").unaudited() => raw |this, _| {
            let version = this.catalog.milvus_version().unwrap_or_else(|_| MILVUS_VERSION.to_owned());
            GetVersionResponse { status: Some(common::Status::default()), version }
        };
    check_health(CheckHealthRequest) -> CheckHealthResponse:
        local("CheckHealth").unaudited() => raw |this, request| this.health.check(request).await;
    get_component_states(GetComponentStatesRequest) -> ComponentStates:
        local("GetComponentStates").unaudited() => raw |this, _| {
            ComponentStates { subcomponent_states: Vec::new(), ..this.health.component_states("proxy") }
        };
    dummy(DummyRequest) -> DummyResponse:
        local("Dummy").unaudited() => raw |_, request| Gateway::dummy(request.get_ref());
    get_metrics(GetMetricsRequest) -> GetMetricsResponse:
        local("GetMetrics").unaudited() => |this, request| this.operations.system_metrics(request);
    // These two allocate a timestamp, which only the leader can do.
    connect(ConnectRequest) -> ConnectResponse:
        leader("Connect").unaudited() => |this, request| this.connect_client(request);
    alloc_timestamp(AllocTimestampRequest) -> AllocTimestampResponse:
        leader("AllocTimestamp").unaudited() => |this, request| this.next_timestamp(request);

    // Collections.
    create_collection(CreateCollectionRequest) -> common::Status:
        write("CreateCollection").rate(RateType::DdlCollection) =>
        |this, request| this.catalog.create_collection(request);
    drop_collection(DropCollectionRequest) -> common::Status:
        write("DropCollection").rate(RateType::DdlCollection) => |this, request| this.catalog.drop_collection(request);
    has_collection(HasCollectionRequest) -> BoolResponse:
        local("HasCollection").unaudited() => |this, request| this.has_collection(request);
    describe_collection(DescribeCollectionRequest) -> DescribeCollectionResponse:
        local("DescribeCollection").unaudited() => |this, request| this.describe_if_visible(request);
    show_collections(ShowCollectionsRequest) -> ShowCollectionsResponse:
        local("ShowCollections").unaudited().listing() => |this, request| this.show_visible_collections(request);
    batch_describe_collection(BatchDescribeCollectionRequest) -> BatchDescribeCollectionResponse:
        local("BatchDescribeCollection").unaudited().listing() => |this, request| this.batch_describe_visible(request);
    get_collection_statistics(GetCollectionStatisticsRequest) -> GetCollectionStatisticsResponse:
        local("GetCollectionStatistics").unaudited() => |this, request| this.catalog.collection_statistics(request);
    alter_collection(AlterCollectionRequest) -> common::Status:
        write("AlterCollection").rate(RateType::DdlCollection) => |this, request| this.alter_collection(request);
    alter_collection_field(AlterCollectionFieldRequest) -> common::Status:
        write("AlterCollectionField").rate(RateType::DdlCollection) =>
        |this, request| this.alter_collection_field(request);
    add_collection_field(AddCollectionFieldRequest) -> common::Status:
        write("AddCollectionField").rate(RateType::DdlCollection) => |this, request| this.add_collection_field(request);
    add_collection_struct_field(AddCollectionStructFieldRequest) -> common::Status:
        write("AddCollectionStructField").rate(RateType::DdlCollection) =>
        |this, request| this.add_collection_struct_field(request);
    alter_collection_schema(AlterCollectionSchemaRequest) -> AlterCollectionSchemaResponse:
        write("AlterCollectionSchema").rate(RateType::DdlCollection) =>
        |this, request| this.alter_collection_schema(request);
    add_collection_function(AddCollectionFunctionRequest) -> common::Status:
        write("AddCollectionFunction").rate(RateType::DdlCollection) =>
        |this, request| this.catalog.add_collection_function(request, RequestOrigin::Client);
    alter_collection_function(AlterCollectionFunctionRequest) -> common::Status:
        write("AlterCollectionFunction").rate(RateType::DdlCollection) =>
        |this, request| this.catalog.alter_collection_function(request, RequestOrigin::Client);
    drop_collection_function(DropCollectionFunctionRequest) -> common::Status:
        write("DropCollectionFunction").rate(RateType::DdlCollection) =>
        |this, request| this.catalog.drop_collection_function(request);
    truncate_collection(TruncateCollectionRequest) -> TruncateCollectionResponse:
        write("TruncateCollection").rate(RateType::DdlCollection) => |this, request| this.truncate_collection(request);
    rename_collection(RenameCollectionRequest) -> common::Status:
        write("RenameCollection").rate(RateType::DdlCollection) => |this, request| this.rename_collection(request);

    // Partitions.
    create_partition(CreatePartitionRequest) -> common::Status:
        write("CreatePartition").rate(RateType::DdlPartition) => |this, request| this.create_partition(request);
    drop_partition(DropPartitionRequest) -> common::Status:
        write("DropPartition").rate(RateType::DdlPartition) => |this, request| this.drop_partition(request);
    has_partition(HasPartitionRequest) -> BoolResponse:
        local("HasPartition").unaudited() => |this, request| this.has_partition(request);
    show_partitions(ShowPartitionsRequest) -> ShowPartitionsResponse:
        local("ShowPartitions").unaudited().listing() => |this, request| this.show_partitions(request);
    get_partition_statistics(GetPartitionStatisticsRequest) -> GetPartitionStatisticsResponse:
        local("GetPartitionStatistics").unaudited() => |this, request| this.catalog.partition_statistics(request);

    // Aliases.
    create_alias(CreateAliasRequest) -> common::Status:
        write("CreateAlias").rate(RateType::DdlCollection) => |this, request| this.create_alias(request);
    drop_alias(DropAliasRequest) -> common::Status:
        write("DropAlias").rate(RateType::DdlCollection) => |this, request| this.catalog.drop_alias(request);
    alter_alias(AlterAliasRequest) -> common::Status:
        write("AlterAlias").rate(RateType::DdlCollection) => |this, request| this.alter_alias(request);
    describe_alias(DescribeAliasRequest) -> DescribeAliasResponse:
        local("DescribeAlias").unaudited() => |this, request| this.describe_alias(request);
    list_aliases(ListAliasesRequest) -> ListAliasesResponse:
        local("ListAliases").unaudited().listing() => |this, request| this.list_aliases(request);

    // Databases.
    create_database(CreateDatabaseRequest) -> common::Status:
        write("CreateDatabase").rate(RateType::Ddldb) => |this, request| this.catalog.create_database(request);
    drop_database(DropDatabaseRequest) -> common::Status:
        write("DropDatabase").rate(RateType::Ddldb) => |this, request| this.catalog.drop_database(request);
    list_databases(ListDatabasesRequest) -> ListDatabasesResponse:
        local("ListDatabases").unaudited().listing() => |this, request| this.list_visible_databases(request);
    describe_database(DescribeDatabaseRequest) -> DescribeDatabaseResponse:
        local("DescribeDatabase").unaudited() => |this, request| this.describe_visible_database(request);
    alter_database(AlterDatabaseRequest) -> common::Status:
        write("AlterDatabase").rate(RateType::Ddldb) => |this, request| this.alter_database(request);

    // Replication, users, roles and grants.
    update_replicate_configuration(UpdateReplicateConfigurationRequest) -> common::Status:
        write("UpdateReplicateConfiguration") => |this, request| this.update_replication(request);
    get_replicate_configuration(GetReplicateConfigurationRequest) -> GetReplicateConfigurationResponse:
        local("GetReplicateConfiguration").unaudited() => |this, request| this.replication.get(&request.call);
    create_credential(CreateCredentialRequest) -> common::Status:
        write("CreateCredential") => |this, request| this.accounts.create_credential(request);
    update_credential(UpdateCredentialRequest) -> common::Status:
        write("UpdateCredential") => |this, request| this.accounts.update_credential(request);
    delete_credential(DeleteCredentialRequest) -> common::Status:
        write("DeleteCredential") => |this, request| this.accounts.delete_credential(request);
    list_cred_users(ListCredUsersRequest) -> ListCredUsersResponse:
        local("ListCredUsers").unaudited().listing() => |this, request| this.accounts.list_users(request);
    create_role(CreateRoleRequest) -> common::Status:
        write("CreateRole") => |this, request| this.accounts.create_role(request);
    alter_role(AlterRoleRequest) -> common::Status:
        write("AlterRole") => |this, request| this.accounts.alter_role(request);
    drop_role(DropRoleRequest) -> common::Status:
        write("DropRole") => |this, request| this.accounts.drop_role(request);
    operate_user_role(OperateUserRoleRequest) -> common::Status:
        write("OperateUserRole") => |this, request| this.accounts.operate_user_role(request);
    select_role(SelectRoleRequest) -> SelectRoleResponse:
        local("SelectRole").unaudited().listing() => |this, request| this.accounts.select_role(request);
    select_user(SelectUserRequest) -> SelectUserResponse:
        local("SelectUser").unaudited().listing() => |this, request| this.accounts.select_user(request);
    operate_privilege(OperatePrivilegeRequest) -> common::Status:
        write("OperatePrivilege") => |this, request| this.accounts.operate_privilege(request);
    operate_privilege_v2(OperatePrivilegeV2Request) -> common::Status:
        write("OperatePrivilegeV2") => |this, request| this.accounts.operate_privilege_v2(request);
    select_grant(SelectGrantRequest) -> SelectGrantResponse:
        local("SelectGrant").unaudited().listing() => |this, request| this.accounts.select_grant(request);
    backup_rbac(BackupRbacMetaRequest) -> BackupRbacMetaResponse:
        local("BackupRBAC").listing() => |this, request| this.accounts.backup(request);
    restore_rbac(RestoreRbacMetaRequest) -> common::Status:
        write("RestoreRBAC") => |this, request| this.accounts.restore(request);
    create_privilege_group(CreatePrivilegeGroupRequest) -> common::Status:
        write("CreatePrivilegeGroup") => |this, request| this.accounts.create_privilege_group(request);
    drop_privilege_group(DropPrivilegeGroupRequest) -> common::Status:
        write("DropPrivilegeGroup") => |this, request| this.accounts.drop_privilege_group(request);
    list_privilege_groups(ListPrivilegeGroupsRequest) -> ListPrivilegeGroupsResponse:
        local("ListPrivilegeGroups").unaudited() => |this, request| this.accounts.list_privilege_groups(request);
    operate_privilege_group(OperatePrivilegeGroupRequest) -> common::Status:
        write("OperatePrivilegeGroup") => |this, request| this.accounts.operate_privilege_group(request);

    // Indexes.
    create_index(CreateIndexRequest) -> common::Status:
        write("CreateIndex").rate(RateType::DdlIndex) => |this, request| this.create_index(request);
    alter_index(AlterIndexRequest) -> common::Status:
        write("AlterIndex").rate(RateType::DdlIndex) => |this, request| this.datacoord.alter_index(request);
    drop_index(DropIndexRequest) -> common::Status:
        write("DropIndex").rate(RateType::DdlIndex) => |this, request| this.datacoord.drop_index(request);
    describe_index(DescribeIndexRequest) -> DescribeIndexResponse:
        local("DescribeIndex").unaudited() => |this, request| this.datacoord.describe_index(request);
    get_index_statistics(GetIndexStatisticsRequest) -> GetIndexStatisticsResponse:
        local("GetIndexStatistics").unaudited() => |this, request| this.datacoord.index_statistics(request);
    get_index_state(GetIndexStateRequest) -> GetIndexStateResponse:
        local("GetIndexState").unaudited() => |this, request| this.datacoord.index_state(request);
    get_index_build_progress(GetIndexBuildProgressRequest) -> GetIndexBuildProgressResponse:
        local("GetIndexBuildProgress").unaudited() => |this, request| this.datacoord.index_progress(request);

    // Load and release.
    load_collection(LoadCollectionRequest) -> common::Status:
        write("LoadCollection").rate(RateType::DdlCollection) =>
        |this, request| this.querycoord.load_collection(request);
    load_partitions(LoadPartitionsRequest) -> common::Status:
        write("LoadPartitions").rate(RateType::DdlPartition) =>
        |this, request| this.querycoord.load_partitions(request);
    release_collection(ReleaseCollectionRequest) -> common::Status:
        write("ReleaseCollection").rate(RateType::DdlCollection) =>
        |this, request| this.querycoord.release_collection(request);
    release_partitions(ReleasePartitionsRequest) -> common::Status:
        write("ReleasePartitions").rate(RateType::DdlPartition) =>
        |this, request| this.querycoord.release_partitions(request);
    // The leader knows what query nodes hold.
    get_loading_progress(GetLoadingProgressRequest) -> GetLoadingProgressResponse:
        leader("GetLoadingProgress").unaudited() => |this, request| this.querycoord.loading_progress(request);
    get_load_state(GetLoadStateRequest) -> GetLoadStateResponse:
        local("GetLoadState").unaudited() => |this, request| this.querycoord.load_state(request);
    get_replicas(GetReplicasRequest) -> GetReplicasResponse:
        leader("GetReplicas").unaudited() => |this, request| this.querycoord.replicas_by_name(request);
    // Flush allocates a timestamp, so it runs on the leader.
    flush(FlushRequest) -> FlushResponse:
        leader("Flush").unaudited().long_timeout().rate(RateType::DdlFlush) =>
        |this, request| this.rate_limited_flush(request);
    get_flush_state(GetFlushStateRequest) -> GetFlushStateResponse:
        local("GetFlushState").unaudited() => |this, request| this.datacoord.flush_state(request);
    flush_all(FlushAllRequest) -> FlushAllResponse:
        write("FlushAll").long_timeout() => |this, request| this.datacoord.flush_all(request);
    get_flush_all_state(GetFlushAllStateRequest) -> GetFlushAllStateResponse:
        local("GetFlushAllState").unaudited() => |this, request| this.datacoord.flush_all_state(request);
    get_persistent_segment_info(GetPersistentSegmentInfoRequest) -> GetPersistentSegmentInfoResponse:
        local("GetPersistentSegmentInfo").unaudited() => |this, request| this.datacoord.persistent_segments(request);
    get_query_segment_info(GetQuerySegmentInfoRequest) -> GetQuerySegmentInfoResponse:
        leader("GetQuerySegmentInfo").unaudited() => |this, request| this.querycoord.segments(request);

    // The data plane.
    insert(InsertRequest) -> MutationResult:
        local("Insert").unaudited().proxied() => |this, request| this.reject_rows(request);
    delete(DeleteRequest) -> MutationResult:
        local("Delete").unaudited().proxied() => |this, request| this.reject_rows(request);
    upsert(UpsertRequest) -> MutationResult:
        local("Upsert").unaudited().proxied() => |this, request| this.reject_rows(request);
    search(SearchRequest) -> SearchResults:
        local("Search").unaudited().proxied().idempotent() => |this, request| this.reject_rows(request);
    hybrid_search(HybridSearchRequest) -> SearchResults:
        local("HybridSearch").unaudited().proxied().idempotent() => |this, request| this.reject_rows(request);
    query(QueryRequest) -> QueryResults:
        local("Query").unaudited().proxied().idempotent() => |this, request| this.reject_rows(request);
    calc_distance(CalcDistanceRequest) -> CalcDistanceResults:
        local("CalcDistance").unaudited().proxied().idempotent() => |_, _| retired("CalcDistance deprecated");
    run_analyzer(RunAnalyzerRequest) -> RunAnalyzerResponse:
        local("RunAnalyzer").unaudited().proxied().idempotent() => |this, request| this.querycoord.analyze(request);

    manual_compaction(ManualCompactionRequest) -> ManualCompactionResponse:
        write("ManualCompaction").rate(RateType::DdlCompaction) => |this, request| this.compact(request);
    create_snapshot(milvus::CreateSnapshotRequest) -> common::Status:
        write("CreateSnapshot") => |this, request| this.datacoord.create_snapshot_by_name(request);
    drop_snapshot(milvus::DropSnapshotRequest) -> common::Status:
        write("DropSnapshot") => |this, request| this.datacoord.drop_snapshot_by_name(request);
    list_snapshots(milvus::ListSnapshotsRequest) -> milvus::ListSnapshotsResponse:
        local("ListSnapshots").unaudited() => |this, request| this.datacoord.list_snapshots_by_name(request);
    describe_snapshot(milvus::DescribeSnapshotRequest) -> milvus::DescribeSnapshotResponse:
        local("DescribeSnapshot").unaudited() => |this, request| this.datacoord.describe_snapshot_by_name(request);
    restore_snapshot(milvus::RestoreSnapshotRequest) -> milvus::RestoreSnapshotResponse:
        write("RestoreSnapshot").rate(RateType::DdlCollection) =>
        |this, request| this.datacoord.restore_snapshot_by_name(request);
    get_restore_snapshot_state(milvus::GetRestoreSnapshotStateRequest) -> milvus::GetRestoreSnapshotStateResponse:
        local("GetRestoreSnapshotState").unaudited() => |this, request| this.datacoord.restore_state_by_name(request);
    list_restore_snapshot_jobs(milvus::ListRestoreSnapshotJobsRequest) -> milvus::ListRestoreSnapshotJobsResponse:
        local("ListRestoreSnapshotJobs").unaudited() => |this, request| this.datacoord.restore_jobs_by_name(request);
    restore_external_snapshot(milvus::RestoreExternalSnapshotRequest) -> milvus::RestoreExternalSnapshotResponse:
        write("RestoreExternalSnapshot").rate(RateType::DdlCollection) =>
        |this, request| this.datacoord.restore_bundle_for_client(request);
    export_snapshot(milvus::ExportSnapshotRequest) -> milvus::ExportSnapshotResponse:
        write("ExportSnapshot") => |this, request| this.datacoord.export_snapshot_by_name(request);
    get_export_snapshot_state(milvus::GetExportSnapshotStateRequest) -> milvus::GetExportSnapshotStateResponse:
        local("GetExportSnapshotState").unaudited() => |this, request| this.datacoord.export_state_for_client(request);
    pin_snapshot_data(milvus::PinSnapshotDataRequest) -> milvus::PinSnapshotDataResponse:
        write("PinSnapshotData") => |this, request| this.datacoord.pin_snapshot_by_name(request);
    unpin_snapshot_data(milvus::UnpinSnapshotDataRequest) -> common::Status:
        write("UnpinSnapshotData") => |this, request| this.datacoord.unpin_snapshot_for_client(request);
    get_compaction_state(GetCompactionStateRequest) -> GetCompactionStateResponse:
        local("GetCompactionState").unaudited() => |this, request| this.datacoord.compaction_state(request);
    get_compaction_state_with_plans(GetCompactionPlansRequest) -> GetCompactionPlansResponse:
        local("GetCompactionStateWithPlans").unaudited() => |this, request| this.datacoord.compaction_plans(request);
    import(ImportRequest) -> ImportResponse:
        local("Import").unaudited().proxied() => |this, request| this.reject_import(request);
    get_import_state(GetImportStateRequest) -> GetImportStateResponse:
        local("GetImportState").unaudited().proxied().idempotent() => |this, request| this.reject_import_state(request);
    list_import_tasks(ListImportTasksRequest) -> ListImportTasksResponse:
        local("ListImportTasks").unaudited().proxied().idempotent() => |this, request| this.import_tasks(request);
    load_balance(LoadBalanceRequest) -> common::Status:
        leader("LoadBalance") => |this, request| this.querycoord.load_balance(request);
    create_resource_group(CreateResourceGroupRequest) -> common::Status:
        write("CreateResourceGroup") => |this, request| this.create_resource_group(request);
    drop_resource_group(DropResourceGroupRequest) -> common::Status:
        write("DropResourceGroup") => |this, request| this.querycoord.drop_group(request);
    update_resource_groups(UpdateResourceGroupsRequest) -> common::Status:
        write("UpdateResourceGroups") => |this, request| this.querycoord.update_groups_checked(request);
    transfer_node(TransferNodeRequest) -> common::Status:
        write("TransferNode") => |this, request| this.querycoord.transfer_node_checked(request);
    transfer_replica(TransferReplicaRequest) -> common::Status:
        write("TransferReplica") => |this, request| this.querycoord.transfer_replica(request);
    list_resource_groups(ListResourceGroupsRequest) -> ListResourceGroupsResponse:
        local("ListResourceGroups").unaudited() => |this, request| this.querycoord.list_groups(request);
    describe_resource_group(DescribeResourceGroupRequest) -> DescribeResourceGroupResponse:
        leader("DescribeResourceGroup").unaudited() => |this, request| this.querycoord.describe_group(request);

    // Obsolete calls, answered as Milvus does.
    register_link(RegisterLinkRequest) -> RegisterLinkResponse:
        local("RegisterLink").unaudited() => |this, _| this.register_link();
    replicate_message(ReplicateMessageRequest) -> ReplicateMessageResponse:
        local("ReplicateMessage") => |_, _| retired("not supported in streaming mode");
    list_indexed_segment(feder::ListIndexedSegmentRequest) -> feder::ListIndexedSegmentResponse:
        local("ListIndexedSegment").unaudited() => |_, _| retired("unimp");
    describe_segment_index_data(feder::DescribeSegmentIndexDataRequest) -> feder::DescribeSegmentIndexDataResponse:
        local("DescribeSegmentIndexData").unaudited() => |_, _| retired("unimp");

    // File resources.
    add_file_resource(AddFileResourceRequest) -> common::Status:
        write("AddFileResource") => |this, request| this.add_resource(request);
    remove_file_resource(RemoveFileResourceRequest) -> common::Status:
        write("RemoveFileResource") => |this, request| this.remove_resource(request);
    list_file_resources(ListFileResourcesRequest) -> ListFileResourcesResponse:
        local("ListFileResources").unaudited() => |this, request| this.list_resources(request);
}

//! One handler for each method. Their routes are in `methods`.

use std::sync::Arc;

use roost_core::access::{Accounts, PolicyCache, Visibility};
use roost_core::admin::operations::Operations;
use roost_core::admin::readiness::Health;
use roost_core::cluster::call_error::CallError;
use roost_core::cluster::leader::tso::Oracle;
use roost_core::pb::common::{self, ServerInfo};
use roost_core::pb::milvus::milvus_service_server::MilvusService;
use roost_core::pb::milvus::{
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
use roost_core::pb::{feder, milvus, store};
use roost_core::quota::Gate;
use roost_core::rpc::handler::{CallContext, handlers};
use roost_core::schema::Origin;
use roost_core::{MILVUS_VERSION, VERSION};
use roost_datacoord::DataCoord;
use roost_querycoord::QueryCoord;
use roost_rootcoord::{Catalog, Lister, Listing, RootCoordService};
use roost_streamingcoord::broadcast::Replication;
use tonic::{Request, Response, Status};

use super::retired::retired;

/// The service; cheap to clone.
#[derive(Clone)]
pub struct Gateway {
    pub catalog: Arc<Catalog>,
    pub datacoord: DataCoord,
    pub querycoord: QueryCoord,
    pub accounts: Arc<Accounts>,
    pub policy: Arc<PolicyCache>,
    pub oracle: Arc<Oracle>,
    pub health: Arc<Health>,
    pub operations: Arc<Operations>,
    pub replication: Replication,
    pub gate: Arc<Gate>,
}

impl Gateway {
    pub fn new(rootcoord: &RootCoordService, replication: Replication, gate: Arc<Gate>) -> Self {
        let RootCoordService { catalog, datacoord, querycoord, accounts, policy, oracle, health, operations, .. } =
            rootcoord.clone();
        Gateway { catalog, datacoord, querycoord, accounts, policy, oracle, health, operations, replication, gate }
    }

    /// Must run on the leader, which counts all flushes.
    async fn counted_flush(&self, asked: &CallContext<FlushRequest>) -> Result<FlushResponse, CallError> {
        self.gate.admit_flush(asked).await?;
        self.datacoord.flush(asked).await
    }

    /// Returns the client's identifier. It is a timestamp, so it is unique forever, on whichever node the client
    /// connects.
    async fn identify(&self, asked: &CallContext<ConnectRequest>) -> Result<ConnectResponse, CallError> {
        let timestamp = self.oracle.allocate(1, asked.call.deadline).await?;
        self.catalog.require_database(&asked.call, asked.database("")).await?;
        let server_info = ServerInfo {
            build_tags: VERSION.replacen(MILVUS_VERSION, &self.catalog.milvus_version()?, 1),
            deploy_mode: "DISTRIBUTED".to_owned(),
            ..ServerInfo::default()
        };
        Ok(ConnectResponse {
            status: Some(common::Status::default()),
            server_info: Some(server_info),
            // 46 bits of milliseconds and 18 of a counter: positive until the year 4199.
            identifier: timestamp.cast_signed(),
        })
    }

    async fn show_collections_seen(
        &self,
        asked: &CallContext<ShowCollectionsRequest>,
    ) -> Result<ShowCollectionsResponse, CallError> {
        let mut list = self.show_valid_collections(asked).await?;
        self.accounts.sight(&self.policy, &asked.call)?.filter(asked.database(&asked.message.db_name), &mut list);
        Ok(list)
    }

    async fn list_databases_seen(
        &self,
        asked: &CallContext<ListDatabasesRequest>,
    ) -> Result<ListDatabasesResponse, CallError> {
        let mut list = self.catalog.list_databases(asked).await?;
        self.accounts.sight(&self.policy, &asked.call)?.filter_databases(&mut list);
        Ok(list)
    }

    async fn describe_database_seen(
        &self,
        asked: &CallContext<DescribeDatabaseRequest>,
    ) -> Result<store::Database, CallError> {
        let row = self.catalog.describe_database(&asked.call, asked.database(&asked.message.db_name)).await?;
        self.accounts.sight(&self.policy, &asked.call)?.check_database(&row.name)?;
        Ok(row)
    }

    async fn update_replication(
        &self,
        asked: &CallContext<UpdateReplicateConfigurationRequest>,
    ) -> Result<(), CallError> {
        let UpdateReplicateConfigurationRequest { replicate_configuration, force_promote } = &asked.message;
        self.replication.update(&asked.call, replicate_configuration.as_ref(), *force_promote).await
    }

    async fn timestamp(&self, asked: &CallContext<AllocTimestampRequest>) -> Result<AllocTimestampResponse, CallError> {
        let timestamp = self.oracle.allocate(1, asked.call.deadline).await?;
        Ok(AllocTimestampResponse { status: Some(common::Status::default()), timestamp })
    }
}

#[tonic::async_trait]
impl Lister for Gateway {
    /// Returns the encoded reply if it is in memory and the caller may see all of it.
    async fn listing(&self, asked: &CallContext<ShowCollectionsRequest>) -> Option<Listing> {
        match self.accounts.sight(&self.policy, &asked.call) {
            Ok(Visibility::Everything) => self.catalog.encoded_listing(asked).await,
            Ok(Visibility::Of(..)) | Err(_) => None,
        }
    }
}

#[tonic::async_trait]
impl MilvusService for Gateway {
    async fn get_version(&self, _request: Request<GetVersionRequest>) -> Result<Response<GetVersionResponse>, Status> {
        let version = self.catalog.milvus_version().unwrap_or_else(|_| MILVUS_VERSION.to_owned());
        Ok(Response::new(GetVersionResponse { status: Some(common::Status::default()), version }))
    }

    async fn check_health(
        &self,
        request: Request<CheckHealthRequest>,
    ) -> Result<Response<CheckHealthResponse>, Status> {
        Ok(Response::new(self.health.check(&request).await))
    }

    async fn get_component_states(
        &self,
        _request: Request<GetComponentStatesRequest>,
    ) -> Result<Response<ComponentStates>, Status> {
        let states = self.health.component_states("proxy");
        Ok(Response::new(ComponentStates { subcomponent_states: Vec::new(), ..states }))
    }

    async fn dummy(&self, request: Request<DummyRequest>) -> Result<Response<DummyResponse>, Status> {
        Ok(Response::new(Gateway::dummy(request.get_ref())))
    }

    handlers! {
        get_metrics(GetMetricsRequest) -> GetMetricsResponse = |this, asked| this.operations.system_metrics(asked);
        connect(ConnectRequest) -> ConnectResponse = |this, asked| this.identify(asked);
        alloc_timestamp(AllocTimestampRequest) -> AllocTimestampResponse = |this, asked| this.timestamp(asked);

        // Collections.
        create_collection(CreateCollectionRequest) -> common::Status =
            |this, asked| this.catalog.create_collection(asked);
        drop_collection(DropCollectionRequest) -> common::Status = |this, asked| this.catalog.drop_collection(asked);
        has_collection(HasCollectionRequest) -> BoolResponse = |this, asked| this.has_collection(asked);
        describe_collection(DescribeCollectionRequest) -> DescribeCollectionResponse =
            |this, asked| this.describe_collection_seen(asked);
        show_collections(ShowCollectionsRequest) -> ShowCollectionsResponse =
            |this, asked| this.show_collections_seen(asked);
        batch_describe_collection(BatchDescribeCollectionRequest) -> BatchDescribeCollectionResponse =
            |this, asked| this.describe_collections_seen(asked);
        get_collection_statistics(GetCollectionStatisticsRequest) -> GetCollectionStatisticsResponse =
            |this, asked| this.catalog.collection_statistics(asked);
        alter_collection(AlterCollectionRequest) -> common::Status = |this, asked| this.alter_collection(asked);
        alter_collection_field(AlterCollectionFieldRequest) -> common::Status =
            |this, asked| this.alter_collection_field(asked);
        add_collection_field(AddCollectionFieldRequest) -> common::Status =
            |this, asked| this.add_collection_field(asked);
        add_collection_struct_field(AddCollectionStructFieldRequest) -> common::Status =
            |this, asked| this.add_collection_struct_field(asked);
        alter_collection_schema(AlterCollectionSchemaRequest) -> AlterCollectionSchemaResponse =
            |this, asked| this.alter_collection_schema(asked);
        add_collection_function(AddCollectionFunctionRequest) -> common::Status =
            |this, asked| this.catalog.add_collection_function(asked, Origin::Client);
        alter_collection_function(AlterCollectionFunctionRequest) -> common::Status =
            |this, asked| this.catalog.alter_collection_function(asked, Origin::Client);
        drop_collection_function(DropCollectionFunctionRequest) -> common::Status =
            |this, asked| this.catalog.drop_collection_function(asked);
        truncate_collection(TruncateCollectionRequest) -> TruncateCollectionResponse =
            |this, asked| this.truncate_collection(asked);
        rename_collection(RenameCollectionRequest) -> common::Status =
            |this, asked| this.rename_collection(asked);

        // Partitions.
        create_partition(CreatePartitionRequest) -> common::Status =
            |this, asked| this.create_partition(asked);
        drop_partition(DropPartitionRequest) -> common::Status = |this, asked| this.drop_partition(asked);
        has_partition(HasPartitionRequest) -> BoolResponse = |this, asked| this.has_partition(asked);
        show_partitions(ShowPartitionsRequest) -> ShowPartitionsResponse =
            |this, asked| this.show_partitions(asked);
        get_partition_statistics(GetPartitionStatisticsRequest) -> GetPartitionStatisticsResponse =
            |this, asked| this.catalog.partition_statistics(asked);

        // Aliases.
        create_alias(CreateAliasRequest) -> common::Status = |this, asked| this.create_alias(asked);
        drop_alias(DropAliasRequest) -> common::Status = |this, asked| this.catalog.drop_alias(asked);
        alter_alias(AlterAliasRequest) -> common::Status = |this, asked| this.alter_alias(asked);
        describe_alias(DescribeAliasRequest) -> DescribeAliasResponse =
            |this, asked| this.describe_alias(asked);
        list_aliases(ListAliasesRequest) -> ListAliasesResponse = |this, asked| this.list_aliases(asked);

        // Databases.
        create_database(CreateDatabaseRequest) -> common::Status = |this, asked| this.catalog.create_database(asked);
        drop_database(DropDatabaseRequest) -> common::Status = |this, asked| this.catalog.drop_database(asked);
        list_databases(ListDatabasesRequest) -> ListDatabasesResponse =
            |this, asked| this.list_databases_seen(asked);
        describe_database(DescribeDatabaseRequest) -> DescribeDatabaseResponse =
            |this, asked| this.describe_database_seen(asked);
        alter_database(AlterDatabaseRequest) -> common::Status = |this, asked| this.alter_database(asked);

        // Users, roles and grants.
        update_replicate_configuration(UpdateReplicateConfigurationRequest) -> common::Status =
            |this, asked| this.update_replication(asked);
        get_replicate_configuration(GetReplicateConfigurationRequest) -> GetReplicateConfigurationResponse =
            |this, asked| this.replication.show(&asked.call);
        create_credential(CreateCredentialRequest) -> common::Status =
            |this, asked| this.accounts.create_credential(asked);
        update_credential(UpdateCredentialRequest) -> common::Status =
            |this, asked| this.accounts.update_credential(asked);
        delete_credential(DeleteCredentialRequest) -> common::Status =
            |this, asked| this.accounts.delete_credential(asked);
        list_cred_users(ListCredUsersRequest) -> ListCredUsersResponse = |this, asked| this.accounts.list_users(asked);
        create_role(CreateRoleRequest) -> common::Status = |this, asked| this.accounts.create_role(asked);
        alter_role(AlterRoleRequest) -> common::Status = |this, asked| this.accounts.alter_role(asked);
        drop_role(DropRoleRequest) -> common::Status = |this, asked| this.accounts.drop_role(asked);
        operate_user_role(OperateUserRoleRequest) -> common::Status =
            |this, asked| this.accounts.operate_user_role(asked);
        select_role(SelectRoleRequest) -> SelectRoleResponse = |this, asked| this.accounts.select_role(asked);
        select_user(SelectUserRequest) -> SelectUserResponse = |this, asked| this.accounts.select_user(asked);
        operate_privilege(OperatePrivilegeRequest) -> common::Status =
            |this, asked| this.accounts.operate_privilege(asked);
        operate_privilege_v2(OperatePrivilegeV2Request) -> common::Status =
            |this, asked| this.accounts.operate_privilege_v2(asked);
        select_grant(SelectGrantRequest) -> SelectGrantResponse = |this, asked| this.accounts.select_grant(asked);
        backup_rbac(BackupRbacMetaRequest) -> BackupRbacMetaResponse = |this, asked| this.accounts.backup(asked);
        restore_rbac(RestoreRbacMetaRequest) -> common::Status = |this, asked| this.accounts.restore(asked);
        create_privilege_group(CreatePrivilegeGroupRequest) -> common::Status =
            |this, asked| this.accounts.create_privilege_group(asked);
        drop_privilege_group(DropPrivilegeGroupRequest) -> common::Status =
            |this, asked| this.accounts.drop_privilege_group(asked);
        list_privilege_groups(ListPrivilegeGroupsRequest) -> ListPrivilegeGroupsResponse =
            |this, asked| this.accounts.list_privilege_groups(asked);
        operate_privilege_group(OperatePrivilegeGroupRequest) -> common::Status =
            |this, asked| this.accounts.operate_privilege_group(asked);

        // Indexes.
        create_index(CreateIndexRequest) -> common::Status = |this, asked| this.create_index(asked);
        alter_index(AlterIndexRequest) -> common::Status = |this, asked| this.datacoord.alter_index(asked);
        drop_index(DropIndexRequest) -> common::Status = |this, asked| this.datacoord.drop_index(asked);
        describe_index(DescribeIndexRequest) -> DescribeIndexResponse =
            |this, asked| this.datacoord.describe_index(asked);
        get_index_statistics(GetIndexStatisticsRequest) -> GetIndexStatisticsResponse =
            |this, asked| this.datacoord.index_statistics(asked);
        get_index_state(GetIndexStateRequest) -> GetIndexStateResponse =
            |this, asked| this.datacoord.index_state(asked);
        get_index_build_progress(GetIndexBuildProgressRequest) -> GetIndexBuildProgressResponse =
            |this, asked| this.datacoord.index_progress(asked);

        // Load and release.
        load_collection(LoadCollectionRequest) -> common::Status = |this, asked| this.querycoord.load_collection(asked);
        load_partitions(LoadPartitionsRequest) -> common::Status = |this, asked| this.querycoord.load_partitions(asked);
        release_collection(ReleaseCollectionRequest) -> common::Status =
            |this, asked| this.querycoord.release_collection(asked);
        release_partitions(ReleasePartitionsRequest) -> common::Status =
            |this, asked| this.querycoord.release_partitions(asked);
        get_loading_progress(GetLoadingProgressRequest) -> GetLoadingProgressResponse =
            |this, asked| this.querycoord.loading_progress(asked);
        get_load_state(GetLoadStateRequest) -> GetLoadStateResponse = |this, asked| this.querycoord.load_state(asked);
        get_replicas(GetReplicasRequest) -> GetReplicasResponse = |this, asked| this.querycoord.replicas_named(asked);
        flush(FlushRequest) -> FlushResponse = |this, asked| this.counted_flush(asked);
        get_flush_state(GetFlushStateRequest) -> GetFlushStateResponse =
            |this, asked| this.datacoord.flush_state(asked);
        flush_all(FlushAllRequest) -> FlushAllResponse = |this, asked| this.datacoord.flush_all(asked);
        get_flush_all_state(GetFlushAllStateRequest) -> GetFlushAllStateResponse =
            |this, asked| this.datacoord.flush_all_state(asked);
        get_persistent_segment_info(GetPersistentSegmentInfoRequest) -> GetPersistentSegmentInfoResponse =
            |this, asked| this.datacoord.persistent_segments(asked);
        get_query_segment_info(GetQuerySegmentInfoRequest) -> GetQuerySegmentInfoResponse =
            |this, asked| this.querycoord.segments(asked);

        // The data plane.
        insert(InsertRequest) -> MutationResult = |this, asked| this.refuse_rows(asked);
        delete(DeleteRequest) -> MutationResult = |this, asked| this.refuse_rows(asked);
        upsert(UpsertRequest) -> MutationResult = |this, asked| this.refuse_rows(asked);
        search(SearchRequest) -> SearchResults = |this, asked| this.refuse_rows(asked);
        hybrid_search(HybridSearchRequest) -> SearchResults = |this, asked| this.refuse_rows(asked);
        query(QueryRequest) -> QueryResults = |this, asked| this.refuse_rows(asked);
        calc_distance(CalcDistanceRequest) -> CalcDistanceResults = |_, _| retired("CalcDistance deprecated");
        run_analyzer(RunAnalyzerRequest) -> RunAnalyzerResponse = |this, asked| this.querycoord.analyze(asked);

        manual_compaction(ManualCompactionRequest) -> ManualCompactionResponse =
            |this, asked| this.compact(asked);
        create_snapshot(milvus::CreateSnapshotRequest) -> common::Status =
            |this, asked| this.datacoord.create_snapshot_named(asked);
        drop_snapshot(milvus::DropSnapshotRequest) -> common::Status =
            |this, asked| this.datacoord.drop_snapshot_named(asked);
        list_snapshots(milvus::ListSnapshotsRequest) -> milvus::ListSnapshotsResponse =
            |this, asked| this.datacoord.list_snapshots_named(asked);
        describe_snapshot(milvus::DescribeSnapshotRequest) -> milvus::DescribeSnapshotResponse =
            |this, asked| this.datacoord.describe_snapshot_named(asked);
        restore_snapshot(milvus::RestoreSnapshotRequest) -> milvus::RestoreSnapshotResponse =
            |this, asked| this.datacoord.restore_snapshot_named(asked);
        get_restore_snapshot_state(milvus::GetRestoreSnapshotStateRequest) -> milvus::GetRestoreSnapshotStateResponse =
            |this, asked| this.datacoord.restore_state_named(asked);
        list_restore_snapshot_jobs(milvus::ListRestoreSnapshotJobsRequest) -> milvus::ListRestoreSnapshotJobsResponse =
            |this, asked| this.datacoord.restore_jobs_named(asked);
        pin_snapshot_data(milvus::PinSnapshotDataRequest) -> milvus::PinSnapshotDataResponse =
            |this, asked| this.datacoord.pin_snapshot_named(asked);
        unpin_snapshot_data(milvus::UnpinSnapshotDataRequest) -> common::Status =
            |this, asked| this.datacoord.unpin_snapshot_named(asked);
        get_compaction_state(GetCompactionStateRequest) -> GetCompactionStateResponse =
            |this, asked| this.datacoord.compaction_state(asked);
        get_compaction_state_with_plans(GetCompactionPlansRequest) -> GetCompactionPlansResponse =
            |this, asked| this.datacoord.compaction_plans(asked);
        import(ImportRequest) -> ImportResponse = |this, asked| this.refuse_import(asked);
        get_import_state(GetImportStateRequest) -> GetImportStateResponse =
            |this, asked| this.import_state(asked);
        list_import_tasks(ListImportTasksRequest) -> ListImportTasksResponse =
            |this, asked| this.import_tasks(asked);
        load_balance(LoadBalanceRequest) -> common::Status = |this, asked| this.querycoord.load_balance(asked);
        create_resource_group(CreateResourceGroupRequest) -> common::Status =
            |this, asked| this.create_resource_group(asked);
        drop_resource_group(DropResourceGroupRequest) -> common::Status =
            |this, asked| this.querycoord.drop_group(asked);
        update_resource_groups(UpdateResourceGroupsRequest) -> common::Status =
            |this, asked| this.querycoord.update_named_groups(asked);
        transfer_node(TransferNodeRequest) -> common::Status = |this, asked| this.querycoord.transfer_node_named(asked);
        transfer_replica(TransferReplicaRequest) -> common::Status =
            |this, asked| this.querycoord.transfer_replica(asked);
        list_resource_groups(ListResourceGroupsRequest) -> ListResourceGroupsResponse =
            |this, asked| this.querycoord.list_groups(asked);
        describe_resource_group(DescribeResourceGroupRequest) -> DescribeResourceGroupResponse =
            |this, asked| this.querycoord.describe_group(asked);

        // Calls that Milvus itself rejects.
        register_link(RegisterLinkRequest) -> RegisterLinkResponse = |this, _| this.register_link();
        replicate_message(ReplicateMessageRequest) -> ReplicateMessageResponse =
            |_, _| retired("not supported in streaming mode");
        list_indexed_segment(feder::ListIndexedSegmentRequest) -> feder::ListIndexedSegmentResponse =
            |_, _| retired("unimp");
        describe_segment_index_data(feder::DescribeSegmentIndexDataRequest) -> feder::DescribeSegmentIndexDataResponse =
            |_, _| retired("unimp");

        // File resources.
        add_file_resource(AddFileResourceRequest) -> common::Status = |this, asked| this.add_resource(asked);
        remove_file_resource(RemoveFileResourceRequest) -> common::Status = |this, asked| this.remove_resource(asked);
        list_file_resources(ListFileResourcesRequest) -> ListFileResourcesResponse =
            |this, asked| this.list_resources(asked);
    }
}

//! The MilvusService handlers. The routing of each method is declared in `methods`.

use std::sync::Arc;

use roost_core::access::{PolicyCache, RbacManager, Visibility};
use roost_core::admin::readiness::NodeHealth;
use roost_core::admin::system_info::SystemInfo;
use roost_core::cluster::call_error::CallError;
use roost_core::cluster::leader::tso::TsoAllocator;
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
use roost_core::quota::RateLimiter;
use roost_core::rpc::handler::{CallContext, handlers};
use roost_core::schema::RequestOrigin;
use roost_core::{MILVUS_VERSION, VERSION};
use roost_datacoord::DataCoord;
use roost_querycoord::QueryCoord;
use roost_rootcoord::{Catalog, EncodedListing, ListingSource, RootCoordService};
use roost_streamingcoord::broadcast::ReplicationApi;
use tonic::{Request, Response, Status};

use super::retired::retired;

/// The client-facing MilvusService. Cheap to clone.
#[derive(Clone)]
pub struct Gateway {
    pub catalog: Arc<Catalog>,
    pub datacoord: DataCoord,
    pub querycoord: QueryCoord,
    pub accounts: Arc<RbacManager>,
    pub policy: Arc<PolicyCache>,
    pub oracle: Arc<TsoAllocator>,
    pub health: Arc<NodeHealth>,
    pub operations: Arc<SystemInfo>,
    pub replication: ReplicationApi,
    pub gate: Arc<RateLimiter>,
}

impl Gateway {
    pub fn new(rootcoord: &RootCoordService, replication: ReplicationApi, gate: Arc<RateLimiter>) -> Self {
        let RootCoordService { catalog, datacoord, querycoord, accounts, policy, oracle, health, operations, .. } =
            rootcoord.clone();
        Gateway { catalog, datacoord, querycoord, accounts, policy, oracle, health, operations, replication, gate }
    }

    /// Must run on the leader, which enforces the cluster-wide flush rate.
    async fn rate_limited_flush(&self, request: &CallContext<FlushRequest>) -> Result<FlushResponse, CallError> {
        self.gate.admit_flush(request).await?;
        self.datacoord.flush(request).await
    }

    /// Uses a timestamp as the client identifier, which makes it unique across nodes and restarts.
    async fn connect_client(&self, request: &CallContext<ConnectRequest>) -> Result<ConnectResponse, CallError> {
        let timestamp = self.oracle.allocate(1, request.call.deadline).await?;
        self.catalog.require_database(&request.call, request.database("")).await?;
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

    async fn show_visible_collections(
        &self,
        request: &CallContext<ShowCollectionsRequest>,
    ) -> Result<ShowCollectionsResponse, CallError> {
        let mut list = self.validate_and_show_collections(request).await?;
        self.accounts
            .visibility(&self.policy, &request.call)?
            .filter_collections(request.database(&request.message.db_name), &mut list);
        Ok(list)
    }

    async fn list_visible_databases(
        &self,
        request: &CallContext<ListDatabasesRequest>,
    ) -> Result<ListDatabasesResponse, CallError> {
        let mut list = self.catalog.list_databases(request).await?;
        self.accounts.visibility(&self.policy, &request.call)?.filter_databases(&mut list);
        Ok(list)
    }

    async fn describe_visible_database(
        &self,
        request: &CallContext<DescribeDatabaseRequest>,
    ) -> Result<store::Database, CallError> {
        let row = self.catalog.describe_database(&request.call, request.database(&request.message.db_name)).await?;
        self.accounts.visibility(&self.policy, &request.call)?.check_database(&row.name)?;
        Ok(row)
    }

    async fn update_replication(
        &self,
        request: &CallContext<UpdateReplicateConfigurationRequest>,
    ) -> Result<(), CallError> {
        let UpdateReplicateConfigurationRequest { replicate_configuration, force_promote } = &request.message;
        self.replication.update(&request.call, replicate_configuration.as_ref(), *force_promote).await
    }

    async fn next_timestamp(
        &self,
        request: &CallContext<AllocTimestampRequest>,
    ) -> Result<AllocTimestampResponse, CallError> {
        let timestamp = self.oracle.allocate(1, request.call.deadline).await?;
        Ok(AllocTimestampResponse { status: Some(common::Status::default()), timestamp })
    }
}

#[tonic::async_trait]
impl ListingSource for Gateway {
    /// Returns the encoded reply if it is in memory and the caller may see all of it.
    async fn listing(&self, request: &CallContext<ShowCollectionsRequest>) -> Option<EncodedListing> {
        match self.accounts.visibility(&self.policy, &request.call) {
            Ok(Visibility::All) => self.catalog.encoded_listing(request).await,
            Ok(Visibility::User(..)) | Err(_) => None,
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
        get_metrics(GetMetricsRequest) -> GetMetricsResponse = |this, request| this.operations.system_metrics(request);
        connect(ConnectRequest) -> ConnectResponse = |this, request| this.connect_client(request);
        alloc_timestamp(AllocTimestampRequest) -> AllocTimestampResponse = |this, request| this.next_timestamp(request);

        // Collections.
        create_collection(CreateCollectionRequest) -> common::Status =
            |this, request| this.catalog.create_collection(request);
        drop_collection(DropCollectionRequest) -> common::Status = |this, request| this.catalog.drop_collection(request);
        has_collection(HasCollectionRequest) -> BoolResponse = |this, request| this.has_collection(request);
        describe_collection(DescribeCollectionRequest) -> DescribeCollectionResponse =
            |this, request| this.describe_if_visible(request);
        show_collections(ShowCollectionsRequest) -> ShowCollectionsResponse =
            |this, request| this.show_visible_collections(request);
        batch_describe_collection(BatchDescribeCollectionRequest) -> BatchDescribeCollectionResponse =
            |this, request| this.batch_describe_visible(request);
        get_collection_statistics(GetCollectionStatisticsRequest) -> GetCollectionStatisticsResponse =
            |this, request| this.catalog.collection_statistics(request);
        alter_collection(AlterCollectionRequest) -> common::Status = |this, request| this.alter_collection(request);
        alter_collection_field(AlterCollectionFieldRequest) -> common::Status =
            |this, request| this.alter_collection_field(request);
        add_collection_field(AddCollectionFieldRequest) -> common::Status =
            |this, request| this.add_collection_field(request);
        add_collection_struct_field(AddCollectionStructFieldRequest) -> common::Status =
            |this, request| this.add_collection_struct_field(request);
        alter_collection_schema(AlterCollectionSchemaRequest) -> AlterCollectionSchemaResponse =
            |this, request| this.alter_collection_schema(request);
        add_collection_function(AddCollectionFunctionRequest) -> common::Status =
            |this, request| this.catalog.add_collection_function(request, RequestOrigin::Client);
        alter_collection_function(AlterCollectionFunctionRequest) -> common::Status =
            |this, request| this.catalog.alter_collection_function(request, RequestOrigin::Client);
        drop_collection_function(DropCollectionFunctionRequest) -> common::Status =
            |this, request| this.catalog.drop_collection_function(request);
        truncate_collection(TruncateCollectionRequest) -> TruncateCollectionResponse =
            |this, request| this.truncate_collection(request);
        rename_collection(RenameCollectionRequest) -> common::Status =
            |this, request| this.rename_collection(request);

        // Partitions.
        create_partition(CreatePartitionRequest) -> common::Status =
            |this, request| this.create_partition(request);
        drop_partition(DropPartitionRequest) -> common::Status = |this, request| this.drop_partition(request);
        has_partition(HasPartitionRequest) -> BoolResponse = |this, request| this.has_partition(request);
        show_partitions(ShowPartitionsRequest) -> ShowPartitionsResponse =
            |this, request| this.show_partitions(request);
        get_partition_statistics(GetPartitionStatisticsRequest) -> GetPartitionStatisticsResponse =
            |this, request| this.catalog.partition_statistics(request);

        // Aliases.
        create_alias(CreateAliasRequest) -> common::Status = |this, request| this.create_alias(request);
        drop_alias(DropAliasRequest) -> common::Status = |this, request| this.catalog.drop_alias(request);
        alter_alias(AlterAliasRequest) -> common::Status = |this, request| this.alter_alias(request);
        describe_alias(DescribeAliasRequest) -> DescribeAliasResponse =
            |this, request| this.describe_alias(request);
        list_aliases(ListAliasesRequest) -> ListAliasesResponse = |this, request| this.list_aliases(request);

        // Databases.
        create_database(CreateDatabaseRequest) -> common::Status = |this, request| this.catalog.create_database(request);
        drop_database(DropDatabaseRequest) -> common::Status = |this, request| this.catalog.drop_database(request);
        list_databases(ListDatabasesRequest) -> ListDatabasesResponse =
            |this, request| this.list_visible_databases(request);
        describe_database(DescribeDatabaseRequest) -> DescribeDatabaseResponse =
            |this, request| this.describe_visible_database(request);
        alter_database(AlterDatabaseRequest) -> common::Status = |this, request| this.alter_database(request);

        // Replication, users, roles and grants.
        update_replicate_configuration(UpdateReplicateConfigurationRequest) -> common::Status =
            |this, request| this.update_replication(request);
        get_replicate_configuration(GetReplicateConfigurationRequest) -> GetReplicateConfigurationResponse =
            |this, request| this.replication.get(&request.call);
        create_credential(CreateCredentialRequest) -> common::Status =
            |this, request| this.accounts.create_credential(request);
        update_credential(UpdateCredentialRequest) -> common::Status =
            |this, request| this.accounts.update_credential(request);
        delete_credential(DeleteCredentialRequest) -> common::Status =
            |this, request| this.accounts.delete_credential(request);
        list_cred_users(ListCredUsersRequest) -> ListCredUsersResponse = |this, request| this.accounts.list_users(request);
        create_role(CreateRoleRequest) -> common::Status = |this, request| this.accounts.create_role(request);
        alter_role(AlterRoleRequest) -> common::Status = |this, request| this.accounts.alter_role(request);
        drop_role(DropRoleRequest) -> common::Status = |this, request| this.accounts.drop_role(request);
        operate_user_role(OperateUserRoleRequest) -> common::Status =
            |this, request| this.accounts.operate_user_role(request);
        select_role(SelectRoleRequest) -> SelectRoleResponse = |this, request| this.accounts.select_role(request);
        select_user(SelectUserRequest) -> SelectUserResponse = |this, request| this.accounts.select_user(request);
        operate_privilege(OperatePrivilegeRequest) -> common::Status =
            |this, request| this.accounts.operate_privilege(request);
        operate_privilege_v2(OperatePrivilegeV2Request) -> common::Status =
            |this, request| this.accounts.operate_privilege_v2(request);
        select_grant(SelectGrantRequest) -> SelectGrantResponse = |this, request| this.accounts.select_grant(request);
        backup_rbac(BackupRbacMetaRequest) -> BackupRbacMetaResponse = |this, request| this.accounts.backup(request);
        restore_rbac(RestoreRbacMetaRequest) -> common::Status = |this, request| this.accounts.restore(request);
        create_privilege_group(CreatePrivilegeGroupRequest) -> common::Status =
            |this, request| this.accounts.create_privilege_group(request);
        drop_privilege_group(DropPrivilegeGroupRequest) -> common::Status =
            |this, request| this.accounts.drop_privilege_group(request);
        list_privilege_groups(ListPrivilegeGroupsRequest) -> ListPrivilegeGroupsResponse =
            |this, request| this.accounts.list_privilege_groups(request);
        operate_privilege_group(OperatePrivilegeGroupRequest) -> common::Status =
            |this, request| this.accounts.operate_privilege_group(request);

        // Indexes.
        create_index(CreateIndexRequest) -> common::Status = |this, request| this.create_index(request);
        alter_index(AlterIndexRequest) -> common::Status = |this, request| this.datacoord.alter_index(request);
        drop_index(DropIndexRequest) -> common::Status = |this, request| this.datacoord.drop_index(request);
        describe_index(DescribeIndexRequest) -> DescribeIndexResponse =
            |this, request| this.datacoord.describe_index(request);
        get_index_statistics(GetIndexStatisticsRequest) -> GetIndexStatisticsResponse =
            |this, request| this.datacoord.index_statistics(request);
        get_index_state(GetIndexStateRequest) -> GetIndexStateResponse =
            |this, request| this.datacoord.index_state(request);
        get_index_build_progress(GetIndexBuildProgressRequest) -> GetIndexBuildProgressResponse =
            |this, request| this.datacoord.index_progress(request);

        // Load and release.
        load_collection(LoadCollectionRequest) -> common::Status = |this, request| this.querycoord.load_collection(request);
        load_partitions(LoadPartitionsRequest) -> common::Status = |this, request| this.querycoord.load_partitions(request);
        release_collection(ReleaseCollectionRequest) -> common::Status =
            |this, request| this.querycoord.release_collection(request);
        release_partitions(ReleasePartitionsRequest) -> common::Status =
            |this, request| this.querycoord.release_partitions(request);
        get_loading_progress(GetLoadingProgressRequest) -> GetLoadingProgressResponse =
            |this, request| this.querycoord.loading_progress(request);
        get_load_state(GetLoadStateRequest) -> GetLoadStateResponse = |this, request| this.querycoord.load_state(request);
        get_replicas(GetReplicasRequest) -> GetReplicasResponse = |this, request| this.querycoord.replicas_by_name(request);
        flush(FlushRequest) -> FlushResponse = |this, request| this.rate_limited_flush(request);
        get_flush_state(GetFlushStateRequest) -> GetFlushStateResponse =
            |this, request| this.datacoord.flush_state(request);
        flush_all(FlushAllRequest) -> FlushAllResponse = |this, request| this.datacoord.flush_all(request);
        get_flush_all_state(GetFlushAllStateRequest) -> GetFlushAllStateResponse =
            |this, request| this.datacoord.flush_all_state(request);
        get_persistent_segment_info(GetPersistentSegmentInfoRequest) -> GetPersistentSegmentInfoResponse =
            |this, request| this.datacoord.persistent_segments(request);
        get_query_segment_info(GetQuerySegmentInfoRequest) -> GetQuerySegmentInfoResponse =
            |this, request| this.querycoord.segments(request);

        // The data plane.
        insert(InsertRequest) -> MutationResult = |this, request| this.reject_rows(request);
        delete(DeleteRequest) -> MutationResult = |this, request| this.reject_rows(request);
        upsert(UpsertRequest) -> MutationResult = |this, request| this.reject_rows(request);
        search(SearchRequest) -> SearchResults = |this, request| this.reject_rows(request);
        hybrid_search(HybridSearchRequest) -> SearchResults = |this, request| this.reject_rows(request);
        query(QueryRequest) -> QueryResults = |this, request| this.reject_rows(request);
        calc_distance(CalcDistanceRequest) -> CalcDistanceResults = |_, _| retired("CalcDistance deprecated");
        run_analyzer(RunAnalyzerRequest) -> RunAnalyzerResponse = |this, request| this.querycoord.analyze(request);

        manual_compaction(ManualCompactionRequest) -> ManualCompactionResponse =
            |this, request| this.compact(request);
        create_snapshot(milvus::CreateSnapshotRequest) -> common::Status =
            |this, request| this.datacoord.create_snapshot_by_name(request);
        drop_snapshot(milvus::DropSnapshotRequest) -> common::Status =
            |this, request| this.datacoord.drop_snapshot_by_name(request);
        list_snapshots(milvus::ListSnapshotsRequest) -> milvus::ListSnapshotsResponse =
            |this, request| this.datacoord.list_snapshots_by_name(request);
        describe_snapshot(milvus::DescribeSnapshotRequest) -> milvus::DescribeSnapshotResponse =
            |this, request| this.datacoord.describe_snapshot_by_name(request);
        restore_snapshot(milvus::RestoreSnapshotRequest) -> milvus::RestoreSnapshotResponse =
            |this, request| this.datacoord.restore_snapshot_by_name(request);
        get_restore_snapshot_state(milvus::GetRestoreSnapshotStateRequest) -> milvus::GetRestoreSnapshotStateResponse =
            |this, request| this.datacoord.restore_state_by_name(request);
        list_restore_snapshot_jobs(milvus::ListRestoreSnapshotJobsRequest) -> milvus::ListRestoreSnapshotJobsResponse =
            |this, request| this.datacoord.restore_jobs_by_name(request);
        pin_snapshot_data(milvus::PinSnapshotDataRequest) -> milvus::PinSnapshotDataResponse =
            |this, request| this.datacoord.pin_snapshot_by_name(request);
        unpin_snapshot_data(milvus::UnpinSnapshotDataRequest) -> common::Status =
            |this, request| this.datacoord.unpin_snapshot_for_client(request);
        get_compaction_state(GetCompactionStateRequest) -> GetCompactionStateResponse =
            |this, request| this.datacoord.compaction_state(request);
        get_compaction_state_with_plans(GetCompactionPlansRequest) -> GetCompactionPlansResponse =
            |this, request| this.datacoord.compaction_plans(request);
        import(ImportRequest) -> ImportResponse = |this, request| this.reject_import(request);
        get_import_state(GetImportStateRequest) -> GetImportStateResponse =
            |this, request| this.import_state(request);
        list_import_tasks(ListImportTasksRequest) -> ListImportTasksResponse =
            |this, request| this.import_tasks(request);
        load_balance(LoadBalanceRequest) -> common::Status = |this, request| this.querycoord.load_balance(request);
        create_resource_group(CreateResourceGroupRequest) -> common::Status =
            |this, request| this.create_resource_group(request);
        drop_resource_group(DropResourceGroupRequest) -> common::Status =
            |this, request| this.querycoord.drop_group(request);
        update_resource_groups(UpdateResourceGroupsRequest) -> common::Status =
            |this, request| this.querycoord.update_groups_checked(request);
        transfer_node(TransferNodeRequest) -> common::Status = |this, request| this.querycoord.transfer_node_checked(request);
        transfer_replica(TransferReplicaRequest) -> common::Status =
            |this, request| this.querycoord.transfer_replica(request);
        list_resource_groups(ListResourceGroupsRequest) -> ListResourceGroupsResponse =
            |this, request| this.querycoord.list_groups(request);
        describe_resource_group(DescribeResourceGroupRequest) -> DescribeResourceGroupResponse =
            |this, request| this.querycoord.describe_group(request);

        // Calls that Milvus itself rejects.
        register_link(RegisterLinkRequest) -> RegisterLinkResponse = |this, _| this.register_link();
        replicate_message(ReplicateMessageRequest) -> ReplicateMessageResponse =
            |_, _| retired("not supported in streaming mode");
        list_indexed_segment(feder::ListIndexedSegmentRequest) -> feder::ListIndexedSegmentResponse =
            |_, _| retired("unimp");
        describe_segment_index_data(feder::DescribeSegmentIndexDataRequest) -> feder::DescribeSegmentIndexDataResponse =
            |_, _| retired("unimp");

        // File resources.
        add_file_resource(AddFileResourceRequest) -> common::Status = |this, request| this.add_resource(request);
        remove_file_resource(RemoveFileResourceRequest) -> common::Status = |this, request| this.remove_resource(request);
        list_file_resources(ListFileResourcesRequest) -> ListFileResourcesResponse =
            |this, request| this.list_resources(request);
    }
}

//! RootCoord's gRPC API for Milvus components, on the internal listener. Schemas are returned as stored. No privileges
//! are enforced, but results are filtered to what the user behind a proxy's call may see.

use std::sync::Arc;

use futures::TryFutureExt;
use roost_cluster::call_error::CallError;
use roost_cluster::leader::tso::TsoAllocator;
use roost_cluster::method_table::ApiKind;
use roost_cluster::rpc::handler::{CallContext, service};
use roost_datacoord::DataCoord;
use roost_milvus::access::{PolicyCache, RbacManager, Visibility};
use roost_milvus::inspect::readiness::NodeHealth;
use roost_milvus::inspect::system_info::SystemInfo;
use roost_milvus::inspect::webui::MetricsQuery;
use roost_milvus::proxies::{ProxyRegistry, QuotaReporter};
use roost_milvus::schema::RequestOrigin;
use roost_querycoord::QueryCoord;
use roost_state_machine::pb::internal::{
    BackupEzkRequest, BackupEzkResponse, ChannelTimeTickMsg, CredentialInfo, GetQuotaMetricsRequest,
    GetQuotaMetricsResponse, GetStatisticsChannelRequest, GetTimeTickChannelRequest, ListPolicyRequest,
    ListPolicyResponse, ShowConfigurationsRequest, ShowConfigurationsResponse,
};
use roost_state_machine::pb::milvus::{
    AddCollectionFieldRequest, AddCollectionFunctionRequest, AddCollectionStructFieldRequest, AlterAliasRequest,
    AlterCollectionFieldRequest, AlterCollectionFunctionRequest, AlterCollectionRequest, AlterCollectionSchemaRequest,
    AlterCollectionSchemaResponse, AlterRoleRequest, BackupRbacMetaRequest, BackupRbacMetaResponse, BoolResponse,
    CheckHealthRequest, CheckHealthResponse, ComponentStates, CreateAliasRequest, CreateCollectionRequest,
    CreateDatabaseRequest, CreatePartitionRequest, CreatePrivilegeGroupRequest, CreateRoleRequest,
    DeleteCredentialRequest, DescribeAliasRequest, DescribeAliasResponse, DescribeCollectionRequest,
    DescribeCollectionResponse, DropAliasRequest, DropCollectionFunctionRequest, DropCollectionRequest,
    DropDatabaseRequest, DropPartitionRequest, DropPrivilegeGroupRequest, DropRoleRequest, GetComponentStatesRequest,
    GetMetricsRequest, GetMetricsResponse, HasCollectionRequest, HasPartitionRequest, ListAliasesRequest,
    ListAliasesResponse, ListCredUsersRequest, ListCredUsersResponse, ListDatabasesRequest, ListDatabasesResponse,
    ListPrivilegeGroupsRequest, ListPrivilegeGroupsResponse, OperatePrivilegeGroupRequest, OperatePrivilegeRequest,
    OperateUserRoleRequest, RenameCollectionRequest, RestoreRbacMetaRequest, SelectGrantRequest, SelectGrantResponse,
    SelectRoleRequest, SelectRoleResponse, SelectUserRequest, SelectUserResponse, ShowCollectionsRequest,
    ShowCollectionsResponse, ShowPartitionsRequest, ShowPartitionsResponse, ShowSegmentsRequest, ShowSegmentsResponse,
    ShowType, StringResponse, TruncateCollectionRequest, TruncateCollectionResponse,
};
use roost_state_machine::pb::milvus::{
    AddFileResourceRequest, ListFileResourcesRequest, ListFileResourcesResponse, RemoveFileResourceRequest,
};
use roost_state_machine::pb::proxy::InvalidateCollMetaCacheRequest;
use roost_state_machine::pb::rootcoord::root_coord_server::RootCoord;
use roost_state_machine::pb::rootcoord::{
    AllocIdRequest, AllocIdResponse, AllocTimestampRequest, AllocTimestampResponse, AlterDatabaseRequest,
    CreatePartitionResponse, DescribeDatabaseRequest, DescribeDatabaseResponse, GetCredentialRequest,
    GetCredentialResponse, GetPChannelInfoRequest, GetPChannelInfoResponse, ShowCollectionIDsRequest,
    ShowCollectionIDsResponse,
};
use roost_state_machine::pb::{common, store};

use super::{Catalog, EncodedListing, ListingSource, LookupScope};
use crate::describe::hide_backfills;
use crate::timestamp::allocate_after;
use crate::visibility::Reader;

#[derive(Clone)]
pub struct RootCoordService {
    pub catalog: Arc<Catalog>,
    pub accounts: Arc<RbacManager>,
    pub policy: Arc<PolicyCache>,
    pub oracle: Arc<TsoAllocator>,
    pub health: Arc<NodeHealth>,
    pub quota: Arc<QuotaReporter>,
    pub system: Arc<SystemInfo>,
    pub proxies: Arc<ProxyRegistry>,
    pub datacoord: DataCoord,
    pub querycoord: QueryCoord,
}

/// Deprecated: DataCoord manages segments, and Milvus also returns an empty list.
async fn no_segments() -> Result<ShowSegmentsResponse, CallError> {
    Ok(ShowSegmentsResponse { status: Some(common::Status::default()), segment_i_ds: Vec::new() })
}

impl RootCoordService {
    /// Dispatches by role, because proxies send GetMetrics for every coordinator to RootCoord.
    async fn metrics(&self, request: &CallContext<GetMetricsRequest>) -> Result<GetMetricsResponse, CallError> {
        match MetricsQuery::parse(&request.message.request)?.role.as_str() {
            "datacoord" => self.datacoord.metrics(request).await,
            "querycoord" => self.querycoord.metrics(request).await,
            _ => self.system.coordinator_metrics(request).await,
        }
    }

    async fn flush_and_drop_partition(&self, request: &CallContext<DropPartitionRequest>) -> Result<(), CallError> {
        self.datacoord.flush_for_partition_drop(request).await?;
        self.catalog.drop_partition(request).await
    }

    /// Returns without waiting for the proxies.
    async fn invalidate(&self, request: &CallContext<InvalidateCollMetaCacheRequest>) -> Result<(), CallError> {
        Ok(self.proxies.invalidate(request.message.clone())?)
    }

    /// As in Milvus, a request by id skips the check that the user may see the collection.
    async fn describe(
        &self,
        request: &CallContext<DescribeCollectionRequest>,
    ) -> Result<DescribeCollectionResponse, CallError> {
        let read = || async {
            let reply = self.catalog.describe_collection(request, LookupScope::Existing).await?;
            Ok((reply.collection_id, reply))
        };
        let mut reply = self.catalog.read_after_wal(&request.call, Reader::Proxy, read).await?;
        hide_backfills(&mut reply);
        if !request.message.collection_name.is_empty() {
            self.accounts.internal_visibility(&self.policy, &request.call)?.check_collection(&reply)?;
        }
        Ok(reply)
    }

    async fn collections(
        &self,
        request: &CallContext<ShowCollectionsRequest>,
    ) -> Result<ShowCollectionsResponse, CallError> {
        // Proxies request loaded collections from QueryCoord. Milvus' RootCoord lists all collections for any type.
        let message = ShowCollectionsRequest { r#type: ShowType::All.into(), ..request.message.clone() };
        let mut list = self.catalog.show_collections(&request.with_message(message)).await?;
        let visibility = self.accounts.internal_visibility(&self.policy, &request.call)?;
        visibility.filter_collections(request.database(&request.message.db_name), &mut list);
        Ok(list)
    }

    /// Lists all partitions regardless of the requested `ShowType`, like Milvus' RootCoord.
    async fn partitions(
        &self,
        request: &CallContext<ShowPartitionsRequest>,
        lookup: LookupScope,
    ) -> Result<ShowPartitionsResponse, CallError> {
        let message = ShowPartitionsRequest { r#type: ShowType::All.into(), ..request.message.clone() };
        let request = &request.with_message(message);
        if lookup == LookupScope::AnyState {
            // Do not wait for broadcasts: streaming nodes call this while opening the WALs that the broadcasts need.
            return self.catalog.show_partitions(request, lookup).await;
        }
        // Do not wait: the proxy merges this reply with an earlier description, and the name could be reused meanwhile.
        Ok(self.catalog.list_partitions(request, lookup, Reader::Proxy).await?.1)
    }

    async fn databases(&self, request: &CallContext<ListDatabasesRequest>) -> Result<ListDatabasesResponse, CallError> {
        let mut list = self.catalog.list_databases(request).await?;
        self.accounts.internal_visibility(&self.policy, &request.call)?.filter_databases(&mut list);
        Ok(list)
    }

    async fn database(&self, request: &CallContext<DescribeDatabaseRequest>) -> Result<store::Database, CallError> {
        let row = self.catalog.describe_database(&request.call, request.database(&request.message.db_name)).await?;
        self.accounts.internal_visibility(&self.policy, &request.call)?.check_database(&row.name)?;
        Ok(row)
    }

    async fn alloc_timestamps(
        &self,
        request: &CallContext<AllocTimestampRequest>,
    ) -> Result<AllocTimestampResponse, CallError> {
        let AllocTimestampRequest { count, block_timestamp, .. } = request.message;
        let timestamp = allocate_after(&self.oracle, &request.call, count, block_timestamp).await?;
        Ok(AllocTimestampResponse { status: Some(common::Status::default()), timestamp, count })
    }
}

fn partition_response(partition_id: i64) -> CreatePartitionResponse {
    CreatePartitionResponse { status: Some(common::Status::default()), partition_id }
}

#[tonic::async_trait]
impl ListingSource for RootCoordService {
    /// Returns the encoded reply if the caller may see all collections.
    async fn listing(&self, request: &CallContext<ShowCollectionsRequest>) -> Option<EncodedListing> {
        match self.accounts.internal_visibility(&self.policy, &request.call) {
            Ok(Visibility::All) => self.catalog.encoded_listing(request).await,
            Ok(Visibility::User(..)) | Err(_) => None,
        }
    }
}

service! {
    impl RootCoord for RootCoordService;
    name = "milvus.proto.rootcoord.RootCoord";
    api = ApiKind::Internal;

    check_health(CheckHealthRequest) -> CheckHealthResponse:
        local("CheckHealth").unaudited() => raw |this, request| this.health.check(request).await;
    get_component_states(GetComponentStatesRequest) -> ComponentStates:
        local("GetComponentStates").unaudited() => raw |this, _| this.health.component_states("rootcoord");
    show_configurations(ShowConfigurationsRequest) -> ShowConfigurationsResponse:
        local("ShowConfigurations").unaudited() => |this, request| this.system.show_configurations(request);
    get_metrics(GetMetricsRequest) -> GetMetricsResponse:
        local("GetMetrics").unaudited() => |this, request| this.metrics(request);
    get_time_tick_channel(GetTimeTickChannelRequest) -> StringResponse:
        local("GetTimeTickChannel").unaudited() => |this, _| this.system.time_tick_channel();
    get_statistics_channel(GetStatisticsChannelRequest) -> StringResponse:
        local("GetStatisticsChannel").unaudited() => |this, _| this.system.statistics_channel();
    update_channel_time_tick(ChannelTimeTickMsg) -> common::Status:
        local("UpdateChannelTimeTick").unaudited() => |this, request| this.system.time_tick(request);
    // Only the leader has the list of proxies.
    invalidate_collection_meta_cache(InvalidateCollMetaCacheRequest) -> common::Status:
        leader("InvalidateCollectionMetaCache").unaudited() => |this, request| this.invalidate(request);
    get_p_channel_info(GetPChannelInfoRequest) -> GetPChannelInfoResponse:
        local("GetPChannelInfo").unaudited().listing() => |this, request| this.catalog.channel_info(request);
    show_segments(ShowSegmentsRequest) -> ShowSegmentsResponse:
        local("ShowSegments").unaudited() => |_, _| no_segments();
    backup_ezk(BackupEzkRequest) -> BackupEzkResponse:
        local("BackupEzk") => |this, request| this.catalog.backup_ezk(request);

    alloc_timestamp(AllocTimestampRequest) -> AllocTimestampResponse:
        leader("AllocTimestamp").unaudited() => |this, request| this.alloc_timestamps(request);
    alloc_id(AllocIdRequest) -> AllocIdResponse:
        write("AllocID").unaudited() => |this, request| this.catalog.allocate_ids(request);

    get_quota_metrics(GetQuotaMetricsRequest) -> GetQuotaMetricsResponse:
        leader("GetQuotaMetrics").unaudited().listing().viewer() => |this, request| this.quota.metrics(request);

    // Collections.
    create_collection(CreateCollectionRequest) -> common::Status:
        write("CreateCollection") =>
        |this, request| this.catalog.create_collection_at(request, None, RequestOrigin::Proxy);
    drop_collection(DropCollectionRequest) -> common::Status:
        write("DropCollection") => |this, request| this.catalog.drop_collection(request);
    has_collection(HasCollectionRequest) -> BoolResponse:
        local("HasCollection").unaudited() => |this, request| this.catalog.has_collection(request);
    describe_collection(DescribeCollectionRequest) -> DescribeCollectionResponse:
        local("DescribeCollection").unaudited() => |this, request| this.describe(request);
    describe_collection_internal(DescribeCollectionRequest) -> DescribeCollectionResponse:
        local("DescribeCollectionInternal").unaudited() =>
        |this, request| this.catalog.describe_collection(request, LookupScope::AnyState);
    show_collections(ShowCollectionsRequest) -> ShowCollectionsResponse:
        local("ShowCollections").unaudited().listing().viewer() => |this, request| this.collections(request);
    show_collection_i_ds(ShowCollectionIDsRequest) -> ShowCollectionIDsResponse:
        local("ShowCollectionIDs").unaudited().listing() => |this, request| this.catalog.show_collection_ids(request);
    alter_collection(AlterCollectionRequest) -> common::Status:
        write("AlterCollection") => |this, request| this.catalog.alter_collection(request);
    alter_collection_field(AlterCollectionFieldRequest) -> common::Status:
        write("AlterCollectionField") => |this, request| this.catalog.alter_collection_field(request);
    add_collection_field(AddCollectionFieldRequest) -> common::Status:
        write("AddCollectionField") => |this, request| this.catalog.add_collection_field(request);
    add_collection_struct_field(AddCollectionStructFieldRequest) -> common::Status:
        write("AddCollectionStructField") => |this, request| this.catalog.add_collection_struct_field(request);
    alter_collection_schema(AlterCollectionSchemaRequest) -> AlterCollectionSchemaResponse:
        write("AlterCollectionSchema") => |this, request| this.catalog.alter_collection_schema(request);
    add_collection_function(AddCollectionFunctionRequest) -> common::Status:
        write("AddCollectionFunction") =>
        |this, request| this.catalog.add_collection_function(request, RequestOrigin::Proxy);
    alter_collection_function(AlterCollectionFunctionRequest) -> common::Status:
        write("AlterCollectionFunction") =>
        |this, request| this.catalog.alter_collection_function(request, RequestOrigin::Proxy);
    drop_collection_function(DropCollectionFunctionRequest) -> common::Status:
        write("DropCollectionFunction") => |this, request| this.catalog.drop_collection_function(request);
    truncate_collection(TruncateCollectionRequest) -> TruncateCollectionResponse:
        write("TruncateCollection") => |this, request| this.catalog.truncate_collection(request, &this.querycoord);
    rename_collection(RenameCollectionRequest) -> common::Status:
        write("RenameCollection") => |this, request| {
            this.querycoord.wake_for_rename(request).and_then(|()| this.catalog.rename_collection(request))
        };

    // Partitions.
    create_partition(CreatePartitionRequest) -> common::Status:
        write("CreatePartition") => |this, request| this.catalog.create_partition(request).map_ok(drop);
    create_partition_v2(CreatePartitionRequest) -> CreatePartitionResponse:
        write("CreatePartitionV2") => |this, request| this.catalog.create_partition(request).map_ok(partition_response);
    drop_partition(DropPartitionRequest) -> common::Status:
        write("DropPartition") => |this, request| this.flush_and_drop_partition(request);
    has_partition(HasPartitionRequest) -> BoolResponse:
        local("HasPartition").unaudited() => |this, request| this.catalog.has_partition(request);
    // Not `.listing()`: this call waits for the WALs, and would hold one of the few permits for large reads.
    show_partitions(ShowPartitionsRequest) -> ShowPartitionsResponse:
        local("ShowPartitions").unaudited().viewer() => |this, request| this.partitions(request, LookupScope::Existing);
    show_partitions_internal(ShowPartitionsRequest) -> ShowPartitionsResponse:
        local("ShowPartitionsInternal").unaudited().listing() =>
        |this, request| this.partitions(request, LookupScope::AnyState);

    // Aliases.
    create_alias(CreateAliasRequest) -> common::Status:
        write("CreateAlias") => |this, request| this.catalog.create_alias(request);
    drop_alias(DropAliasRequest) -> common::Status:
        write("DropAlias") => |this, request| this.catalog.drop_alias(request);
    alter_alias(AlterAliasRequest) -> common::Status:
        write("AlterAlias") => |this, request| {
            this.querycoord.wake_for_alias(request).and_then(|()| this.catalog.alter_alias(request))
        };
    describe_alias(DescribeAliasRequest) -> DescribeAliasResponse:
        local("DescribeAlias").unaudited().viewer() => |this, request| this.catalog.describe_alias(request);
    list_aliases(ListAliasesRequest) -> ListAliasesResponse:
        local("ListAliases").unaudited().listing().viewer() => |this, request| this.catalog.list_aliases(request);

    // File resources.
    add_file_resource(AddFileResourceRequest) -> common::Status:
        write("AddFileResource") => |this, request| this.datacoord.add_file_resource(request);
    remove_file_resource(RemoveFileResourceRequest) -> common::Status:
        write("RemoveFileResource") => |this, request| this.datacoord.remove_file_resource(request);
    list_file_resources(ListFileResourcesRequest) -> ListFileResourcesResponse:
        local("ListFileResources").unaudited() => |this, request| this.datacoord.list_file_resources(&request.call);

    // Databases.
    create_database(CreateDatabaseRequest) -> common::Status:
        write("CreateDatabase") => |this, request| this.catalog.create_database(request);
    drop_database(DropDatabaseRequest) -> common::Status:
        write("DropDatabase") => |this, request| this.catalog.drop_database(request);
    list_databases(ListDatabasesRequest) -> ListDatabasesResponse:
        local("ListDatabases").unaudited().listing().viewer() => |this, request| this.databases(request);
    describe_database(DescribeDatabaseRequest) -> DescribeDatabaseResponse:
        local("DescribeDatabase").unaudited().viewer() => |this, request| this.database(request);
    alter_database(AlterDatabaseRequest) -> common::Status:
        write("AlterDatabase") => |this, request| {
            let AlterDatabaseRequest { db_name, properties, delete_keys, .. } = &request.message;
            this.catalog.alter_database(&request.call, db_name, properties, delete_keys)
        };

    // Users, roles and grants.
    create_credential(CredentialInfo) -> common::Status:
        write("CreateCredential") => |this, request| this.accounts.create_hashed(request);
    update_credential(CredentialInfo) -> common::Status:
        write("UpdateCredential") => |this, request| this.accounts.update_hashed(request);
    delete_credential(DeleteCredentialRequest) -> common::Status:
        write("DeleteCredential") => |this, request| this.accounts.delete_credential(request);
    list_cred_users(ListCredUsersRequest) -> ListCredUsersResponse:
        local("ListCredUsers").unaudited().listing() => |this, request| this.accounts.list_users(request);
    // The reply contains the hash of a password.
    get_credential(GetCredentialRequest) -> GetCredentialResponse:
        local("GetCredential") => |this, request| this.accounts.get_credential(request);
    create_role(CreateRoleRequest) -> common::Status:
        write("CreateRole") => |this, request| this.accounts.create_role(request);
    alter_role(AlterRoleRequest) -> common::Status:
        write("AlterRole") => |this, request| this.accounts.alter_role(request);
    drop_role(DropRoleRequest) -> common::Status:
        write("DropRole") => |this, request| this.accounts.drop_role(request);
    operate_user_role(OperateUserRoleRequest) -> common::Status:
        write("OperateUserRole") => |this, request| this.accounts.operate_user_role(request);
    select_role(SelectRoleRequest) -> SelectRoleResponse:
        local("SelectRole").unaudited().listing().viewer() => |this, request| this.accounts.select_role(request);
    select_user(SelectUserRequest) -> SelectUserResponse:
        local("SelectUser").unaudited().listing().viewer() => |this, request| this.accounts.select_user(request);
    operate_privilege(OperatePrivilegeRequest) -> common::Status:
        write("OperatePrivilege") => |this, request| this.accounts.operate_privilege_from_proxy(request);
    select_grant(SelectGrantRequest) -> SelectGrantResponse:
        local("SelectGrant").unaudited().listing() => |this, request| this.accounts.select_grant(request);
    list_policy(ListPolicyRequest) -> ListPolicyResponse:
        local("ListPolicy").unaudited().listing() => |this, request| this.accounts.list_policy(request);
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
}

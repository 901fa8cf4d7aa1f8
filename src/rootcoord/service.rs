//! RootCoord's API for Milvus' processes, on the internal listener. Schemas are returned as stored. There are no access
//! rules, but a proxy's user sees only its own part of the catalogue.

use std::sync::Arc;

use futures::TryFutureExt;
use roost_core::access::{Accounts, PolicyCache, Visibility};
use roost_core::admin::operations::Operations;
use roost_core::admin::pages::PageRequest;
use roost_core::admin::readiness::Health;
use roost_core::cluster::call_error::CallError;
use roost_core::cluster::leader::tso::Oracle;
use roost_core::cluster::method_table::{Api, MethodTable, Row};
use roost_core::pb::internal::{
    BackupEzkRequest, BackupEzkResponse, ChannelTimeTickMsg, CredentialInfo, GetQuotaMetricsRequest,
    GetQuotaMetricsResponse, GetStatisticsChannelRequest, GetTimeTickChannelRequest, ListPolicyRequest,
    ListPolicyResponse, ShowConfigurationsRequest, ShowConfigurationsResponse,
};
use roost_core::pb::milvus::{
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
use roost_core::pb::milvus::{
    AddFileResourceRequest, ListFileResourcesRequest, ListFileResourcesResponse, RemoveFileResourceRequest,
};
use roost_core::pb::proxy::InvalidateCollMetaCacheRequest;
use roost_core::pb::rootcoord::root_coord_server::RootCoord;
use roost_core::pb::rootcoord::{
    AllocIdRequest, AllocIdResponse, AllocTimestampRequest, AllocTimestampResponse, AlterDatabaseRequest,
    CreatePartitionResponse, DescribeDatabaseRequest, DescribeDatabaseResponse, GetCredentialRequest,
    GetCredentialResponse, GetPChannelInfoRequest, GetPChannelInfoResponse, ShowCollectionIDsRequest,
    ShowCollectionIDsResponse,
};
use roost_core::pb::{common, store};
use roost_core::proxies::{ProxyStatuses, QuotaReports};
use roost_core::rpc::handler::{CallContext, handlers};
use roost_core::schema::Origin;
use roost_datacoord::DataCoord;
use roost_querycoord::QueryCoord;
use tonic::{Request, Response, Status};

use super::{Catalog, DroppedCollectionGc, Lister, Listing, Lookup, MetadataCache, allocate_after};
use crate::announced::Reader;

/// RootCoord. Cheap to clone.
#[derive(Clone)]
pub struct RootCoordService {
    pub catalog: Arc<Catalog>,
    pub accounts: Arc<Accounts>,
    pub policy: Arc<PolicyCache>,
    pub oracle: Arc<Oracle>,
    pub health: Arc<Health>,
    pub quota: Arc<QuotaReports>,
    pub operations: Arc<Operations>,
    pub proxies: Arc<ProxyStatuses>,
    pub datacoord: DataCoord,
    pub querycoord: QueryCoord,
    pub(crate) cache: Arc<MetadataCache>,
    pub(crate) gc: Arc<DroppedCollectionGc>,
}

/// Deprecated: DataCoord manages segments, and Milvus also returns an empty list.
async fn no_segments() -> Result<ShowSegmentsResponse, CallError> {
    Ok(ShowSegmentsResponse { status: Some(common::Status::default()), segment_i_ds: Vec::new() })
}

impl RootCoordService {
    /// Proxies send the requests for all coordinators here.
    async fn metrics(&self, asked: &CallContext<GetMetricsRequest>) -> Result<GetMetricsResponse, CallError> {
        match PageRequest::parse(&asked.message.request)?.role.as_str() {
            "datacoord" => self.datacoord.metrics(asked).await,
            "querycoord" => self.querycoord.metrics(asked).await,
            _ => self.operations.coordinator_metrics(asked).await,
        }
    }

    /// Returns without waiting for the proxies.
    async fn invalidate(&self, asked: &CallContext<InvalidateCollMetaCacheRequest>) -> Result<(), CallError> {
        Ok(self.proxies.invalidate(asked.message.clone())?)
    }

    /// As in Milvus, visibility is not checked for requests by id.
    async fn described(
        &self,
        asked: &CallContext<DescribeCollectionRequest>,
    ) -> Result<DescribeCollectionResponse, CallError> {
        let read = || async {
            let described = self.catalog.describe_collection(asked, Lookup::Existing).await?;
            Ok((described.collection_id, described))
        };
        let described = self.catalog.announced(&asked.call, Reader::Proxy, read).await?;
        if !asked.message.collection_name.is_empty() {
            self.accounts.sight_of_process(&self.policy, &asked.call)?.check(&described)?;
        }
        Ok(described)
    }

    async fn collections(
        &self,
        asked: &CallContext<ShowCollectionsRequest>,
    ) -> Result<ShowCollectionsResponse, CallError> {
        // Proxies request loaded collections from QueryCoord. Milvus' RootCoord lists all collections for any type.
        let message = ShowCollectionsRequest { r#type: ShowType::All.into(), ..asked.message.clone() };
        let mut list = self.catalog.show_collections(&asked.about(message)).await?;
        let sight = self.accounts.sight_of_process(&self.policy, &asked.call)?;
        sight.filter(asked.database(&asked.message.db_name), &mut list);
        Ok(list)
    }

    /// Lists all partitions for any type, like Milvus' RootCoord.
    async fn partitions(
        &self,
        asked: &CallContext<ShowPartitionsRequest>,
        which: Lookup,
    ) -> Result<ShowPartitionsResponse, CallError> {
        let message = ShowPartitionsRequest { r#type: ShowType::All.into(), ..asked.message.clone() };
        let asked = &asked.about(message);
        if which == Lookup::AnyState {
            // Streaming nodes ask while they open the logs that a broadcast waits for.
            return self.catalog.show_partitions(asked, which).await;
        }
        self.catalog.announced_partitions(asked, which).await
    }

    async fn databases(&self, asked: &CallContext<ListDatabasesRequest>) -> Result<ListDatabasesResponse, CallError> {
        let mut list = self.catalog.list_databases(asked).await?;
        self.accounts.sight_of_process(&self.policy, &asked.call)?.filter_databases(&mut list);
        Ok(list)
    }

    async fn database(&self, asked: &CallContext<DescribeDatabaseRequest>) -> Result<store::Database, CallError> {
        let row = self.catalog.describe_database(&asked.call, asked.database(&asked.message.db_name)).await?;
        self.accounts.sight_of_process(&self.policy, &asked.call)?.check_database(&row.name)?;
        Ok(row)
    }

    async fn timestamps(
        &self,
        asked: &CallContext<AllocTimestampRequest>,
    ) -> Result<AllocTimestampResponse, CallError> {
        let AllocTimestampRequest { count, block_timestamp, .. } = asked.message;
        let timestamp = allocate_after(&self.oracle, &asked.call, count, block_timestamp).await?;
        Ok(AllocTimestampResponse { status: Some(common::Status::default()), timestamp, count })
    }
}

fn created_partition(partition_id: i64) -> CreatePartitionResponse {
    CreatePartitionResponse { status: Some(common::Status::default()), partition_id }
}

#[tonic::async_trait]
impl Lister for RootCoordService {
    /// Returns the encoded reply if the caller may see all collections.
    async fn listing(&self, asked: &CallContext<ShowCollectionsRequest>) -> Option<Listing> {
        match self.accounts.sight_of_process(&self.policy, &asked.call) {
            Ok(Visibility::Everything) => self.catalog.encoded_listing(asked).await,
            Ok(Visibility::Of(..)) | Err(_) => None,
        }
    }
}

impl RootCoordService {
    pub const METHODS: MethodTable = MethodTable {
        service: "milvus.proto.rootcoord.RootCoord",
        api: Api::Internal,
        rows: &[
            Row::here("GetComponentStates").unaudited(),
            Row::log("CreateCollection"),
            Row::log("DropCollection"),
            Row::here("HasCollection").unaudited(),
            Row::here("DescribeCollection").unaudited(),
            Row::here("DescribeCollectionInternal").unaudited(),
            Row::here("ShowCollections").unaudited().listing().viewer(),
            Row::here("ShowCollectionIDs").unaudited().listing(),
            Row::log("AlterCollection"),
            Row::log("AlterCollectionField"),
            Row::log("AddCollectionField"),
            Row::log("AddCollectionStructField"),
            Row::log("AlterCollectionSchema"),
            Row::log("AddCollectionFunction"),
            Row::log("AlterCollectionFunction"),
            Row::log("DropCollectionFunction"),
            Row::log("TruncateCollection"),
            Row::log("RenameCollection"),
            Row::log("CreatePartition"),
            Row::log("CreatePartitionV2"),
            Row::log("DropPartition"),
            Row::here("HasPartition").unaudited(),
            // It waits for the logs, and must not hold the turn of a listing meanwhile.
            Row::here("ShowPartitions").unaudited().viewer(),
            Row::here("ShowPartitionsInternal").unaudited().listing(),
            Row::log("AddFileResource"),
            Row::log("RemoveFileResource"),
            Row::here("ListFileResources").unaudited(),
            Row::log("CreateAlias"),
            Row::log("DropAlias"),
            Row::log("AlterAlias"),
            Row::here("DescribeAlias").unaudited().viewer(),
            Row::here("ListAliases").unaudited().listing().viewer(),
            Row::log("CreateDatabase"),
            Row::log("DropDatabase"),
            Row::here("ListDatabases").unaudited().listing().viewer(),
            Row::here("DescribeDatabase").unaudited().viewer(),
            Row::log("AlterDatabase"),
            Row::leader("AllocTimestamp").unaudited(),
            Row::log("AllocID").unaudited(),
            Row::here("CheckHealth").unaudited(),
            Row::here("ShowConfigurations").unaudited(),
            Row::here("GetMetrics").unaudited(),
            Row::here("GetTimeTickChannel").unaudited(),
            Row::here("GetStatisticsChannel").unaudited(),
            Row::here("UpdateChannelTimeTick").unaudited(),
            // Only the leader has the list of proxies.
            Row::leader("InvalidateCollectionMetaCache").unaudited(),
            Row::here("GetPChannelInfo").unaudited().listing(),
            Row::here("ShowSegments").unaudited(),
            Row::here("BackupEzk"),
            Row::log("CreateCredential"),
            Row::log("UpdateCredential"),
            Row::log("DeleteCredential"),
            Row::here("ListCredUsers").unaudited().listing(),
            // The reply contains the hash of a password.
            Row::here("GetCredential"),
            Row::log("CreateRole"),
            Row::log("AlterRole"),
            Row::log("DropRole"),
            Row::log("OperateUserRole"),
            Row::here("SelectRole").unaudited().listing().viewer(),
            Row::here("SelectUser").unaudited().listing().viewer(),
            Row::log("OperatePrivilege"),
            Row::here("SelectGrant").unaudited().listing(),
            Row::here("ListPolicy").unaudited().listing(),
            Row::here("BackupRBAC").listing(),
            Row::log("RestoreRBAC"),
            Row::log("CreatePrivilegeGroup"),
            Row::log("DropPrivilegeGroup"),
            Row::here("ListPrivilegeGroups").unaudited(),
            Row::log("OperatePrivilegeGroup"),
            Row::leader("GetQuotaMetrics").unaudited().listing().viewer(),
        ],
    };
}

#[tonic::async_trait]
impl RootCoord for RootCoordService {
    async fn get_component_states(
        &self,
        _request: Request<GetComponentStatesRequest>,
    ) -> Result<Response<ComponentStates>, Status> {
        Ok(Response::new(self.health.component_states("rootcoord")))
    }

    async fn check_health(
        &self,
        request: Request<CheckHealthRequest>,
    ) -> Result<Response<CheckHealthResponse>, Status> {
        Ok(Response::new(self.health.check(&request).await))
    }

    handlers! {
        show_configurations(ShowConfigurationsRequest) -> ShowConfigurationsResponse =
            |this, asked| this.operations.configurations(asked);
        get_metrics(GetMetricsRequest) -> GetMetricsResponse = |this, asked| this.metrics(asked);
        get_time_tick_channel(GetTimeTickChannelRequest) -> StringResponse =
            |this, _| this.operations.time_tick_channel();
        get_statistics_channel(GetStatisticsChannelRequest) -> StringResponse =
            |this, _| this.operations.statistics_channel();
        update_channel_time_tick(ChannelTimeTickMsg) -> common::Status = |this, asked| this.operations.time_tick(asked);
        invalidate_collection_meta_cache(InvalidateCollMetaCacheRequest) -> common::Status =
            |this, asked| this.invalidate(asked);
        get_p_channel_info(GetPChannelInfoRequest) -> GetPChannelInfoResponse =
            |this, asked| this.catalog.channel_info(asked);
        show_segments(ShowSegmentsRequest) -> ShowSegmentsResponse = |_, _| no_segments();
        backup_ezk(BackupEzkRequest) -> BackupEzkResponse = |this, asked| this.catalog.encryption_key(asked);

        alloc_timestamp(AllocTimestampRequest) -> AllocTimestampResponse = |this, asked| this.timestamps(asked);
        alloc_id(AllocIdRequest) -> AllocIdResponse = |this, asked| this.catalog.allocate_ids(asked);

        get_quota_metrics(GetQuotaMetricsRequest) -> GetQuotaMetricsResponse = |this, asked| this.quota.metrics(asked);

        // Collections.
        create_collection(CreateCollectionRequest) -> common::Status =
            |this, asked| this.catalog.create_collection_at(asked, None, Origin::Proxy);
        drop_collection(DropCollectionRequest) -> common::Status = |this, asked| this.catalog.drop_collection(asked);
        has_collection(HasCollectionRequest) -> BoolResponse = |this, asked| this.catalog.has_collection(asked);
        describe_collection(DescribeCollectionRequest) -> DescribeCollectionResponse =
            |this, asked| this.described(asked);
        describe_collection_internal(DescribeCollectionRequest) -> DescribeCollectionResponse =
            |this, asked| this.catalog.describe_collection(asked, Lookup::AnyState);
        show_collections(ShowCollectionsRequest) -> ShowCollectionsResponse =
            |this, asked| this.collections(asked);
        show_collection_i_ds(ShowCollectionIDsRequest) -> ShowCollectionIDsResponse =
            |this, asked| this.catalog.show_collection_ids(asked);
        alter_collection(AlterCollectionRequest) -> common::Status = |this, asked| this.catalog.alter_collection(asked);
        alter_collection_field(AlterCollectionFieldRequest) -> common::Status =
            |this, asked| this.catalog.alter_collection_field(asked);
        add_collection_field(AddCollectionFieldRequest) -> common::Status =
            |this, asked| this.catalog.add_collection_field(asked);
        add_collection_struct_field(AddCollectionStructFieldRequest) -> common::Status =
            |this, asked| this.catalog.add_collection_struct_field(asked);
        alter_collection_schema(AlterCollectionSchemaRequest) -> AlterCollectionSchemaResponse =
            |this, asked| this.catalog.alter_collection_schema(asked);
        add_collection_function(AddCollectionFunctionRequest) -> common::Status =
            |this, asked| this.catalog.add_collection_function(asked, Origin::Proxy);
        alter_collection_function(AlterCollectionFunctionRequest) -> common::Status =
            |this, asked| this.catalog.alter_collection_function(asked, Origin::Proxy);
        drop_collection_function(DropCollectionFunctionRequest) -> common::Status =
            |this, asked| this.catalog.drop_collection_function(asked);
        truncate_collection(TruncateCollectionRequest) -> TruncateCollectionResponse =
            |this, asked| this.catalog.truncate_collection(asked, &this.querycoord);
        rename_collection(RenameCollectionRequest) -> common::Status =
            |this, asked| this.catalog.rename_collection(asked);

        // Partitions.
        create_partition(CreatePartitionRequest) -> common::Status =
            |this, asked| this.catalog.create_partition(asked).map_ok(drop);
        create_partition_v2(CreatePartitionRequest) -> CreatePartitionResponse =
            |this, asked| this.catalog.create_partition(asked).map_ok(created_partition);
        drop_partition(DropPartitionRequest) -> common::Status = |this, asked| this.catalog.drop_partition(asked);
        has_partition(HasPartitionRequest) -> BoolResponse = |this, asked| this.catalog.has_partition(asked);
        show_partitions(ShowPartitionsRequest) -> ShowPartitionsResponse =
            |this, asked| this.partitions(asked, Lookup::Existing);
        show_partitions_internal(ShowPartitionsRequest) -> ShowPartitionsResponse =
            |this, asked| this.partitions(asked, Lookup::AnyState);

        // Aliases.
        create_alias(CreateAliasRequest) -> common::Status = |this, asked| this.catalog.create_alias(asked);
        drop_alias(DropAliasRequest) -> common::Status = |this, asked| this.catalog.drop_alias(asked);
        alter_alias(AlterAliasRequest) -> common::Status = |this, asked| this.catalog.alter_alias(asked);
        describe_alias(DescribeAliasRequest) -> DescribeAliasResponse =
            |this, asked| this.catalog.describe_alias(asked);
        list_aliases(ListAliasesRequest) -> ListAliasesResponse = |this, asked| this.catalog.list_aliases(asked);

        // File resources.
        add_file_resource(AddFileResourceRequest) -> common::Status =
            |this, asked| this.datacoord.add_file_resource(asked);
        remove_file_resource(RemoveFileResourceRequest) -> common::Status =
            |this, asked| this.datacoord.remove_file_resource(asked);
        list_file_resources(ListFileResourcesRequest) -> ListFileResourcesResponse =
            |this, asked| this.datacoord.list_file_resources(&asked.call);

        // Databases.
        create_database(CreateDatabaseRequest) -> common::Status = |this, asked| this.catalog.create_database(asked);
        drop_database(DropDatabaseRequest) -> common::Status = |this, asked| this.catalog.drop_database(asked);
        list_databases(ListDatabasesRequest) -> ListDatabasesResponse =
            |this, asked| this.databases(asked);
        describe_database(DescribeDatabaseRequest) -> DescribeDatabaseResponse =
            |this, asked| this.database(asked);
        alter_database(AlterDatabaseRequest) -> common::Status = |this, asked| {
            let AlterDatabaseRequest { db_name, properties, delete_keys, .. } = &asked.message;
            this.catalog.alter_database(&asked.call, db_name, properties, delete_keys)
        };

        // Users, roles and grants.
        create_credential(CredentialInfo) -> common::Status = |this, asked| this.accounts.create_hashed(asked);
        update_credential(CredentialInfo) -> common::Status = |this, asked| this.accounts.update_hashed(asked);
        delete_credential(DeleteCredentialRequest) -> common::Status =
            |this, asked| this.accounts.delete_credential(asked);
        list_cred_users(ListCredUsersRequest) -> ListCredUsersResponse = |this, asked| this.accounts.list_users(asked);
        get_credential(GetCredentialRequest) -> GetCredentialResponse =
            |this, asked| this.accounts.get_credential(asked);
        create_role(CreateRoleRequest) -> common::Status = |this, asked| this.accounts.create_role(asked);
        alter_role(AlterRoleRequest) -> common::Status = |this, asked| this.accounts.alter_role(asked);
        drop_role(DropRoleRequest) -> common::Status = |this, asked| this.accounts.drop_role(asked);
        operate_user_role(OperateUserRoleRequest) -> common::Status =
            |this, asked| this.accounts.operate_user_role(asked);
        select_role(SelectRoleRequest) -> SelectRoleResponse = |this, asked| this.accounts.select_role(asked);
        select_user(SelectUserRequest) -> SelectUserResponse = |this, asked| this.accounts.select_user(asked);
        operate_privilege(OperatePrivilegeRequest) -> common::Status =
            |this, asked| this.accounts.operate_prepared(asked);
        select_grant(SelectGrantRequest) -> SelectGrantResponse = |this, asked| this.accounts.select_grant(asked);
        list_policy(ListPolicyRequest) -> ListPolicyResponse = |this, asked| this.accounts.list_policy(asked);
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
    }
}

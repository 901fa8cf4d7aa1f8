//! The client-facing MilvusService. `server::ingress` routes each call to the node that must execute it. The handlers
//! use RootCoord's catalog, filtered by what the client may see.

pub mod dataplane;
pub mod management;

mod ddl;
mod describe;
mod file_resources;
mod milvus_3;
mod proxy_fallback;
mod retired;
mod service;

use std::sync::Arc;

use roost_cluster::call_error::CallError;
use roost_cluster::leader::tso::TsoAllocator;
use roost_cluster::rpc::handler::CallContext;
use roost_datacoord::DataCoord;
use roost_milvus::access::{PolicyCache, RbacManager, Visibility};
use roost_milvus::inspect::readiness::NodeHealth;
use roost_milvus::inspect::system_info::SystemInfo;
use roost_milvus::quota::RateLimiter;
use roost_milvus::{MILVUS_VERSION, VERSION};
use roost_querycoord::QueryCoord;
use roost_rootcoord::{Catalog, EncodedListing, ListingSource, RootCoordService};
use roost_state_machine::pb::common::{self, ServerInfo};
use roost_state_machine::pb::milvus::{
    AllocTimestampRequest, AllocTimestampResponse, ConnectRequest, ConnectResponse, DescribeDatabaseRequest,
    FlushRequest, FlushResponse, ListDatabasesRequest, ListDatabasesResponse, ShowCollectionsRequest,
    ShowCollectionsResponse, UpdateReplicateConfigurationRequest,
};
use roost_state_machine::pb::store;
use roost_streamingcoord::broadcast::ReplicationApi;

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
    pub limiter: Arc<RateLimiter>,
}

impl Gateway {
    pub fn new(rootcoord: &RootCoordService, replication: ReplicationApi, limiter: Arc<RateLimiter>) -> Self {
        let RootCoordService {
            catalog,
            datacoord,
            querycoord,
            accounts,
            policy,
            oracle,
            health,
            system: operations,
            ..
        } = rootcoord.clone();
        Gateway { catalog, datacoord, querycoord, accounts, policy, oracle, health, operations, replication, limiter }
    }

    /// Must run on the leader, which enforces the cluster-wide flush rate.
    async fn rate_limited_flush(&self, request: &CallContext<FlushRequest>) -> Result<FlushResponse, CallError> {
        self.limiter.admit_flush(request).await?;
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
    /// Returns the cached, encoded ShowCollections reply if the caller may see all collections.
    async fn listing(&self, request: &CallContext<ShowCollectionsRequest>) -> Option<EncodedListing> {
        match self.accounts.visibility(&self.policy, &request.call) {
            Ok(Visibility::All) => self.catalog.encoded_listing(request).await,
            Ok(Visibility::User(..)) | Err(_) => None,
        }
    }
}

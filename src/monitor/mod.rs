//! What operators watch (`proto/roost/monitor.proto`).
//!
//! - `events`: reads the journal that `state` writes; `health`: checks all parts of the cluster;
//! - `tables`: checks that the tables agree with each other;
//! - `unfenced`: what channels wait for.

mod events;
mod health;
mod tables;
mod unfenced;

use std::sync::Arc;

use roost_core::access::Strictness;
use roost_core::admin::AdminService;
use roost_core::cluster::call_error::grpc;
use roost_core::cluster::metastore::Metastore;
use roost_core::cluster::method_table::{Api, MethodTable, Row};
use roost_core::cluster::replica::Replica;
use roost_core::config::Config;
use roost_core::nodes::VersionGate;
use roost_core::pb::monitor::monitor_server::{self, MonitorServer};
use roost_core::pb::monitor::{
    CheckHealthRequest, CheckHealthResponse, CheckTablesRequest, CheckTablesResponse, ReadEventsRequest,
    ReadEventsResponse,
};
use roost_core::rpc::component::{Component, limited};
use roost_core::rpc::handler::CallContext;
use roost_core::services::Services;
use roost_datacoord::DataCoord;
use roost_datacoord::backup::Backups;
use roost_querycoord::QueryCoord;
use roost_rootcoord::RootCoordService;
use tokio::sync::Semaphore;
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use crate::settings::Follower;

/// Maximum number of calls that wait for events on one node.
const WAITING_MAX: usize = 256;

/// The service. Cheap to clone.
#[derive(Clone)]
pub struct Monitor {
    replica: Arc<dyn Replica>,
    metastore: Metastore,
    rootcoord: RootCoordService,
    datacoord: DataCoord,
    querycoord: QueryCoord,
    backups: Backups,
    versions: VersionGate,
    strictness: Arc<Strictness>,
    /// Milvus' etcd.rootPath.
    root: String,
    /// Asks the members.
    admin: AdminService,
    settings: Arc<Follower>,
    waiting: Arc<Semaphore>,
    /// Only one call at a time reads all tables.
    checking: Arc<Semaphore>,
}

impl Monitor {
    pub fn new(
        services: &Services,
        config: &Config,
        rootcoord: RootCoordService,
        backups: Backups,
        admin: AdminService,
        settings: Arc<Follower>,
    ) -> Self {
        Monitor {
            replica: services.replica.clone(),
            metastore: services.metastore.clone(),
            datacoord: rootcoord.datacoord.clone(),
            querycoord: rootcoord.querycoord.clone(),
            rootcoord,
            backups,
            versions: VersionGate::of(&config.milvus),
            strictness: services.strictness.clone(),
            root: config.etcd.root_path.clone(),
            admin,
            settings,
            waiting: Arc::new(Semaphore::new(WAITING_MAX)),
            checking: Arc::new(Semaphore::new(1)),
        }
    }
}

impl Monitor {
    pub const METHODS: MethodTable = MethodTable {
        service: "roost.monitor.v1.Monitor",
        api: Api::Internal,
        rows: &[
            Row::here("ReadEvents").unaudited().viewer(),
            Row::leader("CheckHealth").unaudited().viewer(),
            Row::here("CheckTables").unaudited().viewer(),
        ],
    };
}

#[tonic::async_trait]
impl monitor_server::Monitor for Monitor {
    async fn read_events(&self, request: Request<ReadEventsRequest>) -> Result<Response<ReadEventsResponse>, Status> {
        grpc(self.events(&CallContext::of(request)?).await)
    }

    async fn check_tables(
        &self,
        request: Request<CheckTablesRequest>,
    ) -> Result<Response<CheckTablesResponse>, Status> {
        grpc(self.tables(&CallContext::of(request)?.call).await)
    }

    async fn check_health(
        &self,
        request: Request<CheckHealthRequest>,
    ) -> Result<Response<CheckHealthResponse>, Status> {
        grpc(self.health(&CallContext::of(request)?).await)
    }
}

impl Component for Monitor {
    fn methods(&self) -> &'static [MethodTable] {
        &[Monitor::METHODS]
    }

    fn add_to(&self, routes: Routes) -> Routes {
        routes.add_service(limited!(MonitorServer<_>, self.clone()))
    }
}

//! What operators watch (`proto/roost/monitor.proto`).
//!
//! - `events`: reads the journal that `state` writes; `health`: checks all parts of the cluster;
//! - `tables`: checks that the tables agree with each other;
//! - `unfenced`: what channels wait for.

mod events;
mod health;
mod tables;
mod unfenced;

use std::sync::{Arc, OnceLock};

use roost_core::access::Strictness;
use roost_core::admin::AdminService;
use roost_core::cluster::call_error::grpc;
use roost_core::cluster::metastore::Metastore;
use roost_core::cluster::replica::Replica;
use roost_core::nodes::VersionGate;
use roost_core::pb::monitor::monitor_server::{self, MonitorServer};
use roost_core::pb::monitor::{
    CheckHealthRequest, CheckHealthResponse, CheckTablesRequest, CheckTablesResponse, ReadEventsRequest,
    ReadEventsResponse,
};
use roost_core::rpc::component::{Component, limited};
use roost_core::rpc::handler::CallContext;
use roost_datacoord::DataCoord;
use roost_datacoord::backup::Backups;
use roost_querycoord::QueryCoord;
use roost_rootcoord::RootCoordService;
use tokio::sync::Semaphore;
use tonic::service::Routes;
use tonic::{Request, Response, Status};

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
    pub backups: Backups,
    versions: VersionGate,
    strictness: Arc<Strictness>,
    /// Milvus' etcd.rootPath.
    root: String,
    /// Asks the members. It is set when the node's operator API exists.
    pub admin: Arc<OnceLock<AdminService>>,
    waiting: Arc<Semaphore>,
    /// Only one call at a time reads all tables.
    checking: Arc<Semaphore>,
}

impl Monitor {
    pub fn new(
        replica: Arc<dyn Replica>,
        metastore: Metastore,
        rootcoord: RootCoordService,
        backups: Backups,
        versions: VersionGate,
        strictness: Arc<Strictness>,
        root: String,
    ) -> Self {
        let (datacoord, querycoord) = (rootcoord.datacoord.clone(), rootcoord.querycoord.clone());
        let (waiting, checking) = (Arc::new(Semaphore::new(WAITING_MAX)), Arc::new(Semaphore::new(1)));
        Monitor {
            replica,
            metastore,
            rootcoord,
            datacoord,
            querycoord,
            backups,
            versions,
            strictness,
            root,
            admin: Arc::default(),
            waiting,
            checking,
        }
    }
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
    fn services(&self) -> &'static [&'static str] {
        &["roost.monitor.v1.Monitor"]
    }

    fn add_to(&self, routes: Routes) -> Routes {
        routes.add_service(limited!(MonitorServer<_>, self.clone()))
    }
}

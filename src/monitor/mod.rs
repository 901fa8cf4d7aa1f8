//! What operators watch (`proto/roost/monitor.proto`).
//!
//! - `events`: reads the journal that `state` writes; `health`: checks all parts of the cluster.

mod events;
mod health;

use std::sync::{Arc, OnceLock};

use roost_core::admin::AdminService;
use roost_core::cluster::call_error::grpc;
use roost_core::cluster::metastore::Metastore;
use roost_core::cluster::replica::Replica;
use roost_core::nodes::VersionGate;
use roost_core::pb::monitor::monitor_server::{self, MonitorServer};
use roost_core::pb::monitor::{CheckHealthRequest, CheckHealthResponse, ReadEventsRequest, ReadEventsResponse};
use roost_core::rpc::component::{Component, limited};
use roost_core::rpc::handler::CallContext;
use roost_datacoord::DataCoord;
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
    versions: VersionGate,
    /// Milvus' etcd.rootPath.
    root: String,
    /// Asks the members. It is set when the node's operator API exists.
    pub admin: Arc<OnceLock<AdminService>>,
    waiting: Arc<Semaphore>,
}

impl Monitor {
    pub fn new(
        replica: Arc<dyn Replica>,
        metastore: Metastore,
        rootcoord: RootCoordService,
        versions: VersionGate,
        root: String,
    ) -> Self {
        let (datacoord, querycoord) = (rootcoord.datacoord.clone(), rootcoord.querycoord.clone());
        let waiting = Arc::new(Semaphore::new(WAITING_MAX));
        Monitor { replica, metastore, rootcoord, datacoord, querycoord, versions, root, admin: Arc::default(), waiting }
    }
}

#[tonic::async_trait]
impl monitor_server::Monitor for Monitor {
    async fn read_events(&self, request: Request<ReadEventsRequest>) -> Result<Response<ReadEventsResponse>, Status> {
        grpc(self.events(&CallContext::of(request)?).await)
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

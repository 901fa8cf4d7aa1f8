//! What operators watch (`proto/roost/monitor.proto`).
//!
//! - `events`: reads the journal that `state` writes; `tables`: checks that the tables agree with each other;
//! - `health`, `workers`, `names`, `collections`, `unfenced`: the leader's checks; `finding`: what they find;
//! - `problems`: causes and remedies; `watch`: keeps them up to date; `onsets`: when each began;
//! - `reports`: the leader's latest results, on every node;
//! - `metrics`, `health_gauges`: what Prometheus scrapes; `diagnostics`: a member's metrics and log;
//! - `calls`: counts and times of calls; `inventory`: the sizes of collections.

pub mod calls;
pub mod inventory;
pub mod metrics;

mod collections;
mod diagnostics;
mod events;
mod finding;
mod health;
mod health_gauges;
mod names;
mod onsets;
mod problems;
mod reports;
mod rounds;
mod tables;
mod unfenced;
mod watch;
mod workers;

use std::sync::Arc;

use crate::backup::Backups;
use futures::future::BoxFuture;
use prometheus_client::registry::Registry;
use roost_core::access::Strictness;
use roost_core::admin::AdminService;
use roost_core::admin::operations::Operations;
use roost_core::admin::readiness::Health;
use roost_core::cluster::call::Call;
use roost_core::cluster::call_error::grpc;
use roost_core::cluster::metastore::Metastore;
use roost_core::cluster::method_table::{Api, MethodTable, Row};
use roost_core::cluster::peers::Peers;
use roost_core::cluster::proposer::Proposer;
use roost_core::cluster::replica::Replica;
use roost_core::nodes::milvus_channel::MilvusCluster;
use roost_core::nodes::{StrayCallers, VersionGate};
use roost_core::pb::monitor::monitor_server::{self, MonitorServer};
use roost_core::pb::monitor::{
    CheckHealthRequest, CheckHealthResponse, CheckTablesRequest, CheckTablesResponse, LeaderReport,
    ListProblemsRequest, ListProblemsResponse, ReadDiagnosticsRequest, ReadDiagnosticsResponse, ReadEventsRequest,
    ReadEventsResponse, ReadLeaderReportRequest,
};
use roost_core::process::metrics::Metrics;
use roost_core::process::series::on_scrape;
use roost_core::process::shutdown::Shutdown;
use roost_core::rpc::component::{Component, limited};
use roost_core::rpc::handler::CallContext;
use roost_core::services::Services;
use roost_datacoord::DataCoord;
use roost_querycoord::QueryCoord;
use roost_rootcoord::RootCoordService;
use tokio::sync::Semaphore;
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use crate::monitor::metrics::survey::Survey;
use crate::settings::SettingsUpdater;

/// Maximum number of calls that wait for events on one node.
const WAITING_MAX: usize = 256;

/// The service. Cheap to clone.
#[derive(Clone)]
pub struct Monitor {
    replica: Arc<dyn Replica>,
    metastore: Metastore,
    readiness: Arc<Health>,
    operations: Arc<Operations>,
    peers: Arc<Peers>,
    metrics: Arc<Metrics>,
    datacoord: DataCoord,
    querycoord: QueryCoord,
    proposer: Arc<Proposer>,
    survey: Arc<Survey>,
    backups: Backups,
    versions: VersionGate,
    milvus: MilvusCluster,
    strays: Arc<StrayCallers>,
    strictness: Arc<Strictness>,
    /// Milvus' etcd.rootPath.
    root: String,
    /// Asks the members.
    admin: AdminService,
    settings: Arc<SettingsUpdater>,
    waiting: Arc<Semaphore>,
    /// Only one call at a time reads all tables.
    checking: Arc<Semaphore>,
    watch: Arc<watch::Watch>,
}

impl Monitor {
    pub(crate) fn new(
        services: &Services,
        rootcoord: &RootCoordService,
        backups: Backups,
        admin: AdminService,
        settings: Arc<SettingsUpdater>,
        survey: Arc<Survey>,
    ) -> Self {
        let config = services.config.get();
        Monitor {
            replica: services.replica.clone(),
            metastore: services.metastore.clone(),
            datacoord: rootcoord.datacoord.clone(),
            querycoord: rootcoord.querycoord.clone(),
            proposer: services.proposer.clone(),
            survey,
            readiness: services.health.clone(),
            operations: services.operations.clone(),
            peers: services.peers.clone(),
            metrics: services.metrics.clone(),
            backups,
            versions: VersionGate::of(&config.milvus),
            milvus: services.milvus.clone(),
            strays: services.strays.clone(),
            strictness: services.strictness.clone(),
            root: config.etcd.root_path.clone(),
            admin,
            settings,
            waiting: Arc::new(Semaphore::new(WAITING_MAX)),
            checking: Arc::new(Semaphore::new(1)),
            watch: Arc::default(),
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
            Row::here("ListProblems").unaudited().viewer(),
            Row::here("ReadLeaderReport").unaudited().viewer(),
            // The log has the names and addresses of callers.
            Row::here("ReadDiagnostics"),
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
        grpc(self.health(&Call::of(&request)?, request.get_ref().all).await)
    }

    async fn list_problems(
        &self,
        request: Request<ListProblemsRequest>,
    ) -> Result<Response<ListProblemsResponse>, Status> {
        grpc(self.problems(&Call::of(&request)?, request.get_ref().cached).await)
    }

    async fn read_leader_report(
        &self,
        request: Request<ReadLeaderReportRequest>,
    ) -> Result<Response<LeaderReport>, Status> {
        Ok(Response::new(self.leader_report(request.into_inner()).await))
    }

    async fn read_diagnostics(
        &self,
        request: Request<ReadDiagnosticsRequest>,
    ) -> Result<Response<ReadDiagnosticsResponse>, Status> {
        self.diagnostics(&Call::of(&request)?, request.get_ref().node).await.map(Response::new)
    }
}

impl Component for Monitor {
    fn methods(&self) -> &'static [MethodTable] {
        &[Monitor::METHODS]
    }

    fn add_to(&self, routes: Routes) -> Routes {
        routes.add_service(limited!(MonitorServer<_>, self.clone()))
    }

    fn serve(&self, shutdown: Shutdown) -> BoxFuture<'static, ()> {
        let monitor = self.clone();
        Box::pin(async move {
            tokio::select! {
                () = monitor.watch_members() => {}
                () = monitor.watch_as_leader() => {}
                _ = shutdown.requested() => {}
            }
        })
    }

    fn register(&self, registry: &mut Registry) {
        let watch = self.watch.clone();
        on_scrape(registry, move || health_gauges::series(&watch));
    }
}

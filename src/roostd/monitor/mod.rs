//! Monitoring for operators: health checks, problem reports, events and metrics (`proto/roost/monitor.proto`).
//!
//! - `health`, `workers`, `names`, `collections` and `unfenced` are the leader's checks; `finding` has their results.
//! - `problems` turns findings into causes and remedies; `start_times` tracks when each problem began.
//! - `poller` refreshes the problems in the background; `reports` caches the leader's results on every node.
//! - `events` reads the event journal; `tables` checks the state machine's consistency.
//! - `metrics` and `health_gauges` serve Prometheus; `diagnostics` returns a member's metrics and log lines.
//! - `calls` records RPC counts and latencies; `inventory` tracks collection sizes.
//! - `demand` remembers which proxies check users; `reach` moves a leader that is cut off from Milvus.

pub mod calls;
pub mod demand;
pub mod inventory;
pub mod metrics;

mod collections;
mod database_limits;
mod diagnostics;
mod events;
mod finding;
mod health;
mod health_gauges;
mod names;
mod peer_reach;
mod poller;
mod problems;
mod reach;
mod reports;
mod rounds;
mod start_times;
mod tables;
mod unfenced;
mod workers;

use std::sync::Arc;

use futures::future::BoxFuture;
use prometheus_client::registry::Registry;
use roost_admin::AdminService;
use roost_cluster::call::Call;
use roost_cluster::call_error::{CallError, to_grpc};
use roost_cluster::metastore::Metastore;
use roost_cluster::method_table::{ApiKind, MethodSpec, MethodTable};
use roost_cluster::peers::Peers;
use roost_cluster::proposer::Proposer;
use roost_cluster::raft_node::RaftNode;
use roost_cluster::rpc::component::{Component, limited};
use roost_cluster::rpc::handler::CallContext;
use roost_datacoord::DataCoord;
use roost_milvus::access::PolicyCache;
use roost_milvus::inspect::readiness::NodeHealth;
use roost_milvus::inspect::system_info::SystemInfo;
use roost_milvus::nodes::milvus_channel::MilvusCluster;
use roost_milvus::nodes::{StrayCallers, VersionGate};
use roost_milvus::proxies::ProxyRegistry;
use roost_milvus::quota::load::NodeLoads;
use roost_milvus::services::NodeServices;
use roost_platform::process::metrics::Metrics;
use roost_platform::process::series::on_scrape;
use roost_platform::process::shutdown::Shutdown;
use roost_querycoord::QueryCoord;
use roost_rootcoord::RootCoordService;
use roost_state_machine::pb::monitor::monitor_server::{self, MonitorServer};
use roost_state_machine::pb::monitor::{
    CheckHealthRequest, CheckHealthResponse, CheckTablesRequest, CheckTablesResponse, LeaderReport,
    ListProblemsRequest, ListProblemsResponse, ReachWorkersRequest, ReachWorkersResponse, ReadDiagnosticsRequest,
    ReadDiagnosticsResponse, ReadEventsRequest, ReadEventsResponse, ReadLeaderReportRequest,
};
use tokio::sync::Semaphore;
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use crate::backup::BackupService;
use crate::monitor::demand::PasswordDemand;
use crate::monitor::metrics::sampler::StatsSampler;
use crate::settings::SettingsUpdater;

/// Maximum number of calls that wait for events on one node.
const EVENT_WAITERS_MAX: usize = 256;

/// Implements the Monitor service and runs its background checks. Cheap to clone.
#[derive(Clone)]
pub struct Monitor {
    raft: Arc<dyn RaftNode>,
    metastore: Metastore,
    readiness: Arc<NodeHealth>,
    system_info: Arc<SystemInfo>,
    peers: Arc<Peers>,
    metrics: Arc<Metrics>,
    datacoord: DataCoord,
    querycoord: QueryCoord,
    proposer: Arc<Proposer>,
    sampler: Arc<StatsSampler>,
    backups: BackupService,
    versions: VersionGate,
    milvus: MilvusCluster,
    proxies: Arc<ProxyRegistry>,
    policy: Arc<PolicyCache>,
    node_loads: Arc<NodeLoads>,
    /// Milvus processes that call this node with the wrong root path or cluster name.
    strays: Arc<StrayCallers>,
    demand: Arc<PasswordDemand>,
    /// Milvus' etcd.rootPath.
    root: String,
    /// Queries the status of the Raft members.
    admin: AdminService,
    settings: Arc<SettingsUpdater>,
    event_waiters: Arc<Semaphore>,
    /// Allows only one full consistency check at a time.
    table_check: Arc<Semaphore>,
    /// The same for `ReachWorkers`, which holds many sockets.
    reach_check: Arc<Semaphore>,
    cache: Arc<poller::HealthCache>,
}

impl Monitor {
    pub(crate) fn new(
        services: &NodeServices,
        rootcoord: &RootCoordService,
        backups: BackupService,
        admin: AdminService,
        settings: Arc<SettingsUpdater>,
        sampler: Arc<StatsSampler>,
        demand: Arc<PasswordDemand>,
    ) -> Self {
        let config = services.config.get();
        Monitor {
            raft: services.raft.clone(),
            metastore: services.metastore.clone(),
            datacoord: rootcoord.datacoord.clone(),
            querycoord: rootcoord.querycoord.clone(),
            proposer: services.proposer.clone(),
            sampler,
            readiness: services.health.clone(),
            system_info: services.system_info.clone(),
            peers: services.peers.clone(),
            metrics: services.metrics.clone(),
            backups,
            versions: VersionGate::from_config(&config.milvus),
            milvus: services.milvus.clone(),
            proxies: services.proxies.clone(),
            policy: services.policy.clone(),
            node_loads: services.node_loads.clone(),
            strays: services.strays.clone(),
            demand,
            root: config.etcd.root_path.clone(),
            admin,
            settings,
            event_waiters: Arc::new(Semaphore::new(EVENT_WAITERS_MAX)),
            table_check: Arc::new(Semaphore::new(1)),
            reach_check: Arc::new(Semaphore::new(1)),
            cache: Arc::default(),
        }
    }
}

impl Monitor {
    pub const METHODS: MethodTable = MethodTable {
        service: "roost.monitor.v1.Monitor",
        api: ApiKind::Internal,
        methods: &[
            MethodSpec::local("ReadEvents").unaudited().viewer(),
            MethodSpec::leader("CheckHealth").unaudited().viewer(),
            MethodSpec::local("ListProblems").unaudited().viewer(),
            MethodSpec::local("ReadLeaderReport").unaudited().viewer(),
            MethodSpec::local("ReachWorkers").unaudited(),
            // Admin only, because log lines contain callers' names and addresses.
            MethodSpec::local("ReadDiagnostics"),
            MethodSpec::local("CheckTables").unaudited().viewer(),
        ],
    };
}

#[tonic::async_trait]
impl monitor_server::Monitor for Monitor {
    async fn read_events(&self, request: Request<ReadEventsRequest>) -> Result<Response<ReadEventsResponse>, Status> {
        to_grpc(self.events(&CallContext::from_request(request)?).await)
    }

    async fn check_tables(
        &self,
        request: Request<CheckTablesRequest>,
    ) -> Result<Response<CheckTablesResponse>, Status> {
        to_grpc(self.verify_tables(&CallContext::from_request(request)?.call).await)
    }

    async fn check_health(
        &self,
        request: Request<CheckHealthRequest>,
    ) -> Result<Response<CheckHealthResponse>, Status> {
        to_grpc(self.health(&Call::from_request(&request)?, request.get_ref().all).await)
    }

    async fn list_problems(
        &self,
        request: Request<ListProblemsRequest>,
    ) -> Result<Response<ListProblemsResponse>, Status> {
        to_grpc(self.problems(&Call::from_request(&request)?, request.get_ref().cached).await)
    }

    async fn read_leader_report(
        &self,
        request: Request<ReadLeaderReportRequest>,
    ) -> Result<Response<LeaderReport>, Status> {
        Ok(Response::new(self.leader_report(request.into_inner()).await))
    }

    async fn reach_workers(&self, _: Request<ReachWorkersRequest>) -> Result<Response<ReachWorkersResponse>, Status> {
        let reached = self.reached_workers().await.map_err(CallError::from);
        to_grpc(reached.map(|addresses| ReachWorkersResponse { addresses: addresses.into_iter().collect() }))
    }

    async fn read_diagnostics(
        &self,
        request: Request<ReadDiagnosticsRequest>,
    ) -> Result<Response<ReadDiagnosticsResponse>, Status> {
        self.diagnostics(&Call::from_request(&request)?, request.get_ref().node).await.map(Response::new)
    }
}

impl Component for Monitor {
    fn methods(&self) -> &'static [MethodTable] {
        &[Monitor::METHODS]
    }

    fn add_routes(&self, routes: Routes) -> Routes {
        routes.add_service(limited!(MonitorServer<_>, self.clone()))
    }

    fn serve(&self, shutdown: Shutdown) -> BoxFuture<'static, ()> {
        let monitor = self.clone();
        Box::pin(async move {
            tokio::select! {
                () = monitor.poll_members() => {}
                () = monitor.poll_as_leader() => {}
                () = monitor.stay_in_reach() => {}
                () = monitor.stay_in_reach_of_voters() => {}
                _ = shutdown.requested() => {}
            }
        })
    }

    fn register_metrics(&self, registry: &mut Registry) {
        let cache = self.cache.clone();
        on_scrape(registry, move || health_gauges::series(&cache));
    }
}

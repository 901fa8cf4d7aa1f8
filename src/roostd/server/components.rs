//! The components that belong to no coordinator: the TSO, access control, worker sessions and Milvus proxies.

use std::sync::Arc;

use futures::future::{BoxFuture, OptionFuture};
use prometheus_client::registry::Registry;
use roost_cluster::leader::LeaderTask;
use roost_cluster::leader::clock::SystemClock;
use roost_cluster::leader::tso::{PeerClocks, TimestampService, TsoAllocator, WindowExtender};
use roost_cluster::method_table::MethodTable;
use roost_cluster::raft_node::RaftNode;
use roost_cluster::rpc::component::{Component, limited};
use roost_config::Config;
use roost_milvus::access::{GrantService, GrantSweeper, OverlapEnder, RootUserTask};
use roost_milvus::inspect::readiness::NodeHealth;
use roost_milvus::nodes::proxy::SessionPrefix;
use roost_milvus::nodes::{PublishMode, SessionService, SessionTask, VersionGate, WorkerWatchHub, worker_series};
use roost_milvus::proxies::{self, DroppedNames, ProxyTask};
use roost_milvus::quota::IgnoredQuotaWarner;
use roost_milvus::quota::load::LoadCollector;
use roost_milvus::services::NodeServices;
use roost_platform::process::series::on_scrape;
use roost_platform::process::shutdown::Shutdown;
use roost_state_machine::pb::access::access_server::AccessServer;
use roost_state_machine::pb::access::ceilings_server::CeilingsServer;
use roost_state_machine::pb::access::operators_server::OperatorsServer;
use roost_state_machine::pb::session::session_server::SessionServer;
use roost_state_machine::pb::tso::timestamp_server::TimestampServer;
use tonic::service::Routes;

use super::ceiling_service::CeilingService;
use super::etcd::EtcdSettings;
use super::operator_service::OperatorService;
use crate::gateway::dataplane::{DataPlane, ProxyPool};
use crate::monitor::demand::PasswordDemand;

pub(super) struct TsoComponent {
    oracle: Arc<TsoAllocator>,
    health: Arc<NodeHealth>,
    service: TimestampService,
    extender: Arc<WindowExtender>,
}

impl TsoComponent {
    pub(super) fn new(services: &NodeServices) -> Self {
        let NodeServices { raft, oracle, .. } = services;
        let clocks = Arc::new(PeerClocks::new(raft.clone(), services.peers.clone()));
        let extender = Arc::new(WindowExtender::new(oracle.clone(), clocks));
        let service = TimestampService::new(oracle.clone());
        TsoComponent { oracle: oracle.clone(), health: services.health.clone(), service, extender }
    }
}

impl Component for TsoComponent {
    fn methods(&self) -> &'static [MethodTable] {
        &[TimestampService::METHODS]
    }

    fn add_routes(&self, routes: Routes) -> Routes {
        routes.add_service(limited!(TimestampServer<_>, self.service.clone()))
    }

    fn leader_tasks(&self) -> Vec<Arc<dyn LeaderTask>> {
        vec![self.extender.clone()]
    }

    fn register_metrics(&self, registry: &mut Registry) {
        let oracle = self.oracle.clone();
        let health = self.health.clone();
        on_scrape(registry, move || oracle.gauges(!health.is_quorum_lost()));
    }
}

/// Users, roles, grants and ceilings.
pub(super) struct AccessControl {
    service: GrantService,
    operators: OperatorService,
    ceilings: CeilingService,
    root_user: Arc<RootUserTask>,
}

impl AccessControl {
    pub(super) fn new(services: &NodeServices) -> Self {
        let NodeServices { raft, security, .. } = services;
        AccessControl {
            service: GrantService {
                rbac: services.accounts.clone(),
                policy: services.policy.clone(),
                raft: raft.clone(),
                security: security.clone(),
            },
            operators: OperatorService(services.metastore.clone()),
            ceilings: CeilingService(services.metastore.clone()),
            root_user: RootUserTask::new(services.hasher.clone(), security.clone()),
        }
    }
}

impl Component for AccessControl {
    fn methods(&self) -> &'static [MethodTable] {
        &[GrantService::METHODS, OperatorService::METHODS, CeilingService::METHODS]
    }

    fn add_routes(&self, routes: Routes) -> Routes {
        routes
            .add_service(limited!(AccessServer<_>, self.service.clone()))
            .add_service(limited!(OperatorsServer<_>, self.operators.clone()))
            .add_service(limited!(CeilingsServer<_>, self.ceilings.clone()))
    }

    fn leader_tasks(&self) -> Vec<Arc<dyn LeaderTask>> {
        vec![Arc::new(GrantSweeper), Arc::new(OverlapEnder), self.root_user.clone()]
    }

    /// Calls refresh the policy cache on demand. This task only keeps their backlog of changes small.
    fn serve(&self, shutdown: Shutdown) -> BoxFuture<'static, ()> {
        if !self.service.security.authorization_enabled {
            return Box::pin(async {});
        }
        Box::pin(self.service.policy.clone().run(shutdown))
    }
}

/// The sessions of Milvus' worker processes.
pub(super) struct WorkerSessions {
    raft: Arc<dyn RaftNode>,
    hub: Arc<WorkerWatchHub>,
    service: SessionService,
    task: Arc<SessionTask>,
}

impl WorkerSessions {
    /// `call_shutdown` ends the streams of the service.
    pub(super) fn new(services: &NodeServices, config: &Config, publish: PublishMode, call_shutdown: Shutdown) -> Self {
        let NodeServices { raft, loads, .. } = services;
        let hub = WorkerWatchHub::new(raft.clone());
        let versions = VersionGate::from_config(&config.milvus);
        let task = SessionTask::new(
            services.lessor.clone(),
            loads.clone(),
            publish,
            config.advertise.coordinator_ip,
            versions,
            services.config.clone(),
            services.keyring.clone(),
        );
        let service = SessionService::new(
            services.metastore.clone(),
            services.relay.clone(),
            loads.clone(),
            hub.clone(),
            versions,
            call_shutdown,
        );
        WorkerSessions { raft: raft.clone(), hub, service, task }
    }
}

impl Component for WorkerSessions {
    fn methods(&self) -> &'static [MethodTable] {
        &[SessionService::METHODS]
    }

    fn add_routes(&self, routes: Routes) -> Routes {
        routes.add_service(limited!(SessionServer<_>, self.service.clone()))
    }

    fn leader_tasks(&self) -> Vec<Arc<dyn LeaderTask>> {
        vec![self.task.clone()]
    }

    fn serve(&self, shutdown: Shutdown) -> BoxFuture<'static, ()> {
        Box::pin(self.hub.clone().follow(shutdown))
    }

    fn register_metrics(&self, registry: &mut Registry) {
        self.service.metrics().register(registry);
        let raft = self.raft.clone();
        let hub = self.hub.clone();
        on_scrape(registry, move || worker_series(raft.as_ref(), &hub));
    }
}

/// Manages Milvus proxies: call forwarding, cache invalidation and rate limits.
pub(super) struct MilvusProxies {
    raft: Arc<dyn RaftNode>,
    pub(super) data_plane: Arc<DataPlane>,
    /// Dropped names to invalidate in the proxies' caches. `None` if the etcd API is off, so no proxy can register.
    dropped_names: Option<Arc<DroppedNames>>,
    tasks: Vec<Arc<dyn LeaderTask>>,
}

impl MilvusProxies {
    pub(super) fn new(services: &NodeServices, config: &Config, etcd: &EtcdSettings) -> Self {
        let NodeServices { raft, config: live, node_loads, .. } = services;
        let root = &config.etcd.root_path;
        let cluster = services.milvus.clone();
        let clock = Arc::new(SystemClock::default());
        let mut tasks: Vec<Arc<dyn LeaderTask>> = vec![
            LoadCollector::new(clock, live.clone(), root, &cluster, node_loads.clone()),
            Arc::new(IgnoredQuotaWarner { config: live.clone() }),
        ];
        let dropped_names = etcd.guard.is_some().then(Arc::<DroppedNames>::default);
        if let Some(dropped_names) = dropped_names.clone() {
            let policy = services.policy.clone();
            let ctx = proxies::ProxyContext { oracle: services.oracle.clone(), dropped_names, policy, cluster };
            tasks.push(ProxyTask::new(ctx, root, live.clone(), services.proxies.clone(), node_loads.clone()));
        }
        let sessions = etcd.guard.is_some().then(|| SessionPrefix::new(root));
        let tls = &services.tls.proxy;
        let demand = if services.security.authorization_enabled {
            PasswordDemand::default()
        } else {
            PasswordDemand::stored_in(&config.node.data_dir)
        };
        let proxies = ProxyPool::new(raft.clone(), sessions, etcd.proxies.clone(), tls, demand);
        let data_plane = DataPlane::new(proxies, tls, config.milvus.proxy_http_port);
        MilvusProxies { raft: raft.clone(), data_plane, dropped_names, tasks }
    }
}

impl Component for MilvusProxies {
    fn methods(&self) -> &'static [MethodTable] {
        &[]
    }

    fn add_routes(&self, routes: Routes) -> Routes {
        routes
    }

    fn leader_tasks(&self) -> Vec<Arc<dyn LeaderTask>> {
        self.tasks.clone()
    }

    fn serve(&self, shutdown: Shutdown) -> BoxFuture<'static, ()> {
        let dropped_names = self.dropped_names.clone().map(|names| names.run(self.raft.clone(), shutdown.clone()));
        let discovery = self.data_plane.proxies().clone().watch_sessions(shutdown);
        Box::pin(async move {
            tokio::join!(OptionFuture::from(dropped_names), discovery);
        })
    }
}

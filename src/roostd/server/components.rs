//! The components that belong to no coordinator: timestamps, access control, the sessions of workers, and proxies.

use std::sync::Arc;

use futures::future::{BoxFuture, OptionFuture};
use prometheus_client::registry::Registry;
use roost_core::access::{GrantService, GrantSweeper, RootTask};
use roost_core::admin::readiness::Health;
use roost_core::cluster::leader::LeaderTask;
use roost_core::cluster::leader::clock::SystemClock;
use roost_core::cluster::leader::tso::{Oracle, PeerClocks, TimestampService, WindowExtender};
use roost_core::cluster::method_table::MethodTable;
use roost_core::cluster::replica::Replica;
use roost_core::config::Config;
use roost_core::nodes::proxy::SessionFolder;
use roost_core::nodes::{Publish, SessionService, SessionTask, VersionGate, WorkerHub, worker_series};
use roost_core::pb::access::access_server::AccessServer;
use roost_core::pb::access::operators_server::OperatorsServer;
use roost_core::pb::session::session_server::SessionServer;
use roost_core::pb::tso::timestamp_server::TimestampServer;
use roost_core::process::series::on_scrape;
use roost_core::process::shutdown::Shutdown;
use roost_core::proxies::{self, DroppedNames, ProxyTask};
use roost_core::quota::IgnoredQuotas;
use roost_core::quota::load::Collector;
use roost_core::rpc::component::{Component, limited};
use roost_core::services::Services;
use tonic::service::Routes;

use super::etcd::EtcdSettings;
use super::operator_service::OperatorService;
use crate::gateway::dataplane::{DataPlane, Proxies};

/// The timestamp oracle.
pub(super) struct Timestamps {
    oracle: Arc<Oracle>,
    health: Arc<Health>,
    service: TimestampService,
    extender: Arc<WindowExtender>,
}

impl Timestamps {
    pub(super) fn new(services: &Services) -> Self {
        let Services { replica, oracle, .. } = services;
        let clocks = Arc::new(PeerClocks::new(replica.clone(), services.peers.clone()));
        let extender = Arc::new(WindowExtender::new(oracle.clone(), clocks));
        let service = TimestampService::new(oracle.clone());
        Timestamps { oracle: oracle.clone(), health: services.health.clone(), service, extender }
    }
}

impl Component for Timestamps {
    fn methods(&self) -> &'static [MethodTable] {
        &[TimestampService::METHODS]
    }

    fn add_to(&self, routes: Routes) -> Routes {
        routes.add_service(limited!(TimestampServer<_>, self.service.clone()))
    }

    fn leader_tasks(&self) -> Vec<Arc<dyn LeaderTask>> {
        vec![self.extender.clone()]
    }

    fn register(&self, registry: &mut Registry) {
        let (oracle, health) = (self.oracle.clone(), self.health.clone());
        on_scrape(registry, move || oracle.gauges(!health.without_quorum()));
    }
}

/// Users, roles and grants.
pub(super) struct AccessControl {
    service: GrantService,
    operators: OperatorService,
    root: Arc<RootTask>,
}

impl AccessControl {
    pub(super) fn new(services: &Services) -> Self {
        let Services { replica, security, .. } = services;
        AccessControl {
            service: GrantService {
                accounts: services.accounts.clone(),
                policy: services.policy.clone(),
                replica: replica.clone(),
                security: security.clone(),
            },
            operators: OperatorService(services.metastore.clone()),
            root: RootTask::new(services.hasher.clone(), security.clone()),
        }
    }
}

impl Component for AccessControl {
    fn methods(&self) -> &'static [MethodTable] {
        &[GrantService::METHODS, OperatorService::METHODS]
    }

    fn add_to(&self, routes: Routes) -> Routes {
        routes
            .add_service(limited!(AccessServer<_>, self.service.clone()))
            .add_service(limited!(OperatorsServer<_>, self.operators.clone()))
    }

    fn leader_tasks(&self) -> Vec<Arc<dyn LeaderTask>> {
        vec![Arc::new(GrantSweeper), self.root.clone()]
    }

    /// Calls apply changes of the policy themselves. This task keeps the number of pending changes low.
    fn serve(&self, shutdown: Shutdown) -> BoxFuture<'static, ()> {
        if !self.service.security.authorization_enabled {
            return Box::pin(async {});
        }
        Box::pin(self.service.policy.clone().follow(shutdown))
    }
}

/// The sessions of Milvus' worker processes.
pub(super) struct Workers {
    replica: Arc<dyn Replica>,
    hub: Arc<WorkerHub>,
    service: SessionService,
    task: Arc<SessionTask>,
}

impl Workers {
    /// `calls_stop` ends the streams of the service.
    pub(super) fn new(services: &Services, config: &Config, publish: Publish, calls_stop: Shutdown) -> Self {
        let Services { replica, loads, .. } = services;
        let hub = WorkerHub::new(replica.clone());
        let versions = VersionGate::of(&config.milvus);
        let (root, ip) = (&config.etcd.root_path, config.advertise.coordinator_ip);
        let task = SessionTask::new(
            services.lessor.clone(),
            loads.clone(),
            root,
            publish,
            ip,
            versions,
            services.config.clone(),
        );
        let service = SessionService::new(
            services.metastore.clone(),
            services.relay.clone(),
            loads.clone(),
            hub.clone(),
            versions,
            calls_stop,
        );
        Workers { replica: replica.clone(), hub, service, task }
    }
}

impl Component for Workers {
    fn methods(&self) -> &'static [MethodTable] {
        &[SessionService::METHODS]
    }

    fn add_to(&self, routes: Routes) -> Routes {
        routes.add_service(limited!(SessionServer<_>, self.service.clone()))
    }

    fn leader_tasks(&self) -> Vec<Arc<dyn LeaderTask>> {
        vec![self.task.clone()]
    }

    fn serve(&self, shutdown: Shutdown) -> BoxFuture<'static, ()> {
        Box::pin(self.hub.clone().follow(shutdown))
    }

    fn register(&self, registry: &mut Registry) {
        self.service.counts().register(registry);
        let (replica, hub) = (self.replica.clone(), self.hub.clone());
        on_scrape(registry, move || worker_series(replica.as_ref(), &hub));
    }
}

/// Milvus' proxies: the calls that are passed to them, their caches and their rates.
pub(super) struct MilvusProxies {
    replica: Arc<dyn Replica>,
    pub(super) data_plane: Arc<DataPlane>,
    /// `None` if proxies cannot register, because the etcd API is off.
    departed: Option<Arc<DroppedNames>>,
    tasks: Vec<Arc<dyn LeaderTask>>,
}

impl MilvusProxies {
    pub(super) fn new(services: &Services, config: &Config, etcd: &EtcdSettings) -> Self {
        let Services { replica, config: live, node_loads, .. } = services;
        let root = &config.etcd.root_path;
        let cluster = services.milvus.clone();
        let clock = Arc::new(SystemClock::default());
        let mut tasks: Vec<Arc<dyn LeaderTask>> = vec![
            Collector::new(clock, live.clone(), root, &cluster, node_loads.clone()),
            Arc::new(IgnoredQuotas { config: live.clone() }),
        ];
        let departed = etcd.guard.is_some().then(Arc::<DroppedNames>::default);
        if let Some(departed) = departed.clone() {
            let shared = proxies::Shared { oracle: services.oracle.clone(), departed, cluster };
            tasks.push(ProxyTask::new(shared, root, live.clone(), services.proxies.clone(), node_loads.clone()));
        }
        let sessions = etcd.guard.is_some().then(|| SessionFolder::under(root));
        let tls = &services.tls.proxy;
        let proxies = Proxies::new(replica.clone(), sessions, etcd.proxies.clone(), tls);
        let data_plane = DataPlane::new(proxies, tls, config.milvus.proxy_http_port);
        MilvusProxies { replica: replica.clone(), data_plane, departed, tasks }
    }
}

impl Component for MilvusProxies {
    fn methods(&self) -> &'static [MethodTable] {
        &[]
    }

    fn add_to(&self, routes: Routes) -> Routes {
        routes
    }

    fn leader_tasks(&self) -> Vec<Arc<dyn LeaderTask>> {
        self.tasks.clone()
    }

    fn serve(&self, shutdown: Shutdown) -> BoxFuture<'static, ()> {
        let departed = self.departed.clone().map(|names| names.follow(self.replica.clone(), shutdown.clone()));
        let registered = self.data_plane.proxies().clone().follow(shutdown);
        Box::pin(async move {
            tokio::join!(OptionFuture::from(departed), registered);
        })
    }
}

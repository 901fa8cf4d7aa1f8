//! The services of the etcd v3 API, for the client listener.

use std::sync::Arc;

use futures::future::BoxFuture;
use prometheus_client::registry::Registry;
use roost_core::admin::Node as OperatedNode;
use roost_core::cluster::keyring::Keyring;
use roost_core::cluster::leader::LeaderTask;
use roost_core::cluster::lessor::Lessor;
use roost_core::cluster::method_table::MethodTable;
use roost_core::config::Config;
use roost_core::nodes::Publish;
use roost_core::pb::etcd::api::auth_server::AuthServer;
use roost_core::pb::etcd::api::cluster_server::ClusterServer;
use roost_core::pb::etcd::api::kv_server::KvServer;
use roost_core::pb::etcd::api::lease_server::LeaseServer;
use roost_core::pb::etcd::api::maintenance_server::MaintenanceServer;
use roost_core::pb::etcd::election::election_server::ElectionServer;
use roost_core::pb::etcd::lock::lock_server::LockServer;
use roost_core::process::series::on_scrape;
use roost_core::process::shutdown::Shutdown;
use roost_core::rpc::component::Component;
use roost_core::services::Services;
use tonic::service::Routes;
use tonic::service::interceptor::InterceptedService;

use crate::etcd::access::Guard;
use crate::etcd::watch::{Hub, WatchService};
use crate::etcd::{
    AuthService, ClusterService, ElectionService, Headers, HistoryTask, Keyspace, KvService, LeaseService, LockQueue,
    LockService, MaintenanceService, Operator, key_space_series,
};
use crate::gateway::dataplane::ProxyAddresses;
use crate::limits;

/// The methods of the API.
pub(super) const METHODS: &[MethodTable] = &[
    KvService::METHODS,
    WatchService::METHODS,
    LeaseService::METHODS,
    ClusterService::METHODS,
    MaintenanceService::METHODS,
    AuthService::METHODS,
    LockService::METHODS,
    ElectionService::METHODS,
];

/// The settings of the etcd API.
#[derive(Clone, Debug, Default)]
pub struct EtcdSettings {
    /// `None` turns the API off.
    pub guard: Option<Guard>,
    /// Number of newest revisions that automatic compaction keeps; 0 turns it off.
    pub auto_compaction_revisions: u64,
    /// Whether to publish the coordinator's address under `etcd.root_path`.
    pub publish: Publish,
    /// The addresses at which clients reach the registered proxies.
    pub proxies: ProxyAddresses,
}

impl EtcdSettings {
    pub fn of(config: &Config, keyring: &Arc<Keyring>) -> Self {
        let guard = match config.etcd_needs_secret() {
            true => Guard::of(keyring.clone()).protecting(&config.etcd.root_path),
            false => Guard::open(),
        };
        EtcdSettings {
            guard: config.etcd.enabled.then_some(guard),
            auto_compaction_revisions: config.etcd.auto_compaction_revisions,
            publish: match config.etcd.publish_coordinators {
                None if config.etcd.enabled => Publish::UnlessTaken,
                None | Some(false) => Publish::Never,
                Some(true) => Publish::Always,
            },
            proxies: ProxyAddresses {
                fixed: config.milvus.proxy_addresses.iter().map(|address| address.as_str().to_owned()).collect(),
                port: config.milvus.proxy_client_port,
            },
        }
    }
}

/// The key space of one node. Leases and history are kept even while the API is off.
pub(super) struct Etcd {
    /// `None` if the API is off.
    pub(super) api: Option<EtcdServices>,
    lessor: Arc<Lessor>,
    history: Arc<HistoryTask>,
}

impl Etcd {
    pub(super) fn new(
        services: &Services,
        config: &Config,
        settings: EtcdSettings,
        host: Arc<dyn OperatedNode>,
    ) -> Self {
        let mut guard = settings.guard;
        if config.listen.client.ip().is_loopback() {
            guard = guard.map(|guard| guard.on_loopback(services.strictness.clone()));
        }
        Etcd {
            api: guard.map(|guard| EtcdServices::new(services, guard, host)),
            lessor: services.lessor.clone(),
            history: HistoryTask::new(settings.auto_compaction_revisions),
        }
    }
}

impl Component for Etcd {
    fn methods(&self) -> &'static [MethodTable] {
        METHODS
    }

    /// Only the client listener has these services.
    fn add_to(&self, routes: Routes) -> Routes {
        routes
    }

    fn leader_tasks(&self) -> Vec<Arc<dyn LeaderTask>> {
        vec![self.lessor.clone(), self.history.clone()]
    }

    /// Passes applied changes to watches.
    fn serve(&self, shutdown: Shutdown) -> BoxFuture<'static, ()> {
        let Some(api) = &self.api else { return Box::pin(async {}) };
        Box::pin(api.hub.clone().run(shutdown))
    }

    fn register(&self, registry: &mut Registry) {
        let Some(api) = &self.api else { return };
        api.hub.counts().register(registry);
        registry.register("lease_keep_alives", "Renewals of leases answered by this node", api.lease.renewed().clone());
        let (hub, lessor) = (api.hub.clone(), self.lessor.clone());
        on_scrape(registry, move || key_space_series(&hub, &lessor));
    }
}

/// The etcd services of one node.
pub(super) struct EtcdServices {
    guard: Guard,
    kv: KvService,
    watch: WatchService,
    hub: Arc<Hub>,
    lease: LeaseService,
    lock: LockService,
    election: ElectionService,
    auth: AuthService,
    cluster: ClusterService,
    maintenance: MaintenanceService,
}

/// Creates a server with the message limits of the API.
macro_rules! limited {
    ($server:ty, $service:expr) => {
        <$server>::new($service)
            .max_decoding_message_size(limits::ETCD_MESSAGE_BYTES_MAX)
            .max_encoding_message_size(limits::ETCD_REPLY_BYTES_MAX)
    };
}

impl EtcdServices {
    fn new(services: &Services, guard: Guard, host: Arc<dyn OperatedNode>) -> Self {
        let Services { replica, relay, peers, .. } = services;
        let headers = Headers::new(replica.clone());
        let budget_bytes = crate::budget::bytes_for_callers(&services.config.get());
        let hub = Hub::new(replica.clone(), budget_bytes);
        let keyspace = Keyspace::new(replica.clone(), relay.clone(), headers.clone(), budget_bytes);
        let locks = LockQueue::new(keyspace.clone(), hub.clone());
        let operator = Operator::new(replica.clone(), peers.clone());
        EtcdServices {
            kv: KvService::new(keyspace.clone(), services.strays.clone()),
            watch: WatchService::new(hub.clone(), headers.clone()),
            hub,
            lease: LeaseService::new(keyspace.clone(), relay.clone()),
            lock: LockService::new(locks.clone()),
            election: ElectionService::new(locks),
            auth: AuthService::new(keyspace.clone(), guard.clone()),
            cluster: ClusterService::new(
                replica.clone(),
                headers,
                operator.clone(),
                peers.clone(),
                &services.config.get().tls,
            ),
            maintenance: MaintenanceService::new(host, keyspace, operator),
            guard,
        }
    }

    /// Returns the check that every call passes.
    pub(super) fn guard(&self) -> &Guard {
        &self.guard
    }

    pub(super) fn add_to(&self, routes: Routes) -> Routes {
        let guard = || self.guard.clone();
        routes
            .add_service(InterceptedService::new(limited!(KvServer<_>, self.kv.clone()), guard()))
            .add_service(InterceptedService::new(self.watch.clone(), guard()))
            .add_service(InterceptedService::new(limited!(LeaseServer<_>, self.lease.clone()), guard()))
            .add_service(InterceptedService::new(limited!(LockServer<_>, self.lock.clone()), guard()))
            .add_service(InterceptedService::new(limited!(ElectionServer<_>, self.election.clone()), guard()))
            // This service checks tokens itself, because a caller that requests a token has none yet.
            .add_service(limited!(AuthServer<_>, self.auth.clone()))
            .add_service(InterceptedService::new(limited!(ClusterServer<_>, self.cluster.clone()), guard()))
            .add_service(InterceptedService::new(limited!(MaintenanceServer<_>, self.maintenance.clone()), guard()))
    }
}

//! The services of the etcd v3 API, for the client listener.

use std::sync::Arc;

use futures::future::BoxFuture;
use prometheus_client::registry::Registry;
use roost_admin::AdminNode as OperatedNode;
use roost_cluster::keyring::Keyring;
use roost_cluster::leader::LeaderTask;
use roost_cluster::lessor::Lessor;
use roost_cluster::method_table::MethodTable;
use roost_cluster::rpc::component::Component;
use roost_config::Config;
use roost_milvus::nodes::PublishMode;
use roost_milvus::services::NodeServices;
use roost_platform::process::series::on_scrape;
use roost_platform::process::shutdown::Shutdown;
use roost_state_machine::pb::etcd::api::auth_server::AuthServer;
use roost_state_machine::pb::etcd::api::cluster_server::ClusterServer;
use roost_state_machine::pb::etcd::api::kv_server::KvServer;
use roost_state_machine::pb::etcd::api::lease_server::LeaseServer;
use roost_state_machine::pb::etcd::api::maintenance_server::MaintenanceServer;
use roost_state_machine::pb::etcd::election::election_server::ElectionServer;
use roost_state_machine::pb::etcd::lock::lock_server::LockServer;
use tonic::service::Routes;
use tonic::service::interceptor::InterceptedService;

use crate::etcd::access::EtcdGuard;
use crate::etcd::watch::{WatchHub, WatchService};
use crate::etcd::{
    AuthService, ClusterService, ElectionService, EtcdKeyspace, HeaderBuilder, HistoryCompactor, KvService,
    LeaderAdmin, LeaseService, LockQueue, LockService, MaintenanceService, key_space_series,
};
use crate::gateway::dataplane::ProxyAddresses;
use crate::limits;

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

#[derive(Clone, Debug, Default)]
pub struct EtcdSettings {
    /// `None` turns the API off.
    pub guard: Option<EtcdGuard>,
    /// Number of newest revisions that automatic compaction keeps; 0 turns it off.
    pub auto_compaction_revisions: u64,
    /// Whether to publish the coordinator's address under `etcd.root_path`.
    pub publish: PublishMode,
    /// The addresses at which clients reach the registered proxies.
    pub proxies: ProxyAddresses,
}

impl EtcdSettings {
    pub fn from_config(config: &Config, keyring: &Arc<Keyring>) -> Self {
        let guard = if config.etcd_needs_secret() {
            EtcdGuard::new(keyring.clone()).protect_settings(&config.etcd.root_path)
        } else {
            EtcdGuard::open()
        };
        EtcdSettings {
            guard: config.etcd.enabled.then_some(guard),
            auto_compaction_revisions: config.etcd.auto_compaction_revisions,
            publish: match config.etcd.publish_coordinators {
                None if config.etcd.enabled => PublishMode::UnlessTaken,
                None | Some(false) => PublishMode::Never,
                Some(true) => PublishMode::Always,
            },
            proxies: ProxyAddresses {
                fixed: config.milvus.proxy_addresses.iter().map(|address| address.as_str().to_owned()).collect(),
                port: config.milvus.proxy_client_port,
            },
        }
    }
}

/// The etcd component of a node. Lease expiry and history compaction run even while the API is off.
pub(super) struct EtcdComponent {
    /// `None` if the API is off.
    pub(super) api: Option<EtcdServices>,
    lessor: Arc<Lessor>,
    history: Arc<HistoryCompactor>,
}

impl EtcdComponent {
    pub(super) fn new(services: &NodeServices, settings: EtcdSettings, host: Arc<dyn OperatedNode>) -> Self {
        EtcdComponent {
            api: settings.guard.map(|guard| EtcdServices::new(services, guard, host)),
            lessor: services.lessor.clone(),
            history: HistoryCompactor::new(settings.auto_compaction_revisions),
        }
    }
}

impl Component for EtcdComponent {
    fn methods(&self) -> &'static [MethodTable] {
        METHODS
    }

    /// Adds nothing, because only the client listener serves the etcd API. See `EtcdServices::add_to`.
    fn add_routes(&self, routes: Routes) -> Routes {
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

    fn register_metrics(&self, registry: &mut Registry) {
        let Some(api) = &self.api else { return };
        api.hub.metrics().register(registry);
        registry.register(
            "lease_keep_alives",
            "Renewals of leases answered by this node",
            api.lease.renewals().clone(),
        );
        let hub = api.hub.clone();
        let lessor = self.lessor.clone();
        on_scrape(registry, move || key_space_series(&hub, &lessor));
    }
}

pub(super) struct EtcdServices {
    guard: EtcdGuard,
    kv: KvService,
    watch: WatchService,
    hub: Arc<WatchHub>,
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
    fn new(services: &NodeServices, guard: EtcdGuard, host: Arc<dyn OperatedNode>) -> Self {
        let NodeServices { raft, relay, peers, .. } = services;
        let headers = HeaderBuilder::new(raft.clone());
        let budget_bytes = crate::budget::bytes_for_callers(&services.config.get());
        let hub = WatchHub::new(raft.clone(), budget_bytes);
        let keyspace = EtcdKeyspace::new(raft.clone(), relay.clone(), headers.clone(), budget_bytes);
        let locks = LockQueue::new(keyspace.clone(), hub.clone());
        let admin = LeaderAdmin::new(raft.clone(), peers.clone());
        EtcdServices {
            kv: KvService::new(keyspace.clone(), services.strays.clone()),
            watch: WatchService::new(hub.clone(), headers.clone()),
            hub,
            lease: LeaseService::new(keyspace.clone(), relay.clone()),
            lock: LockService::new(locks.clone()),
            election: ElectionService::new(locks),
            auth: AuthService::new(keyspace.clone(), guard.clone()),
            cluster: ClusterService::new(
                raft.clone(),
                headers,
                admin.clone(),
                peers.clone(),
                &services.config.get().tls,
            ),
            maintenance: MaintenanceService::new(host, keyspace, admin),
            guard,
        }
    }

    pub(super) fn guard(&self) -> &EtcdGuard {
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

//! The services of the etcd v3 API, for the client listener.

use std::net::SocketAddr;
use std::sync::Arc;

use roost_core::access::Strictness;
use roost_core::admin::{AskMember, Node as OperatedNode};
use roost_core::cluster::lessor::Lessor;
use roost_core::cluster::peers::Peers;
use roost_core::cluster::relay::Relay;
use roost_core::cluster::replica::Replica;
use roost_core::config::{Config, Names};
use roost_core::nodes::Publish;
use roost_core::pb::etcd::api::auth_server::AuthServer;
use roost_core::pb::etcd::api::cluster_server::ClusterServer;
use roost_core::pb::etcd::api::kv_server::KvServer;
use roost_core::pb::etcd::api::lease_server::LeaseServer;
use roost_core::pb::etcd::api::maintenance_server::MaintenanceServer;
use roost_core::pb::etcd::election::election_server::ElectionServer;
use roost_core::pb::etcd::lock::lock_server::LockServer;
use roost_core::process::metrics::Metrics;
use tonic::service::Routes;
use tonic::service::interceptor::InterceptedService;

use crate::dataplane::ProxyAddresses;
use crate::etcd::access::Guard;
use crate::etcd::watch::{Hub, WatchService};
use crate::etcd::{
    AuthService, ClusterService, ElectionService, EtcdGauges, Headers, Keyspace, KvService, LeaseService, LockQueue,
    LockService, MaintenanceService, Operator,
};
use crate::limits;

/// The full names of the services on the client listener.
pub(super) const NAMES: &[&str] = &[
    "etcdserverpb.KV",
    "etcdserverpb.Watch",
    "etcdserverpb.Lease",
    "etcdserverpb.Cluster",
    "etcdserverpb.Maintenance",
    "etcdserverpb.Auth",
    "v3lockpb.Lock",
    "v3electionpb.Election",
];

/// The settings of the etcd API.
#[derive(Clone, Debug, Default)]
pub struct EtcdSettings {
    /// `None` turns the API off.
    pub guard: Option<Guard>,
    /// Number of newest revisions that automatic compaction keeps; 0 turns it off.
    pub auto_compaction_revisions: u64,
    /// The prefix of the keys of Milvus' processes.
    pub root_path: String,
    /// Milvus' names of the cluster and of its channels.
    pub names: Names,
    /// Whether to publish the coordinator's address under `root_path`.
    pub publish: Publish,
    /// The addresses at which clients reach the registered proxies.
    pub proxies: ProxyAddresses,
}

impl EtcdSettings {
    /// On loopback, the guard depends on whether the cluster is strict.
    pub(super) fn listening_at(mut self, address: SocketAddr, strictness: &Arc<Strictness>) -> Self {
        if address.ip().is_loopback() {
            self.guard = self.guard.map(|guard| guard.on_loopback(strictness.clone()));
        }
        self
    }

    pub fn of(config: &Config) -> Self {
        let secret = config.cluster.secret.as_ref().map(|secret| secret.expose()).unwrap_or_default();
        let guard = match config.etcd_needs_secret() {
            true => Guard::with_secret(secret),
            false => Guard::open(),
        };
        EtcdSettings {
            guard: config.etcd.enabled.then_some(guard),
            auto_compaction_revisions: config.etcd.auto_compaction_revisions,
            root_path: config.etcd.root_path.clone(),
            names: config.names(),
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
    keyspace: Keyspace,
    replica: Arc<dyn Replica>,
    /// `None` in tests without a host.
    operated: Option<(ClusterService, MaintenanceService)>,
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
    pub(super) fn new(replica: Arc<dyn Replica>, relay: Arc<Relay>, guard: Guard) -> Self {
        let headers = Headers::new(replica.clone());
        let hub = Hub::new(replica.clone());
        let keyspace = Keyspace::new(replica.clone(), relay.clone(), headers.clone());
        let locks = LockQueue::new(keyspace.clone(), hub.clone());
        EtcdServices {
            kv: KvService::new(keyspace.clone()),
            watch: WatchService::new(hub.clone(), headers),
            hub,
            lease: LeaseService::new(keyspace.clone(), relay),
            lock: LockService::new(locks.clone()),
            election: ElectionService::new(locks),
            auth: AuthService::new(keyspace.clone(), guard.clone()),
            guard,
            keyspace,
            replica,
            operated: None,
        }
    }

    /// Adds the services that describe this node and the membership.
    pub(super) fn operate(&mut self, node: Arc<dyn OperatedNode>, others: Arc<dyn AskMember>, peers: Arc<Peers>) {
        let operator = Operator::new(self.replica.clone(), peers);
        let headers = self.keyspace.headers().clone();
        let cluster = ClusterService::new(self.replica.clone(), headers, operator.clone(), others);
        self.operated = Some((cluster, MaintenanceService::new(node, self.keyspace.clone(), operator)));
    }

    /// Returns the check that every call passes.
    pub(super) fn guard(&self) -> &Guard {
        &self.guard
    }

    /// Registers the metrics of these services.
    pub(super) fn register(&self, metrics: &Metrics, lessor: Arc<Lessor>) {
        metrics.register(|registry| {
            self.hub.counts().register(registry);
            let renewed = self.lease.renewed().clone();
            registry.register("lease_keep_alives", "Renewals of leases answered by this node", renewed);
            let (hub, replica) = (self.hub.clone(), self.replica.clone());
            registry.register_collector(Box::new(EtcdGauges { hub, replica, lessor }));
        });
    }

    /// Returns the hub that passes applied changes to watches. It must run as long as calls are served.
    pub(super) fn hub(&self) -> Arc<Hub> {
        self.hub.clone()
    }

    pub(super) fn add_to(&self, routes: Routes) -> Routes {
        let guard = || self.guard.clone();
        let routes = routes
            .add_service(InterceptedService::new(limited!(KvServer<_>, self.kv.clone()), guard()))
            .add_service(InterceptedService::new(self.watch.clone(), guard()))
            .add_service(InterceptedService::new(limited!(LeaseServer<_>, self.lease.clone()), guard()))
            .add_service(InterceptedService::new(limited!(LockServer<_>, self.lock.clone()), guard()))
            .add_service(InterceptedService::new(limited!(ElectionServer<_>, self.election.clone()), guard()))
            // This service checks tokens itself, because a caller that requests a token has none yet.
            .add_service(limited!(AuthServer<_>, self.auth.clone()));
        let Some((cluster, maintenance)) = &self.operated else { return routes };
        routes
            .add_service(InterceptedService::new(limited!(ClusterServer<_>, cluster.clone()), guard()))
            .add_service(InterceptedService::new(limited!(MaintenanceServer<_>, maintenance.clone()), guard()))
    }
}

//! Assembles the services of one node over its replica.

use std::collections::BTreeMap;
use std::sync::Arc;

use roost_core::access::{Accounts, GrantService, GrantSweeper, Guard, Hasher, PolicyCache, RootTask, Strictness};
use roost_core::admin::operations::Operations;
use roost_core::admin::readiness::Health;
use roost_core::admin::{self, AdminService, InvariantGauge, MemberCalls};
use roost_core::cluster::call::Requests;
use roost_core::cluster::leader::LeaderTask;
use roost_core::cluster::leader::clock::{GuardedClock, SystemClock};
use roost_core::cluster::leader::tso::{Oracle, PeerClocks, TimestampService, WindowExtender};
use roost_core::cluster::lessor::Lessor;
use roost_core::cluster::loads::Loads;
use roost_core::cluster::metastore::Metastore;
use roost_core::cluster::peers::Peers;
use roost_core::cluster::proposer::Proposer;
use roost_core::cluster::relay::Relay;
use roost_core::cluster::replica::Replica;
use roost_core::config::{Config, Network, Quota, Security};
use roost_core::nodes::proxy::SessionFolder;
use roost_core::nodes::{AddresseeLayer, SessionService, SessionTask, VersionGate, WorkerGauges, WorkerHub};
use roost_core::pb::admin::admin_server::AdminServer;
use roost_core::process::metrics::Metrics;
use roost_core::process::shutdown::{self, Shutdown, Trigger};
use roost_core::proxies::{self, DroppedNames, ProxyStatuses, ProxyTask, QuotaReports};
use roost_core::quota::load::{Collector, NodeLoads};
use roost_core::quota::{Gate, IgnoredQuotas};
use roost_core::rpc::component::Component;
use roost_datacoord::backup::Backups;
use roost_datacoord::{DataCoord, TaskScheduler};
use roost_querycoord::{QueryCoord, ServingTask};
use roost_rootcoord::{CacheGauges, Catalog, CatalogService, DroppedCollectionGc, MetadataCache, RootCoordService};
use roost_streamingcoord::broadcast::{BroadcastProgress, CatalogBarrier};

use crate::dataplane::{DataPlane, Proxies};
use crate::etcd::HistoryTask;
use crate::gateway::Gateway;
use crate::monitor::Monitor;
use crate::server::ingress::{ForClients, Ingress};

use super::admission::{InternalExemptions, Logins};
use super::broadcast::BroadcastParts;
use super::etcd::{EtcdServices, EtcdSettings};
use super::streaming::StreamingParts;

/// The secrets of the listeners (`None` leaves a listener open), the authentication of clients, and their quotas.
#[derive(Clone, Default)]
pub struct Access {
    pub secret: Option<String>,
    pub internal_secret: Option<String>,
    /// Networks from which the coordinators can be called without the secret.
    pub trusted_networks: Vec<Network>,
    pub security: Arc<Security>,
    /// The limits on clients' calls.
    pub quota: Arc<Quota>,
}

impl Access {
    pub fn of(config: &Config) -> Self {
        // Without a secret (on loopback only), peers still send the proof of an empty one, so that other protocols'
        // calls are rejected.
        let secret = config.cluster.secret.as_ref().map(|secret| secret.expose().to_owned()).unwrap_or_default();
        let internal_secret = config.internal_needs_secret().then(|| secret.clone());
        let (security, quota) = (Arc::new(config.security.clone()), Arc::new(config.quota.clone()));
        let trusted_networks = config.cluster.trusted_networks.clone();
        Access { secret: Some(secret), internal_secret, trusted_networks, security, quota }
    }
}

/// The settings of the timestamp oracle.
#[derive(Clone, Copy, Debug)]
pub struct OracleSettings {
    pub window_ms: u64,
    pub max_clock_ahead_ms: u64,
}

/// The parts of a node that serve calls and run tasks.
pub struct Node {
    pub access: Access,
    pub replica: Arc<dyn Replica>,
    pub peers: Arc<Peers>,
    pub oracle: Arc<Oracle>,
    pub health: Arc<Health>,
    pub metrics: Arc<Metrics>,
    pub relay: Arc<Relay>,
    pub(super) ingress: Arc<Ingress>,
    pub(super) gateway: Gateway,
    pub(super) data_plane: Arc<DataPlane>,
    pub(super) rootcoord: RootCoordService,
    pub(super) timestamps: TimestampService,
    pub(super) grants: GrantService,
    pub(super) sessions: SessionService,
    /// The loads that workers reported. Only the leader has them.
    pub loads: Arc<Loads>,
    pub(super) changes: CatalogService,
    pub(super) admin: Option<AdminServer<AdminService>>,
    pub(super) etcd: Option<EtcdServices>,
    /// Rejects calls of Milvus' processes that are meant for another coordinator.
    pub(super) addressee: AddresseeLayer,
    pub(super) exemptions: Arc<InternalExemptions>,
    /// All coordinators except RootCoord, whose parts are named above.
    pub(super) components: Vec<Arc<dyn Component>>,
    /// Ends the calls of clients: streams at once, and others once they are answered.
    pub(super) stop_calls: Trigger,
    pub(super) calls_stop: Shutdown,
    monitor: Monitor,
    pub(super) proposer: Arc<Proposer>,
    lessor: Arc<Lessor>,
    history: Arc<HistoryTask>,
    root: Arc<RootTask>,
    /// `None` if proxies cannot register.
    proxies: Option<Arc<ProxyTask>>,
    collector: Arc<Collector>,
    pub(super) departed: Arc<DroppedNames>,
    pub(super) workers: Arc<WorkerHub>,
    session_task: Arc<SessionTask>,
    pub(super) policy: Arc<PolicyCache>,
    pub(super) cache: Arc<MetadataCache>,
}

impl Node {
    /// `boot` is the number of this start.
    pub fn new(
        replica: Arc<dyn Replica>,
        access: Access,
        oracle: OracleSettings,
        etcd: EtcdSettings,
        config: &Config,
        boot: u64,
        metrics: Arc<Metrics>,
    ) -> Result<Self, prost::DecodeError> {
        let peers = Arc::new(Peers::new(access.secret.as_deref()));
        let clock = Arc::new(GuardedClock::new(Arc::new(SystemClock::default()), oracle.max_clock_ahead_ms));
        let oracle = Oracle::new(replica.clone(), clock.clone(), oracle.window_ms);
        let proposer = Proposer::new(replica.clone(), clock);
        let (departed, board) = (Arc::<DroppedNames>::default(), Arc::<ProxyStatuses>::default());
        let broadcasts = Arc::<BroadcastProgress>::default();
        let barrier = CatalogBarrier::new(replica.clone(), broadcasts.clone(), board.clone());
        let metastore = Metastore::new(replica.clone(), proposer.clone(), oracle.clone(), config.limits.clone())
            .with_barrier(barrier);
        let storage = Arc::new(config.object_storage.clone());
        let (cluster, quota) = (etcd.names.cluster.clone(), access.quota.clone());
        let works =
            TaskScheduler::new(replica.clone(), proposer.clone(), cluster, storage.clone(), quota, config.compaction);
        let serving = ServingTask::new(
            replica.clone(),
            proposer.clone(),
            &etcd.root_path,
            &etcd.names.cluster,
            storage.root(),
            config.query.balancer,
            config.compaction.json_shredding,
        );
        let operations = Operations::new(replica.clone());
        let querycoord = QueryCoord::new(metastore.clone(), serving, operations.clone());
        let node_loads = Arc::<NodeLoads>::default();
        let quota = access.quota.clone();
        let quota_reports =
            QuotaReports::new(metastore.clone(), replica.clone(), quota, board.clone(), node_loads.clone());
        let cache = MetadataCache::new(replica.clone(), &config.cache);
        metrics.register(|registry| registry.register_collector(Box::new(CacheGauges(cache.clone()))));
        let catalog = Catalog::new(metastore.clone(), cache.clone(), &etcd.names.cluster);
        let hasher = Hasher::new(access.security.bcrypt_cost);
        let accounts = Accounts::new(metastore.clone(), hasher.clone(), access.security.clone());
        let root = RootTask::new(replica.clone(), proposer.clone(), hasher.clone(), access.security.clone());
        let policy = PolicyCache::new(replica.clone());
        // Wrong passwords must not fill the queue in which new ones are hashed.
        let hasher = Hasher::new(access.security.bcrypt_cost);
        let guard = || Guard::new(replica.clone(), policy.clone(), hasher, access.security.clone());
        let guard = access.security.authorization_enabled.then(guard);
        let strictness = Strictness::new(replica.clone(), config);
        let logins = Logins::new(replica.clone(), peers.clone(), access.trusted_networks.clone());
        let etcd = etcd.listening_at(config.listen.client, &strictness);
        let gate = match access.quota.is_on() {
            true => Some(Gate::new(replica.clone(), Arc::new(SystemClock::default()), access.quota.clone(), &metrics)?),
            false => None,
        };
        let health =
            Health::new(replica.clone(), peers.clone(), access.quota.clone(), node_loads.clone(), &access.security);
        let requests = Requests::new(replica.node_id(), boot);
        let lessor = Lessor::new(replica.clone(), proposer.clone(), Arc::new(SystemClock::default()));
        let history = HistoryTask::new(replica.clone(), proposer.clone(), etcd.auto_compaction_revisions);
        let loads = Arc::<Loads>::default();
        let relay = Relay::new(
            replica.clone(),
            proposer.clone(),
            lessor.clone(),
            loads.clone(),
            peers.clone(),
            requests.clone(),
            metrics.clone(),
        );
        let broadcast = BroadcastParts::new(
            replica.clone(),
            proposer.clone(),
            metastore.clone(),
            broadcasts,
            config.broadcast,
            etcd.names.cluster.clone(),
            &metrics,
        );
        let streaming = StreamingParts::new(
            replica.clone(),
            proposer.clone(),
            relay.clone(),
            metastore.clone(),
            loads.clone(),
            config.streaming.clone(),
            etcd.names.channels.clone(),
            etcd.root_path.clone(),
            &broadcast,
        );
        let (stop_calls, calls_stop) = shutdown::channel();
        let workers = WorkerHub::new(replica.clone());
        let (under, publish) = (etcd.root_path.as_str(), etcd.publish);
        let versions = VersionGate::of(&config.milvus);
        let session_task = SessionTask::new(
            replica.clone(),
            proposer.clone(),
            lessor.clone(),
            loads.clone(),
            under,
            publish,
            versions,
        );
        let sessions = SessionService::new(
            metastore.clone(),
            relay.clone(),
            loads.clone(),
            workers.clone(),
            versions,
            calls_stop.clone(),
        );
        metrics.register(|registry| {
            sessions.counts().register(registry);
            registry.register_collector(Box::new(InvariantGauge(replica.clone())));
            let (replica, hub) = (replica.clone(), workers.clone());
            registry.register_collector(Box::new(WorkerGauges { replica, hub }));
        });
        let gate = gate.map(Arc::new);
        // Proxies register through the etcd API.
        let place = etcd.guard.is_some().then(|| SessionFolder::under(&etcd.root_path));
        let data_plane = DataPlane::new(Proxies::new(replica.clone(), place, etcd.proxies.clone()));
        let clients = ForClients {
            guard,
            gate: gate.clone(),
            data_plane: Some(data_plane.clone()),
            health: Some(health.clone()),
            etcd: etcd.guard.clone(),
            logins: Some(logins.clone()),
        };
        let ingress =
            Ingress::new(replica.clone(), peers.clone(), requests, metrics.clone(), calls_stop.clone(), clients)?;
        let proxies = etcd.guard.is_some().then(|| {
            let (root, cluster) = (etcd.root_path.clone(), etcd.names.cluster.clone());
            let (replica, oracle, departed) = (replica.clone(), oracle.clone(), departed.clone());
            let shared = proxies::Shared { replica, oracle, departed, cluster };
            ProxyTask::new(shared, &root, access.quota.clone(), board.clone(), node_loads.clone())
        });
        let collector = {
            let (clock, quota) = (Arc::new(SystemClock::default()), access.quota.clone());
            Collector::new(replica.clone(), clock, quota, &etcd.root_path, &etcd.names.cluster, node_loads)
        };
        let addressee = AddresseeLayer::new(replica.clone(), etcd.names.cluster.clone(), &etcd.root_path);
        let root_path = etcd.root_path.clone();
        let etcd = etcd.guard.map(|guard| EtcdServices::new(replica.clone(), relay.clone(), guard));
        if let Some(etcd) = &etcd {
            etcd.register(&metrics, lessor.clone());
        }
        let replication = broadcast.replication.clone();
        let datacoord = DataCoord::new(metastore.clone(), broadcast.writer(), operations.clone(), storage, works)
            .with_index_settings(config.index.clone());
        let rootcoord = RootCoordService {
            catalog: catalog.clone(),
            accounts: accounts.clone(),
            policy: policy.clone(),
            oracle: oracle.clone(),
            health: health.clone(),
            quota: quota_reports,
            operations: operations.clone(),
            proxies: board,
            datacoord: datacoord.clone(),
            querycoord: querycoord.clone(),
        };
        let backups = Backups::new(replica.clone(), proposer.clone(), metastore.clone(), config);
        let monitor = Monitor::new(
            replica.clone(),
            metastore,
            rootcoord.clone(),
            backups.clone(),
            versions,
            strictness.clone(),
            root_path,
        );
        let components: Vec<Arc<dyn Component>> = vec![
            Arc::new(streaming),
            Arc::new(broadcast),
            Arc::new(datacoord.clone()),
            Arc::new(querycoord.clone()),
            Arc::new(backups),
            Arc::new(monitor.clone()),
            Arc::new(logins.clone()),
        ];
        metrics.register(|registry| components.iter().for_each(|component| component.register(registry)));
        Ok(Node {
            gateway: Gateway {
                catalog: catalog.clone(),
                datacoord,
                querycoord,
                accounts: accounts.clone(),
                policy: policy.clone(),
                oracle: oracle.clone(),
                health: health.clone(),
                operations,
                replication,
                gate,
            },
            changes: CatalogService { catalog },
            rootcoord,
            monitor,
            timestamps: TimestampService::new(oracle.clone()),
            grants: GrantService {
                accounts,
                policy: policy.clone(),
                replica: replica.clone(),
                security: access.security.clone(),
            },
            sessions,
            loads,
            workers,
            session_task,
            admin: None,
            etcd,
            addressee,
            exemptions: InternalExemptions::new(config.listen.internal, logins, strictness),
            components,
            stop_calls,
            calls_stop,
            ingress,
            replica,
            data_plane,
            peers,
            oracle,
            health,
            metrics,
            relay,
            proposer,
            lessor,
            history,
            root,
            proxies,
            collector,
            departed,
            policy,
            cache,
            access,
        })
    }

    /// Adds the operator's API, which needs more of the host than the other services do.
    pub fn with_admin(mut self, node: Arc<dyn admin::Node>) -> Self {
        let others = Arc::new(MemberCalls::new(self.peers.clone()));
        if let Some(etcd) = &mut self.etcd {
            etcd.operate(node.clone(), others.clone(), self.peers.clone());
        }
        self.monitor.backups.take_from(node.clone());
        self.monitor.admin.get_or_init(|| AdminService::new(node.clone(), others.clone()));
        self.admin = Some(AdminService::new(node, others).into_server());
        self
    }

    /// Sets the configuration that the node shows, by name.
    pub fn with_settings(self, settings: BTreeMap<String, String>) -> Self {
        self.gateway.operations.know(settings);
        self
    }

    pub(super) fn leader_tasks(&self) -> Vec<Arc<dyn LeaderTask>> {
        let clocks = Arc::new(PeerClocks::new(self.replica.clone(), self.peers.clone()));
        let extender = WindowExtender::new(self.oracle.clone(), self.replica.clone(), self.proposer.clone(), clocks);
        let gc = DroppedCollectionGc::new(self.replica.clone(), self.proposer.clone());
        let sweeper = GrantSweeper::new(self.replica.clone(), self.proposer.clone());
        let mut tasks: Vec<Arc<dyn LeaderTask>> =
            vec![Arc::new(extender), self.lessor.clone(), self.history.clone(), gc, sweeper, self.root.clone()];
        tasks.push(self.session_task.clone());
        tasks.extend(self.components.iter().flat_map(|component| component.leader_tasks()));
        tasks.extend(self.proxies.iter().map(|task| task.clone() as Arc<dyn LeaderTask>));
        tasks.push(self.collector.clone());
        tasks.push(Arc::new(IgnoredQuotas { replica: self.replica.clone(), quota: self.access.quota.clone() }));
        tasks
    }
}

//! Assembles one node: its list of components, and the ingress in front of their services.

use std::sync::Arc;

use futures::FutureExt;
use roost_admin::{AdminNode, AdminService, invariant_series};
use roost_cluster::leader::clock::SystemClock;
use roost_cluster::method_table::{ApiKind, MethodTable};
use roost_cluster::relay::RelayService;
use roost_cluster::rpc::ClusterSecretLayer;
use roost_cluster::rpc::component::Component;
use roost_config::Config;
use roost_datacoord::DataCoord;
use roost_live_move::LiveMoveService;
use roost_milvus::access::{AccessGuard, PasswordHasher};
use roost_milvus::nodes::TargetCheckLayer;
use roost_milvus::quota::RateLimiter;
use roost_milvus::services::NodeServices;
use roost_platform::process::series::on_scrape;
use roost_platform::process::shutdown::{self, Shutdown, ShutdownTrigger};
use roost_querycoord::QueryCoord;
use roost_rootcoord::RootCoordService;
use roost_streamingcoord::{Extensions, StreamingCoord};

use super::admission::{InternalExemptions, LoginTracker, NoExemptions, OperatorLayer};
use super::components::{AccessControl, MilvusProxies, TsoComponent, WorkerSessions};
use super::etcd::{EtcdComponent, EtcdSettings};
use super::ingress::{ClientListenerDeps, DenialLog, Ingress, MethodRegistry, MethodTableError};
use super::migration::{ImportTask, LeaderTasks, MigrationService};
use crate::backup::BackupService;
use crate::gateway::Gateway;
use crate::monitor::Monitor;
use crate::monitor::calls::CallService;
use crate::monitor::inventory::InventoryService;
use crate::monitor::metrics::MetricsExporter;
use crate::monitor::metrics::sampler::StatsSampler;
use crate::settings::{BaseConfig, SettingsService, SettingsUpdater};

/// The parts of a node that serve calls and run tasks.
pub struct ServerNode {
    pub(super) services: Arc<NodeServices>,
    pub(super) settings: Arc<SettingsUpdater>,
    pub(super) components: Vec<Arc<dyn Component>>,
    /// Kept separately because its task, which checks a new leader's clock, also runs during an import.
    timestamps: Arc<TsoComponent>,
    /// The client listener serves `gateway` and `etcd`.
    pub(super) gateway: Gateway,
    pub(super) etcd: Arc<EtcdComponent>,
    pub(super) live_move: LiveMoveService,
    pub(super) ingress: Arc<Ingress>,
    pub(super) operators: OperatorLayer,
    pub(super) internal_secret: ClusterSecretLayer,
    pub(super) peer_secret: ClusterSecretLayer,
    /// Rejects calls of Milvus' processes that are meant for another coordinator.
    pub(super) target_check: TargetCheckLayer,
    /// Stops client calls: streams immediately, and unary calls once they complete.
    pub(super) stop_calls: ShutdownTrigger,
    pub(super) call_shutdown: Shutdown,
}

impl ServerNode {
    /// `host` provides the node operations that the admin APIs need beyond the Raft node.
    pub fn new(
        services: NodeServices,
        config: &Config,
        etcd: EtcdSettings,
        host: Arc<dyn AdminNode>,
        base: &BaseConfig,
    ) -> Result<Self, MethodTableError> {
        let settings = SettingsUpdater::new(&services, base.clone());
        let NodeServices { raft, peers, metrics, .. } = &services;
        let (stop_calls, call_shutdown) = shutdown::channel();
        let proxies = Arc::new(MilvusProxies::new(&services, config, &etcd));
        let (mut components, gateway) =
            build_coordinators(&services, config, host.clone(), &base.extensions, &settings, &proxies)?;
        let logins = LoginTracker::new(raft.clone(), peers.clone(), services.keyring.clone(), config);
        let workers = WorkerSessions::new(&services, config, etcd.publish, call_shutdown.clone());
        let etcd = Arc::new(EtcdComponent::new(&services, etcd, host));
        let timestamps = Arc::new(TsoComponent::new(&services));
        let live_move = LiveMoveService::new(&services, config);
        let others: [Arc<dyn Component>; 7] = [
            Arc::new(live_move.clone()),
            timestamps.clone(),
            Arc::new(AccessControl::new(&services)),
            Arc::new(workers),
            Arc::new(logins.clone()),
            proxies.clone(),
            etcd.clone(),
        ];
        components.extend(others);
        register_metrics(&services, &components);
        let clients = ClientListenerDeps {
            guard: services.security.authorization_enabled.then(|| build_access_guard(&services)),
            limiter: Some(gateway.limiter.clone()),
            data_plane: Some(proxies.data_plane.clone()),
            health: Some(services.health.clone()),
            etcd: etcd.api.as_ref().map(|api| api.guard().clone()),
            logins: Some(logins.clone()),
        };
        let methods = MethodRegistry::new(&[method_tables(&components), vec![CallService::METHODS]].concat())?;
        let ingress = Ingress::new(&services, methods, call_shutdown.clone(), clients)?;
        components.push(Arc::new(CallService::new(&services, ingress.recorder.clone())));
        let secret = Some(services.keyring.cluster.clone());
        let internal_secret = secret.clone().filter(|_| config.internal_needs_secret());
        let exemptions = InternalExemptions::new(logins, config.security.strict, metrics);
        Ok(ServerNode {
            operators: OperatorLayer::new(raft.clone(), metrics),
            internal_secret: ClusterSecretLayer::with_shared_secret(internal_secret).with_exemptions(exemptions),
            peer_secret: ClusterSecretLayer::with_shared_secret(secret)
                .with_exemptions(Arc::new(NoExemptions(DenialLog::new(metrics, "peer")))),
            target_check: TargetCheckLayer::new(
                raft.clone(),
                config.names().cluster,
                &config.etcd.root_path,
                services.strays.clone(),
            ),
            services: Arc::new(services),
            settings,
            components,
            timestamps,
            gateway,
            etcd,
            live_move,
            ingress,
            stop_calls,
            call_shutdown,
        })
    }

    /// Returns the full service names of these APIs, without the etcd services if the etcd API is disabled.
    pub(super) fn service_names(&self, apis: &[ApiKind]) -> Vec<&'static str> {
        let mut tables = method_tables(&self.components);
        tables.retain(|table| apis.contains(&table.api) && (table.api != ApiKind::Etcd || self.etcd.api.is_some()));
        tables.iter().map(|table| table.service).collect()
    }

    pub(super) fn leader_tasks(&self) -> LeaderTasks {
        let normal = self.components.iter().flat_map(|component| component.leader_tasks()).collect();
        let mut importing = self.timestamps.leader_tasks();
        importing.push(Arc::new(ImportTask));
        importing.push(self.live_move.task());
        LeaderTasks { normal, importing }
    }
}

/// Returns the coordinators with the operators' services, and the gateway through which clients reach them.
fn build_coordinators(
    services: &NodeServices,
    config: &Config,
    host: Arc<dyn AdminNode>,
    extensions: &Extensions,
    settings: &Arc<SettingsUpdater>,
    proxies: &MilvusProxies,
) -> Result<(Vec<Arc<dyn Component>>, Gateway), MethodTableError> {
    let querycoord = QueryCoord::new(services, config);
    let gatekeeper = querycoord.clone();
    let partition_gate = Arc::new(move |collection, partition| {
        let querycoord = gatekeeper.clone();
        async move { querycoord.wait_until_writable(collection, partition).await }.boxed()
    });
    let mut streamingcoord = StreamingCoord::new(services, config, extensions, partition_gate);
    let watcher = querycoord.clone();
    let pending_watches = Arc::new(move |pchannel| {
        let querycoord = watcher.clone();
        async move { querycoord.is_watching(pchannel).await }.boxed()
    });
    streamingcoord.add_wal_changer(services, pending_watches);
    let datacoord = DataCoord::new(services, config, streamingcoord.writer());
    datacoord.set_analyzer_check(Arc::new(querycoord.clone()));
    let rootcoord = RootCoordService::new(services, config, datacoord.clone(), querycoord.clone());
    let backups = BackupService::new(services, config);
    backups.set_node(host.clone(), datacoord.clone());
    let admin = AdminService::new(host, services.peers.clone());
    let stats = StatsSampler::new(services, datacoord.clone(), querycoord.clone());
    let demand = proxies.data_plane.proxies().demand().clone();
    let monitor =
        Monitor::new(services, &rootcoord, backups.clone(), admin.clone(), settings.clone(), stats.clone(), demand);
    let gateway = Gateway::new(&rootcoord, streamingcoord.replication(), build_rate_limiter(services)?);
    let inventory = InventoryService::new(services.metastore.clone());
    let exporter = MetricsExporter::new(services, inventory.clone(), stats);
    let components: Vec<Arc<dyn Component>> = vec![
        Arc::new(streamingcoord),
        Arc::new(datacoord.clone()),
        Arc::new(querycoord),
        Arc::new(rootcoord),
        Arc::new(backups),
        Arc::new(admin),
        Arc::new(monitor),
        Arc::new(inventory),
        Arc::new(exporter),
        Arc::new(SettingsService::new(services, settings.clone())),
        Arc::new(MigrationService::new(services, config, datacoord)),
    ];
    Ok((components, gateway))
}

fn register_metrics(services: &NodeServices, components: &[Arc<dyn Component>]) {
    services.metrics.register(|registry| {
        let raft = services.raft.clone();
        on_scrape(registry, move || invariant_series(raft.as_ref()));
        for component in components {
            component.register_metrics(registry);
        }
    });
}

pub(super) fn method_tables(components: &[Arc<dyn Component>]) -> Vec<MethodTable> {
    let mut tables = vec![Gateway::METHODS, RelayService::METHODS];
    tables.extend(components.iter().flat_map(|component| component.methods()));
    tables
}

fn build_rate_limiter(services: &NodeServices) -> Result<Arc<RateLimiter>, prost::DecodeError> {
    let NodeServices { raft, config, metrics, .. } = services;
    let clock = Arc::new(SystemClock::default());
    Ok(Arc::new(RateLimiter::new(raft.clone(), clock, config.clone(), &Gateway::METHODS, metrics)?))
}

pub(super) fn build_access_guard(services: &NodeServices) -> Arc<AccessGuard> {
    let NodeServices { raft, policy, security, .. } = services;
    // Use a separate hasher, so that failed logins cannot fill the queue that hashes new passwords.
    let hasher = PasswordHasher::new(security.bcrypt_cost);
    AccessGuard::new(raft.clone(), policy.clone(), hasher, security.clone())
}

//! Assembles one node: its list of components, and the ingress in front of their services.

use std::sync::Arc;

use crate::backup::Backups;
use roost_core::access::{Guard, Hasher};
use roost_core::admin::{self, AdminService};
use roost_core::cluster::leader::clock::SystemClock;
use roost_core::cluster::method_table::{Api, MethodTable};
use roost_core::cluster::relay::RelayService;
use roost_core::config::Config;
use roost_core::nodes::AddresseeLayer;
use roost_core::process::series::on_scrape;
use roost_core::process::shutdown::{self, Shutdown, Trigger};
use roost_core::quota::Gate;
use roost_core::rpc::ClusterSecretLayer;
use roost_core::rpc::component::Component;
use roost_core::services::Services;
use roost_datacoord::DataCoord;
use roost_querycoord::QueryCoord;
use roost_rootcoord::RootCoordService;
use roost_streamingcoord::{Extensions, StreamingCoord};

use super::admission::{InternalExemptions, Logins, NoExemptions, OperatorLayer};
use super::components::{AccessControl, MilvusProxies, Timestamps, Workers};
use super::etcd::{Etcd, EtcdSettings};
use super::ingress::{Denials, ForClients, Ingress, Methods, MethodsError};
use super::migration::{ImportTask, LeaderTasks, MigrationService};
use crate::gateway::Gateway;
use crate::monitor::Monitor;
use crate::monitor::calls::CallService;
use crate::monitor::inventory::Inventory;
use crate::monitor::metrics::Exporter;
use crate::monitor::metrics::survey::Survey;
use crate::settings::{Base, Settings, SettingsUpdater};

/// The parts of a node that serve calls and run tasks.
pub struct Node {
    pub(super) services: Arc<Services>,
    pub(super) settings: Arc<SettingsUpdater>,
    pub(super) components: Vec<Arc<dyn Component>>,
    /// It also runs during an import, because its task checks a new leader's clock.
    timestamps: Arc<Timestamps>,
    /// This and `etcd` are the services of the client listener.
    pub(super) gateway: Gateway,
    pub(super) etcd: Arc<Etcd>,
    pub(super) ingress: Arc<Ingress>,
    pub(super) operators: OperatorLayer,
    pub(super) internal_secret: ClusterSecretLayer,
    pub(super) peer_secret: ClusterSecretLayer,
    /// Rejects calls of Milvus' processes that are meant for another coordinator.
    pub(super) addressee: AddresseeLayer,
    /// Ends the calls of clients: streams at once, and others once they are answered.
    pub(super) stop_calls: Trigger,
    pub(super) calls_stop: Shutdown,
}

impl Node {
    /// `host` gives the operators' APIs what they need beyond the replica.
    pub fn new(
        services: Services,
        config: &Config,
        etcd: EtcdSettings,
        host: Arc<dyn admin::Node>,
        base: &Base,
    ) -> Result<Self, MethodsError> {
        let settings = SettingsUpdater::new(&services, base.clone());
        let Services { replica, peers, metrics, .. } = &services;
        let (stop_calls, calls_stop) = shutdown::channel();
        let (mut components, gateway) = coordinators(&services, config, host.clone(), &base.extensions, &settings)?;
        let logins = Logins::new(replica.clone(), peers.clone(), config.cluster.trusted_networks.clone());
        let proxies = Arc::new(MilvusProxies::new(&services, config, &etcd));
        let workers = Workers::new(&services, config, etcd.publish, calls_stop.clone());
        let etcd = Arc::new(Etcd::new(&services, config, etcd, host));
        let timestamps = Arc::new(Timestamps::new(&services));
        let others: [Arc<dyn Component>; 6] = [
            timestamps.clone(),
            Arc::new(AccessControl::new(&services)),
            Arc::new(workers),
            Arc::new(logins.clone()),
            proxies.clone(),
            etcd.clone(),
        ];
        components.extend(others);
        metrics.register(|registry| {
            let replica = replica.clone();
            on_scrape(registry, move || admin::invariant_series(replica.as_ref()));
            components.iter().for_each(|component| component.register(registry));
        });
        let clients = ForClients {
            guard: guard(&services),
            gate: Some(gateway.gate.clone()),
            data_plane: Some(proxies.data_plane.clone()),
            health: Some(services.health.clone()),
            etcd: etcd.api.as_ref().map(|api| api.guard().clone()),
            logins: Some(logins.clone()),
        };
        let methods = Methods::new(&[tables(&components), vec![CallService::METHODS]].concat())?;
        let ingress = Ingress::new(&services, methods, calls_stop.clone(), clients)?;
        components.push(Arc::new(CallService::new(&services, ingress.recorder.clone())));
        let secret = Some(services.keyring.cluster.clone());
        let exemptions = InternalExemptions::new(config.listen.internal, logins, services.strictness.clone(), metrics);
        Ok(Node {
            operators: OperatorLayer::new(replica.clone(), metrics),
            internal_secret: ClusterSecretLayer::sharing(secret.clone().filter(|_| config.internal_needs_secret()))
                .except(exemptions),
            peer_secret: ClusterSecretLayer::sharing(secret)
                .except(Arc::new(NoExemptions(Denials::new(metrics, "peer")))),
            addressee: AddresseeLayer::new(
                replica.clone(),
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
            ingress,
            stop_calls,
            calls_stop,
        })
    }

    /// Returns the full names of the services of these APIs. Those of etcd are left out while its API is off.
    pub(super) fn service_names(&self, apis: &[Api]) -> Vec<&'static str> {
        let mut tables = tables(&self.components);
        tables.retain(|table| apis.contains(&table.api) && (table.api != Api::Etcd || self.etcd.api.is_some()));
        tables.iter().map(|table| table.service).collect()
    }

    pub(super) fn leader_tasks(&self) -> LeaderTasks {
        let usual = self.components.iter().flat_map(|component| component.leader_tasks()).collect();
        let mut importing = self.timestamps.leader_tasks();
        importing.push(Arc::new(ImportTask));
        LeaderTasks { usual, importing }
    }
}

/// Returns the coordinators with the operators' services, and the gateway through which clients reach them.
fn coordinators(
    services: &Services,
    config: &Config,
    host: Arc<dyn admin::Node>,
    extensions: &Extensions,
    settings: &Arc<SettingsUpdater>,
) -> Result<(Vec<Arc<dyn Component>>, Gateway), MethodsError> {
    let streamingcoord = StreamingCoord::new(services, config, extensions);
    let datacoord = DataCoord::new(services, config, streamingcoord.writer());
    let querycoord = QueryCoord::new(services, config);
    let rootcoord = RootCoordService::new(services, config, datacoord.clone(), querycoord.clone());
    let backups = Backups::new(services, config);
    backups.take_from(host.clone());
    let admin = AdminService::new(host, services.peers.clone());
    let survey = Survey::new(services, datacoord.clone(), querycoord.clone());
    let monitor = Monitor::new(services, &rootcoord, backups.clone(), admin.clone(), settings.clone(), survey.clone());
    let gateway = Gateway::new(&rootcoord, streamingcoord.replication(), gate(services)?);
    let inventory = Inventory::new(services.metastore.clone());
    let exporter = Exporter::new(services, inventory.clone(), survey);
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
        Arc::new(Settings::new(services, settings.clone())),
        Arc::new(MigrationService::new(services, config, datacoord)),
    ];
    Ok((components, gateway))
}

/// Returns the methods of all services of a node.
pub(super) fn tables(components: &[Arc<dyn Component>]) -> Vec<MethodTable> {
    let mut tables = vec![Gateway::METHODS, RelayService::METHODS];
    tables.extend(components.iter().flat_map(|component| component.methods()));
    tables
}

fn gate(services: &Services) -> Result<Arc<Gate>, prost::DecodeError> {
    let Services { replica, config, metrics, .. } = services;
    let clock = Arc::new(SystemClock::default());
    Ok(Arc::new(Gate::new(replica.clone(), clock, config.clone(), &Gateway::METHODS, metrics)?))
}

/// Returns `None` if every client may do everything.
fn guard(services: &Services) -> Option<Arc<Guard>> {
    let Services { replica, policy, security, .. } = services;
    if !security.authorization_enabled {
        return None;
    }
    // Wrong passwords must not fill the queue in which new ones are hashed.
    let hasher = Hasher::new(security.bcrypt_cost);
    Some(Guard::new(replica.clone(), policy.clone(), hasher, security.clone()))
}

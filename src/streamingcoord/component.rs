//! StreamingCoord's part of a node: its services, the leader's tasks, and the assignments that every node sends to
//! clients.

use std::sync::Arc;

use futures::future::BoxFuture;
use prometheus_client::registry::Registry;
use roost_core::cluster::leader::LeaderTask;
use roost_core::cluster::leader::clock::SystemClock;
use roost_core::cluster::method_table::MethodTable;
use roost_core::config::Config;
use roost_core::nodes::streaming::Nodes;
use roost_core::pb::roost_streaming::streaming_server::StreamingServer;
use roost_core::pb::streaming::streaming_coord_broadcast_service_server::StreamingCoordBroadcastServiceServer;
use roost_core::process::series::on_scrape;
use roost_core::process::shutdown::Shutdown;
use roost_core::rpc::component::{Component, limited};
use roost_core::services::Services;
use tonic::service::Routes;

use crate::Extensions;
use crate::balancer::{Balancer, Parts, channel_series};
use crate::broadcast::{
    Announcer, BroadcastMetrics, BroadcastProgress, BroadcastService, Broadcaster, CatalogBarrier, LogWriter,
    OrphanedVChannels, Replication, Sweeper,
};
use crate::discovery::{Assignments, DiscoveryService, Reports, listener_series};
use crate::service::{PolicyApi, StreamingService};

/// One node's part in streaming and in broadcasts.
pub struct StreamingCoord {
    discovery: DiscoveryService,
    operators: StreamingService,
    logs: LogWriter,
    tasks: Vec<Arc<dyn LeaderTask>>,
}

impl StreamingCoord {
    /// From now on, the answers to changes of the catalogue wait for their broadcasts.
    pub fn new(services: &Services, config: &Config, extensions: &Extensions) -> Self {
        let Services { replica, metastore, .. } = services;
        let cluster = config.names().cluster;
        let nodes = Arc::new(Nodes::new(services.milvus.clone()));
        let board = Arc::<BroadcastProgress>::default();
        metastore.set_barrier(CatalogBarrier::new(replica.clone(), board.clone(), services.proxies.clone()));
        let assignments = Assignments::new(replica.clone());
        let balancer = balancer(services, config, extensions, nodes.clone(), assignments.clone());
        let mut tasks = broadcast_tasks(services, nodes.clone(), board.clone());
        tasks.push(balancer.clone());
        let discovery = DiscoveryService {
            replica: replica.clone(),
            assignments,
            balancer: balancer.clone(),
            reports: Reports::new(balancer.clone()),
            policy: PolicyApi { metastore: metastore.clone() },
            replication: Replication { metastore: metastore.clone(), cluster: cluster.clone() },
        };
        let operators = StreamingService { metastore: metastore.clone(), balancer, board: board.clone() };
        let service = BroadcastService { metastore: metastore.clone(), replica: replica.clone(), board, cluster };
        let logs = LogWriter { service, nodes };
        StreamingCoord { discovery, operators, logs, tasks }
    }

    /// Returns the writer through which other coordinators write to logs.
    pub fn writer(&self) -> LogWriter {
        self.logs.clone()
    }

    pub fn replication(&self) -> Replication {
        self.discovery.replication.clone()
    }
}

fn balancer(
    services: &Services,
    config: &Config,
    extensions: &Extensions,
    nodes: Arc<Nodes>,
    assignments: Arc<Assignments>,
) -> Arc<Balancer> {
    let balancer = Balancer::new(Parts {
        replica: services.replica.clone(),
        relay: services.relay.clone(),
        clock: Arc::new(SystemClock::default()),
        nodes,
        loads: services.loads.clone(),
        assignments,
        config: services.config.clone(),
        channel_prefix: config.names().channels,
        root: config.etcd.root_path.clone(),
        policies: extensions.policies.clone(),
    });
    for interceptor in &extensions.interceptors {
        balancer.add_interceptor(interceptor.clone());
    }
    balancer
}

fn broadcast_tasks(services: &Services, nodes: Arc<Nodes>, board: Arc<BroadcastProgress>) -> Vec<Arc<dyn LeaderTask>> {
    let config = services.config.clone();
    let metrics = BroadcastMetrics::new(&services.metrics, services.replica.clone());
    let orphans = OrphanedVChannels { nodes: nodes.clone() };
    let broadcaster = Broadcaster { board, metrics, config: config.clone(), nodes };
    vec![Arc::new(broadcaster), Arc::new(Sweeper { config }), Arc::new(Announcer), Arc::new(orphans)]
}

impl Component for StreamingCoord {
    fn methods(&self) -> &'static [MethodTable] {
        &[DiscoveryService::METHODS, StreamingService::METHODS, BroadcastService::METHODS]
    }

    fn add_to(&self, routes: Routes) -> Routes {
        routes
            .add_service(self.discovery.clone())
            .add_service(limited!(StreamingServer<_>, self.operators.clone()))
            .add_service(limited!(StreamingCoordBroadcastServiceServer<_>, self.logs.service.clone()))
    }

    fn leader_tasks(&self) -> Vec<Arc<dyn LeaderTask>> {
        self.tasks.clone()
    }

    /// Sends assignments to clients. When this task ends, this node no longer balances channels.
    fn serve(&self, shutdown: Shutdown) -> BoxFuture<'static, ()> {
        let DiscoveryService { assignments, reports, balancer, .. } = self.discovery.clone();
        balancer.register_streaming_enabled_notifier(|| {
            tracing::info!("streaming enabled: a node was assigned a channel");
        });
        Box::pin(async move {
            tokio::join!(assignments.follow(shutdown.clone()), reports.send(shutdown));
            balancer.close();
        })
    }

    fn register(&self, registry: &mut Registry) {
        let DiscoveryService { replica, assignments, balancer, .. } = &self.discovery;
        balancer.metrics().register(registry);
        let (replica, assignments) = (replica.clone(), assignments.clone());
        on_scrape(registry, move || channel_series(replica.as_ref()));
        on_scrape(registry, move || listener_series(&assignments));
    }
}

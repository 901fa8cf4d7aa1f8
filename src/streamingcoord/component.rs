//! Wires StreamingCoord into a node: its gRPC services, its leader tasks, and assignment publishing.

use std::sync::Arc;

use futures::future::BoxFuture;
use prometheus_client::registry::Registry;
use roost_cluster::leader::LeaderTask;
use roost_cluster::leader::clock::SystemClock;
use roost_cluster::method_table::MethodTable;
use roost_cluster::rpc::component::{Component, limited};
use roost_config::Config;
use roost_milvus::nodes::streaming::StreamingNodeClients;
use roost_milvus::services::NodeServices;
use roost_platform::process::series::on_scrape;
use roost_platform::process::shutdown::Shutdown;
use roost_state_machine::pb::roost_streaming::streaming_server::StreamingServer;
use roost_state_machine::pb::streaming::streaming_coord_broadcast_service_server::StreamingCoordBroadcastServiceServer;
use tonic::service::Routes;

use crate::Extensions;
use crate::balancer::{Balancer, BalancerDeps, channel_series};
use crate::broadcast::{
    BroadcastMetrics, BroadcastProgress, BroadcastService, BroadcastSweeper, Broadcaster, CatalogBarrier,
    CollectionAnnouncer, OrphanVChannelGc, PartitionGate, ReplicationApi, WalWriter,
};
use crate::discovery::{AssignmentPublisher, DiscoveryService, ErrorReportQueue, listener_series};
use crate::service::{BalancePolicyApi, StreamingService};
use crate::wal_change::{PendingWatches, WalChanger};

pub struct StreamingCoord {
    discovery: DiscoveryService,
    admin: StreamingService,
    writer: WalWriter,
    tasks: Vec<Arc<dyn LeaderTask>>,
}

impl StreamingCoord {
    /// Also installs the barrier that makes replies to catalog changes wait for their broadcasts.
    pub fn new(services: &NodeServices, config: &Config, extensions: &Extensions, gate: Arc<PartitionGate>) -> Self {
        let NodeServices { raft, metastore, .. } = services;
        let cluster = config.names().cluster;
        let nodes = Arc::new(StreamingNodeClients::new(services.milvus.clone()));
        let progress = Arc::<BroadcastProgress>::default();
        metastore.set_barrier(CatalogBarrier::new(raft.clone(), progress.clone(), services.proxies.clone()));
        let assignments = AssignmentPublisher::new(raft.clone());
        let balancer = build_balancer(services, config, extensions, nodes.clone(), assignments.clone());
        let mut tasks = broadcast_tasks(services, nodes.clone(), progress.clone(), gate);
        tasks.push(balancer.clone());
        let discovery = DiscoveryService {
            raft: raft.clone(),
            assignments,
            balancer: balancer.clone(),
            reports: ErrorReportQueue::new(balancer.clone()),
            policy: BalancePolicyApi { metastore: metastore.clone() },
            replication: ReplicationApi { metastore: metastore.clone(), cluster: cluster.clone() },
        };
        let admin = StreamingService { metastore: metastore.clone(), balancer, progress: progress.clone() };
        let service = BroadcastService { metastore: metastore.clone(), raft: raft.clone(), progress, cluster };
        let writer = WalWriter { service, nodes };
        StreamingCoord { discovery, admin, writer, tasks }
    }

    /// Returns the WAL writer for the other coordinators.
    pub fn writer(&self) -> WalWriter {
        self.writer.clone()
    }

    /// Adds the leader task that changes the WAL, which needs to know of QueryCoord's calls.
    pub fn add_wal_changer(&mut self, services: &NodeServices, watches: Arc<PendingWatches>) {
        let nodes = self.writer.nodes.clone();
        let oracle = services.oracle.clone();
        self.tasks.push(Arc::new(WalChanger { nodes, oracle, config: services.config.clone(), watches }));
    }

    pub fn replication(&self) -> ReplicationApi {
        self.discovery.replication.clone()
    }
}

fn build_balancer(
    services: &NodeServices,
    config: &Config,
    extensions: &Extensions,
    nodes: Arc<StreamingNodeClients>,
    assignments: Arc<AssignmentPublisher>,
) -> Arc<Balancer> {
    let deps = BalancerDeps {
        raft: services.raft.clone(),
        relay: services.relay.clone(),
        clock: Arc::new(SystemClock::default()),
        nodes,
        proxies: services.proxies.clone(),
        loads: services.loads.clone(),
        assignments,
        config: services.config.clone(),
        channel_prefix: config.names().channel_prefix,
        root: config.etcd.root_path.as_str().into(),
        policies: extensions.policies.clone(),
    };
    Balancer::new(deps, extensions.interceptors.clone())
}

fn broadcast_tasks(
    services: &NodeServices,
    nodes: Arc<StreamingNodeClients>,
    progress: Arc<BroadcastProgress>,
    gate: Arc<PartitionGate>,
) -> Vec<Arc<dyn LeaderTask>> {
    let config = services.config.clone();
    let metrics = BroadcastMetrics::new(&services.metrics, services.raft.clone());
    let orphans = OrphanVChannelGc { nodes: nodes.clone() };
    let broadcaster = Broadcaster { progress, metrics, config: config.clone(), nodes, partition_gate: Some(gate) };
    vec![Arc::new(broadcaster), Arc::new(BroadcastSweeper { config }), Arc::new(CollectionAnnouncer), Arc::new(orphans)]
}

impl Component for StreamingCoord {
    fn methods(&self) -> &'static [MethodTable] {
        &[DiscoveryService::METHODS, StreamingService::METHODS, BroadcastService::METHODS]
    }

    fn add_routes(&self, routes: Routes) -> Routes {
        routes
            .add_service(self.discovery.clone())
            .add_service(limited!(StreamingServer<_>, self.admin.clone()))
            .add_service(limited!(StreamingCoordBroadcastServiceServer<_>, self.writer.service.clone()))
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
            tokio::join!(assignments.run(shutdown.clone()), reports.run(shutdown));
            balancer.close();
        })
    }

    fn register_metrics(&self, registry: &mut Registry) {
        let DiscoveryService { raft, assignments, balancer, .. } = &self.discovery;
        balancer.metrics().register(registry);
        let raft = raft.clone();
        let assignments = assignments.clone();
        on_scrape(registry, move || channel_series(raft.as_ref()));
        on_scrape(registry, move || listener_series(&assignments));
    }
}

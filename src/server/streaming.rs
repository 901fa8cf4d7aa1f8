//! This node's part in streaming: the leader's balancer, and the assignments that every node sends to clients.

use std::sync::Arc;

use futures::future::BoxFuture;
use prometheus_client::registry::Registry;
use roost_core::cluster::leader::LeaderTask;
use roost_core::cluster::leader::clock::SystemClock;
use roost_core::cluster::loads::Loads;
use roost_core::cluster::metastore::Metastore;
use roost_core::cluster::proposer::Proposer;
use roost_core::cluster::relay::Relay;
use roost_core::cluster::replica::Replica;
use roost_core::config;
use roost_core::pb::roost_streaming::streaming_server::StreamingServer;
use roost_core::process::shutdown::Shutdown;
use roost_core::rpc::component::{Component, limited};
use roost_streamingcoord::balancer::{Balancer, ChannelGauges, Parts};
use roost_streamingcoord::discovery::{Assignments, DiscoveryService, ListenerGauges, Reports};
use roost_streamingcoord::policy::Registry as Policies;
use roost_streamingcoord::service::{PolicyApi, StreamingService};
use tonic::service::Routes;

use super::broadcast::BroadcastParts;

/// One node's part in streaming.
pub(super) struct StreamingParts {
    replica: Arc<dyn Replica>,
    balancer: Arc<Balancer>,
    assignments: Arc<Assignments>,
    reports: Arc<Reports>,
    discovery: DiscoveryService,
    operators: StreamingService,
}

impl StreamingParts {
    #[allow(clippy::too_many_arguments, reason = "parts of a node, each with a type of its own")]
    pub(super) fn new(
        replica: Arc<dyn Replica>,
        proposer: Arc<Proposer>,
        relay: Arc<Relay>,
        metastore: Metastore,
        loads: Arc<Loads>,
        config: config::Streaming,
        channel_prefix: String,
        root: String,
        broadcast: &BroadcastParts,
    ) -> Self {
        let assignments = Assignments::new(replica.clone());
        let balancer = Balancer::new(Parts {
            replica: replica.clone(),
            proposer,
            relay,
            clock: Arc::new(SystemClock::default()),
            nodes: broadcast.nodes.clone(),
            loads,
            assignments: assignments.clone(),
            config: Arc::new(config),
            channel_prefix,
            root,
            policies: Policies::default(),
        });
        let reports = Reports::new(balancer.clone());
        let discovery = DiscoveryService {
            replica: replica.clone(),
            assignments: assignments.clone(),
            balancer: balancer.clone(),
            reports: reports.clone(),
            policy: PolicyApi { metastore: metastore.clone() },
            replication: broadcast.replication.clone(),
        };
        StreamingParts {
            replica,
            discovery,
            operators: StreamingService { metastore, balancer: balancer.clone(), board: broadcast.board.clone() },
            balancer,
            assignments,
            reports,
        }
    }
}

impl Component for StreamingParts {
    fn services(&self) -> &'static [&'static str] {
        &["milvus.proto.streaming.StreamingCoordAssignmentService", "roost.streaming.v1.Streaming"]
    }

    fn add_to(&self, routes: Routes) -> Routes {
        routes.add_service(self.discovery.clone()).add_service(limited!(StreamingServer<_>, self.operators.clone()))
    }

    fn leader_tasks(&self) -> Vec<Arc<dyn LeaderTask>> {
        vec![self.balancer.clone()]
    }

    /// Sends assignments to clients. When this task ends, this node no longer balances channels.
    fn serve(&self, shutdown: Shutdown) -> BoxFuture<'static, ()> {
        let (assignments, reports) = (self.assignments.clone(), self.reports.clone());
        let balancer = self.balancer.clone();
        balancer.register_streaming_enabled_notifier(|| {
            tracing::info!("streaming enabled: a node was assigned a channel");
        });
        Box::pin(async move {
            tokio::join!(assignments.follow(shutdown.clone()), reports.send(shutdown));
            balancer.close();
        })
    }

    fn register(&self, registry: &mut Registry) {
        self.balancer.metrics().register(registry);
        registry.register_collector(Box::new(ChannelGauges(self.replica.clone())));
        registry.register_collector(Box::new(ListenerGauges(self.assignments.clone())));
    }
}

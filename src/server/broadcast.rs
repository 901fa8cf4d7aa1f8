//! This node's part in broadcasts: the leader's tasks, and the services that request broadcasts.

use std::sync::Arc;

use roost_core::cluster::leader::LeaderTask;
use roost_core::cluster::metastore::Metastore;
use roost_core::cluster::proposer::Proposer;
use roost_core::cluster::replica::Replica;
use roost_core::config;
use roost_core::nodes::streaming::Nodes;
use roost_core::pb::streaming::streaming_coord_broadcast_service_server::StreamingCoordBroadcastServiceServer;
use roost_core::process::metrics::Metrics;
use roost_core::rpc::component::{Component, limited};
use roost_streamingcoord::broadcast::{
    Announcer, BroadcastMetrics, BroadcastProgress, BroadcastService, Broadcaster, LogWriter, Replication, Sweeper,
};
use tonic::service::Routes;

/// One node's part in broadcasts.
pub(super) struct BroadcastParts {
    pub(super) board: Arc<BroadcastProgress>,
    pub(super) nodes: Arc<Nodes>,
    pub(super) replication: Replication,
    service: BroadcastService,
    broadcaster: Arc<Broadcaster>,
    sweeper: Arc<Sweeper>,
    announcer: Arc<Announcer>,
}

impl BroadcastParts {
    /// `cluster` is Milvus' name of the cluster.
    pub(super) fn new(
        replica: Arc<dyn Replica>,
        proposer: Arc<Proposer>,
        metastore: Metastore,
        board: Arc<BroadcastProgress>,
        settings: config::Broadcast,
        cluster: String,
        metrics: &Metrics,
    ) -> Self {
        let nodes = Arc::new(Nodes::new(cluster.clone()));
        let settings = Arc::new(settings);
        let service = BroadcastService {
            metastore: metastore.clone(),
            replica: replica.clone(),
            board: board.clone(),
            cluster: cluster.clone(),
        };
        let broadcaster = Arc::new(Broadcaster {
            replica: replica.clone(),
            proposer: proposer.clone(),
            board: board.clone(),
            metrics: BroadcastMetrics::new(metrics, replica.clone()),
            settings: settings.clone(),
            nodes: nodes.clone(),
        });
        let announcer = Arc::new(Announcer { replica: replica.clone(), proposer: proposer.clone() });
        let sweeper = Arc::new(Sweeper { replica, proposer, settings });
        let replication = Replication { metastore, cluster };
        BroadcastParts { board, nodes, replication, service, broadcaster, sweeper, announcer }
    }

    /// Returns the writer through which other coordinators write to logs.
    pub(super) fn writer(&self) -> LogWriter {
        let (service, proposer) = (self.service.clone(), self.broadcaster.proposer.clone());
        LogWriter { service, proposer, nodes: self.nodes.clone() }
    }
}

impl Component for BroadcastParts {
    fn services(&self) -> &'static [&'static str] {
        &["milvus.proto.streaming.StreamingCoordBroadcastService"]
    }

    fn add_to(&self, routes: Routes) -> Routes {
        routes.add_service(limited!(StreamingCoordBroadcastServiceServer<_>, self.service.clone()))
    }

    fn leader_tasks(&self) -> Vec<Arc<dyn LeaderTask>> {
        vec![self.broadcaster.clone(), self.sweeper.clone(), self.announcer.clone()]
    }
}

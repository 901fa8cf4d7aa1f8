//! The leader's loops for data nodes, tasks, compactions, imports, garbage collection and snapshots. Each is a leader
//! task of its own, so a panic in one does not restart the others.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use roost_core::cluster::leader::{Leader, LeaderTask};
use roost_core::config::LiveConfig;
use roost_core::nodes::milvus_channel::MilvusCluster;

use crate::data_nodes::DataNodes;
use crate::shared::Shared;
use crate::{collection_snapshot, compaction, gc, import, task};

/// The settings and metrics of the loops.
pub(crate) struct Loops {
    cluster: MilvusCluster,
    config: LiveConfig,
    pub(crate) rounds: compaction::RoundMetrics,
    pub(crate) waiting_deletes: Arc<compaction::WaitingDeletes>,
    /// Weak, so that the connections to data nodes end with the term's last loop.
    shared: Mutex<Weak<Shared>>,
}

impl Loops {
    pub(crate) fn new(cluster: MilvusCluster, config: LiveConfig) -> Arc<Self> {
        let rounds = compaction::RoundMetrics::default();
        Arc::new(Loops { cluster, config, rounds, waiting_deletes: Arc::default(), shared: Mutex::default() })
    }

    pub(crate) fn leader_tasks(self: &Arc<Self>) -> Vec<Arc<dyn LeaderTask>> {
        let kinds =
            [Kind::DataNodes, Kind::Tasks, Kind::Compaction, Kind::Import, Kind::GarbageCollection, Kind::Snapshots];
        kinds.map(|kind| Arc::new(Loop { all: self.clone(), kind }) as Arc<dyn LeaderTask>).to_vec()
    }

    /// Returns the resources of this leader's term. The first loop that asks makes them.
    fn shared(&self, leader: &Leader) -> Arc<Shared> {
        let mut known = self.shared.lock();
        if let Some(shared) = known.upgrade().filter(|shared| shared.leader.term() == leader.term()) {
            return shared;
        }
        let shared = Arc::new(Shared {
            leader: leader.clone(),
            nodes: DataNodes::new(leader.replica().clone(), self.cluster.clone()),
            cluster: self.cluster.clone(),
            config: self.config.clone(),
        });
        *known = Arc::downgrade(&shared);
        shared
    }
}

#[derive(Clone, Copy)]
enum Kind {
    DataNodes,
    Tasks,
    Compaction,
    Import,
    GarbageCollection,
    Snapshots,
}

struct Loop {
    all: Arc<Loops>,
    kind: Kind,
}

#[tonic::async_trait]
impl LeaderTask for Loop {
    fn name(&self) -> &'static str {
        match self.kind {
            Kind::DataNodes => "data nodes",
            Kind::Tasks => "tasks",
            Kind::Compaction => "compaction",
            Kind::Import => "import",
            Kind::GarbageCollection => "garbage collection",
            Kind::Snapshots => "collection snapshots",
        }
    }

    async fn run(&self, leader: &Leader) {
        let shared = self.all.shared(leader);
        match self.kind {
            Kind::DataNodes => shared.nodes.run().await,
            Kind::Tasks => task::run(&shared).await,
            Kind::Compaction => {
                compaction::run(&shared, self.all.rounds.clone(), self.all.waiting_deletes.clone()).await
            }
            Kind::Import => import::run(&shared).await,
            Kind::GarbageCollection => gc::run(&shared).await,
            Kind::Snapshots => collection_snapshot::run(&shared).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use roost_core::testing::SoloReplica;

    use super::*;

    #[test]
    fn the_loops_of_one_term_share_their_data_nodes_until_the_last_has_ended() {
        let replica = SoloReplica::new();
        let loops = Loops::new("by-dev".into(), LiveConfig::default());
        let first = loops.shared(&replica.leader(1));
        assert!(Arc::ptr_eq(&first.nodes, &loops.shared(&replica.leader(1)).nodes));
        let second = loops.shared(&replica.leader(2));
        assert!(!Arc::ptr_eq(&first.nodes, &second.nodes));
        let nodes = Arc::downgrade(&second.nodes);
        drop(second);
        assert!(nodes.upgrade().is_none());
    }
}

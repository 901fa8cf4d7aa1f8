//! The leader's background loops for data nodes, tasks, compactions, imports, garbage collection and snapshots. Each is
//! a separate leader task, so a panic in one does not restart the others.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use roost_cluster::leader::{Leader, LeaderTask};
use roost_config::LiveConfig;
use roost_milvus::nodes::milvus_channel::MilvusCluster;

use crate::context::TermContext;
use crate::data_nodes::DataNodes;
use crate::{collection_snapshot, compaction, gc, import, task};

/// The settings and metrics of the loops.
pub(crate) struct LeaderLoops {
    cluster: MilvusCluster,
    config: LiveConfig,
    pub(crate) round_metrics: compaction::RoundMetrics,
    pub(crate) backlog: Arc<compaction::Backlog>,
    pub(crate) compaction_gate: Arc<tokio::sync::Mutex<()>>,
    /// Weak, so that the data node connections close when the term's last loop exits.
    context: Mutex<Weak<TermContext>>,
}

impl LeaderLoops {
    pub(crate) fn new(cluster: MilvusCluster, config: LiveConfig) -> Arc<Self> {
        let round_metrics = compaction::RoundMetrics::default();
        Arc::new(LeaderLoops {
            cluster,
            config,
            round_metrics,
            backlog: Arc::default(),
            compaction_gate: Arc::default(),
            context: Mutex::default(),
        })
    }

    pub(crate) fn leader_tasks(self: &Arc<Self>) -> Vec<Arc<dyn LeaderTask>> {
        let kinds = [
            LoopKind::DataNodes,
            LoopKind::Tasks,
            LoopKind::Compaction,
            LoopKind::Import,
            LoopKind::GarbageCollection,
            LoopKind::Snapshots,
        ];
        kinds.map(|kind| Arc::new(LeaderLoop { loops: self.clone(), kind }) as Arc<dyn LeaderTask>).to_vec()
    }

    /// Returns the context of the leader's current term, creating it on first use.
    fn context(&self, leader: &Leader) -> Arc<TermContext> {
        let mut cached = self.context.lock();
        if let Some(context) = cached.upgrade().filter(|context| context.leader.term() == leader.term()) {
            return context;
        }
        let context = Arc::new(TermContext {
            manifests: Default::default(),
            admitted_jobs: Default::default(),
            compaction_gate: self.compaction_gate.clone(),
            leader: leader.clone(),
            nodes: DataNodes::new(leader.raft().clone(), self.cluster.clone()),
            cluster: self.cluster.clone(),
            config: self.config.clone(),
        });
        *cached = Arc::downgrade(&context);
        context
    }
}

#[derive(Clone, Copy)]
enum LoopKind {
    DataNodes,
    Tasks,
    Compaction,
    Import,
    GarbageCollection,
    Snapshots,
}

struct LeaderLoop {
    loops: Arc<LeaderLoops>,
    kind: LoopKind,
}

#[tonic::async_trait]
impl LeaderTask for LeaderLoop {
    fn name(&self) -> &'static str {
        match self.kind {
            LoopKind::DataNodes => "data nodes",
            LoopKind::Tasks => "tasks",
            LoopKind::Compaction => "compaction",
            LoopKind::Import => "import",
            LoopKind::GarbageCollection => "garbage collection",
            LoopKind::Snapshots => "collection snapshots",
        }
    }

    async fn run(&self, leader: &Leader) {
        let ctx = self.loops.context(leader);
        match self.kind {
            LoopKind::DataNodes => ctx.nodes.run().await,
            LoopKind::Tasks => task::run(&ctx).await,
            LoopKind::Compaction => {
                compaction::run(&ctx, self.loops.round_metrics.clone(), self.loops.backlog.clone()).await
            }
            LoopKind::Import => import::run(&ctx).await,
            LoopKind::GarbageCollection => gc::run(&ctx).await,
            LoopKind::Snapshots => collection_snapshot::run(&ctx).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use roost_cluster::testing::SoloRaftNode;

    use super::*;

    #[test]
    fn the_loops_of_one_term_share_their_data_nodes_until_the_last_has_ended() {
        let raft = SoloRaftNode::new();
        let loops = LeaderLoops::new("by-dev".into(), LiveConfig::default());
        let first = loops.context(&raft.leader(1));
        assert!(Arc::ptr_eq(&first.nodes, &loops.context(&raft.leader(1)).nodes));
        let second = loops.context(&raft.leader(2));
        assert!(!Arc::ptr_eq(&first.nodes, &second.nodes));
        let nodes = Arc::downgrade(&second.nodes);
        drop(second);
        assert!(nodes.upgrade().is_none());
    }
}

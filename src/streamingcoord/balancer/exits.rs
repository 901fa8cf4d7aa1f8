//! Detects when a streaming node's process exits, so that its channels can move before its session expires. A TCP
//! proxy's exit looks the same, so channels move early only if their WALs can fence off the old owner's appends.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use roost_cluster::raft_node::RaftNode;
use roost_milvus::nodes::exit::wait_for_exit;
use roost_milvus::nodes::streaming::StreamingNodeClients;
use roost_milvus::nodes::wal_kind;
use roost_state_machine::pb::store::{self, WorkerRole};
use tokio::sync::Notify;
use tokio::task::{AbortHandle, JoinSet};

use super::Balancer;

/// How often to check whether a node has come back under the same session.
const RECOVERY_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Runs one watcher task per node. The tasks record exits in [`StreamingNodeClients`].
#[derive(Default)]
pub struct ExitMonitor {
    tasks: JoinSet<()>,
    watched: BTreeMap<(i64, String), AbortHandle>,
    changed: Arc<Notify>,
}

impl ExitMonitor {
    /// Watches exactly the streaming nodes among these workers. A stopping node is skipped, because it may close its
    /// listener before its WALs.
    pub fn watch(&mut self, balancer: &Balancer, workers: Vec<store::Worker>) {
        let mut previous = std::mem::take(&mut self.watched);
        for worker in workers.into_iter().filter(|w| w.role() == WorkerRole::StreamingNode && !w.stopping) {
            let key = (worker.id, worker.address.clone());
            let node = store::StreamingNode { server_id: worker.id, address: worker.address };
            let nodes = balancer.deps.nodes.clone();
            let raft = balancer.deps.raft.clone();
            let root = balancer.deps.root.clone();
            let watcher = Watcher { nodes, raft, root, node, changed: self.changed.clone() };
            let start = || self.tasks.spawn(watcher.run());
            let task = previous.remove(&key).unwrap_or_else(start);
            self.watched.insert(key, task);
        }
        for watch in previous.values() {
            watch.abort();
        }
        while self.tasks.try_join_next().is_some() {}
    }

    /// Returns when a node has exited or is back.
    pub async fn changed(&self) {
        self.changed.notified().await;
    }
}

struct Watcher {
    nodes: Arc<StreamingNodeClients>,
    raft: Arc<dyn RaftNode>,
    /// Milvus' etcd.rootPath.
    root: Arc<str>,
    node: store::StreamingNode,
    changed: Arc<Notify>,
}

impl Watcher {
    async fn run(self) {
        let id = self.node.server_id;
        loop {
            wait_for_exit(&self.node.address).await;
            // A live process may still answer on its established connection.
            if self.nodes.status(&self.node).await.is_ok() {
                continue;
            }
            let guard = scopeguard::guard(&self.nodes, |nodes| nodes.set_exited(id, false));
            if self.supports_fencing() {
                tracing::warn!(node = id, "streaming node has exited; moving its channels");
                self.nodes.set_exited(id, true);
            } else {
                tracing::warn!(node = id, "streaming node refuses connections; it keeps its channels for its session");
            }
            self.changed.notify_one();
            while self.nodes.status(&self.node).await.is_err() {
                tokio::time::sleep(RECOVERY_POLL_INTERVAL).await;
            }
            drop(guard);
            self.changed.notify_one();
        }
    }

    /// Whether all of the node's WALs support fencing. False if the tables cannot be read.
    fn supports_fencing(&self) -> bool {
        let view = self.raft.view();
        view.and_then(|view| wal_kind::can_fence_node(view.as_ref(), &self.root, self.node.server_id)).unwrap_or(false)
    }
}

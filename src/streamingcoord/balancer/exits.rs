//! Watches the processes of streaming nodes, so that the channels of one that was killed move before its session ends.
//! A forwarder that ends looks the same, so this is done only for logs that fence.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use roost_core::cluster::replica::Replica;
use roost_core::nodes::exit::exited;
use roost_core::nodes::streaming::Nodes;
use roost_core::nodes::wal_kind;
use roost_core::pb::store::{self, WorkerRole};
use tokio::sync::Notify;
use tokio::task::{AbortHandle, JoinSet};

use super::Balancer;

/// Interval between checks whether a node is back under the same session.
const BACK_INTERVAL: Duration = Duration::from_millis(500);

/// One task for each node. They record their findings in [`Nodes`].
#[derive(Default)]
pub struct Exits {
    tasks: JoinSet<()>,
    watched: BTreeMap<(i64, String), AbortHandle>,
    changed: Arc<Notify>,
}

impl Exits {
    /// Watches the streaming nodes among these workers, and no others. A stopping node is left out: it may close its
    /// listener before its logs.
    pub fn watch(&mut self, balancer: &Balancer, workers: Vec<store::Worker>) {
        let mut former = std::mem::take(&mut self.watched);
        for worker in workers.into_iter().filter(|one| one.role() == WorkerRole::StreamingNode && !one.stopping) {
            let key = (worker.id, worker.address.clone());
            let node = store::StreamingNode { server_id: worker.id, address: worker.address };
            let (nodes, replica, root) = (balancer.nodes.clone(), balancer.replica.clone(), balancer.root.clone());
            let watcher = Watcher { nodes, replica, root, node, changed: self.changed.clone() };
            let start = || self.tasks.spawn(watcher.run());
            let task = former.remove(&key).unwrap_or_else(start);
            self.watched.insert(key, task);
        }
        former.values().for_each(AbortHandle::abort);
        while self.tasks.try_join_next().is_some() {}
    }

    /// Returns when a node has exited or is back.
    pub async fn changed(&self) {
        self.changed.notified().await;
    }
}

/// Takes the finding back when its task ends.
struct Exited<'n>(&'n Nodes, i64);

impl Drop for Exited<'_> {
    fn drop(&mut self) {
        self.0.set_exited(self.1, false);
    }
}

/// Watches one node.
struct Watcher {
    nodes: Arc<Nodes>,
    replica: Arc<dyn Replica>,
    root: Arc<str>,
    node: store::StreamingNode,
    changed: Arc<Notify>,
}

impl Watcher {
    async fn run(self) {
        let id = self.node.server_id;
        loop {
            exited(&self.node.address).await;
            // A live process may still answer on its established connection.
            if self.nodes.status(&self.node).await.is_ok() {
                continue;
            }
            let finding = Exited(&self.nodes, id);
            if self.is_fenced() {
                tracing::warn!(node = id, "streaming node has exited; moving its channels");
                self.nodes.set_exited(id, true);
            } else {
                tracing::warn!(node = id, "streaming node refuses connections; it keeps its channels for its session");
            }
            self.changed.notify_one();
            while self.nodes.status(&self.node).await.is_err() {
                tokio::time::sleep(BACK_INTERVAL).await;
            }
            drop(finding);
            self.changed.notify_one();
        }
    }

    /// False if the tables cannot be read.
    fn is_fenced(&self) -> bool {
        let view = self.replica.view();
        view.and_then(|view| wal_kind::fences_all_of(view.as_ref(), &self.root, self.node.server_id)).unwrap_or(false)
    }
}

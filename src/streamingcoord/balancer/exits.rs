//! Watches the processes of streaming nodes, so that the channels of one that was killed move before its session ends.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use roost_core::nodes::exit::exited;
use roost_core::nodes::streaming::Nodes;
use roost_core::pb::store::{self, WorkerRole};
use tokio::sync::Notify;
use tokio::task::{AbortHandle, JoinSet};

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
    pub fn watch(&mut self, nodes: &Arc<Nodes>, workers: Vec<store::Worker>) {
        let mut former = std::mem::take(&mut self.watched);
        for worker in workers.into_iter().filter(|one| one.role() == WorkerRole::StreamingNode && !one.stopping) {
            let key = (worker.id, worker.address.clone());
            let node = store::StreamingNode { server_id: worker.id, address: worker.address };
            let start = || self.tasks.spawn(watch(nodes.clone(), node, self.changed.clone()));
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

async fn watch(nodes: Arc<Nodes>, node: store::StreamingNode, changed: Arc<Notify>) {
    loop {
        exited(&node.address).await;
        // A live process may still answer on its established connection.
        if nodes.status(&node).await.is_ok() {
            continue;
        }
        tracing::warn!(node = node.server_id, "streaming node has exited; moving its channels");
        nodes.set_exited(node.server_id, true);
        let finding = Exited(&nodes, node.server_id);
        changed.notify_one();
        while nodes.status(&node).await.is_err() {
            tokio::time::sleep(BACK_INTERVAL).await;
        }
        drop(finding);
        changed.notify_one();
    }
}

//! Drops abandoned task attempts on their data nodes, where they would hold slots and memory. The usual cause is an
//! unresponsive node, so the leader retries until the node responds or leaves the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::DataNodes;
use super::node::{DataNode, NodeSession, TaskKey};

const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The attempts that have yet to be dropped.
#[derive(Default)]
pub(crate) struct AbandonedTasks {
    by_node: Mutex<BTreeMap<NodeSession, BTreeSet<TaskKey>>>,
    added: Notify,
}

impl DataNodes {
    /// Drops an attempt on its node, and retries in the background if the node does not respond.
    pub(crate) async fn drop_task(&self, node: &DataNode, task: TaskKey) {
        if !node.drop_task(&task).await {
            self.abandon(node.session(), task);
        }
    }

    /// Drops an attempt in the background.
    pub(crate) fn abandon(&self, session: NodeSession, task: TaskKey) {
        self.abandoned.by_node.lock().entry(session).or_default().insert(task);
        self.abandoned.added.notify_one();
    }

    /// Runs while this node leads.
    pub(super) async fn drop_abandoned(&self) {
        loop {
            self.abandoned.added.notified().await;
            let pending = std::mem::take(&mut *self.abandoned.by_node.lock());
            let results = join_all(pending.into_iter().map(|(session, tasks)| self.drop_on_node(session, tasks))).await;
            if results.contains(&false) {
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }

    /// Returns false if some attempts are left for the next round.
    async fn drop_on_node(&self, session: NodeSession, mut tasks: BTreeSet<TaskKey>) -> bool {
        match self.find(session) {
            Ok(None) => return true,
            Ok(Some(node)) => {
                while let Some(task) = tasks.first().copied()
                    && node.drop_task(&task).await
                {
                    tasks.remove(&task);
                }
            }
            Err(error) => tracing::error!(%error, "could not read the data nodes"),
        }
        for task in &tasks {
            self.abandon(session, *task);
        }
        tasks.is_empty()
    }
}

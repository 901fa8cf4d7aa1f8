//! Deletes attempts whose results no longer count on their nodes, where they would keep slots and memory. The usual
//! cause is a node that does not answer, so the leader tries until it does or leaves.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::DataNodes;
use super::node::{DataNode, TaskName};

/// Pause before a node that did not answer is asked again.
const AGAIN: Duration = Duration::from_secs(1);

/// The id of a node, and the revision at which it registered.
type Process = (i64, i64);

/// The attempts that are still to be deleted.
#[derive(Default)]
pub(crate) struct Abandoned {
    by_node: Mutex<BTreeMap<Process, BTreeSet<TaskName>>>,
    added: Notify,
}

impl DataNodes {
    /// Deletes an attempt on its node: at once if the node answers, and otherwise later.
    pub(crate) async fn drop_task(&self, node: &DataNode, task: TaskName) {
        if !node.drop_task(&task).await {
            self.abandon(node.id, node.revision, task);
        }
    }

    /// Deletes an attempt on its node in the background. Node 0 has none.
    pub(crate) fn abandon(&self, node: i64, revision: i64, task: TaskName) {
        if node != 0 {
            self.abandoned.by_node.lock().entry((node, revision)).or_default().insert(task);
            self.abandoned.added.notify_one();
        }
    }

    /// Runs while this node leads.
    pub(super) async fn drop_abandoned(&self) {
        loop {
            self.abandoned.added.notified().await;
            let all = std::mem::take(&mut *self.abandoned.by_node.lock());
            let answered = join_all(all.into_iter().map(|(process, tasks)| self.drop_on(process, tasks))).await;
            if answered.contains(&false) {
                tokio::time::sleep(AGAIN).await;
            }
        }
    }

    /// Returns false if some attempts are left for the next round.
    async fn drop_on(&self, (id, revision): Process, mut tasks: BTreeSet<TaskName>) -> bool {
        match self.find(id, revision) {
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
        tasks.iter().for_each(|task| self.abandon(id, revision, *task));
        tasks.is_empty()
    }
}

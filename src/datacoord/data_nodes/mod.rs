//! The registered data nodes, and the queue of tasks that wait for one. The node with the most free slots gets the
//! first task in the queue, in which collections take turns. Nodes are asked for their free slots only while a task
//! waits. A node on which all tasks fail has the most free slots, so a failed task prefers the others.
//!
//! - `node`: calls to a data node; `poll`: waits for the end of a task;
//! - `abandoned`: attempts that a node must be told to drop.

mod abandoned;
pub(crate) mod node;
pub(crate) mod poll;
#[cfg(test)]
pub(crate) mod testing;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use futures::future::join_all;
use parking_lot::Mutex;
use roost_core::cluster::replica::Replica;
use roost_core::nodes::milvus_channel::{MilvusCluster, dial_for_term};
use roost_core::pb::store::{self, WorkerRole};
use tokio::sync::{Notify, oneshot};

use abandoned::Abandoned;
use node::{DataNode, Error};
use std::time::{Duration, Instant};

use crate::limits;

/// How long a node may take to report its free slots, because the other nodes wait for it.
const DATA_NODE_SLOTS_WAIT: Duration = Duration::from_secs(1);
/// How often data nodes are asked for free slots while a task waits (Milvus: indexCoord.scheduler.interval).
const SLOTS_INTERVAL: Duration = Duration::from_millis(100);

/// Assigns tasks to data nodes.
pub(crate) struct DataNodes {
    replica: Arc<dyn Replica>,
    cluster: MilvusCluster,
    known: Mutex<BTreeMap<i64, DataNode>>,
    waiting: Mutex<BTreeMap<Position, Waiting>>,
    /// When an attempt has last failed on each node.
    failed_at: Mutex<BTreeMap<i64, Instant>>,
    /// Notified when a task starts to wait.
    asked: Notify,
    pub(crate) abandoned: Abandoned,
}

/// A task that wants a node.
#[derive(Clone, Copy)]
pub(crate) struct Turn {
    /// Tasks with a lower place go first.
    pub(crate) place: u8,
    pub(crate) collection_id: i64,
    pub(crate) id: i64,
    /// The node on which its last attempt has failed; 0: none.
    pub(crate) failed_on: i64,
}

/// The place of a task, its round, and its id. In each round of a place, a collection has one task.
type Position = (u8, u64, i64);

struct Waiting {
    collection_id: i64,
    is_retry: bool,
    /// The slots that the task needs.
    slots: i64,
    given: oneshot::Sender<DataNode>,
}

/// Removes a task from the queue when it no longer waits.
struct QueueGuard<'n>(&'n DataNodes, Position);

impl Drop for QueueGuard<'_> {
    fn drop(&mut self) {
        self.0.waiting.lock().remove(&self.1);
    }
}

impl DataNodes {
    pub(crate) fn new(replica: Arc<dyn Replica>, cluster: MilvusCluster) -> Arc<Self> {
        let (known, waiting, failed_at, abandoned) = Default::default();
        Arc::new(DataNodes { replica, cluster, known, waiting, failed_at, asked: Notify::new(), abandoned })
    }

    /// Waits for a node with free slots.
    pub(crate) async fn take(&self, turn: Turn, slots: i64) -> DataNode {
        let (collection_id, is_retry) = (turn.collection_id, turn.failed_on != 0);
        self.failed_at.lock().extend(is_retry.then(|| (turn.failed_on, Instant::now())));
        loop {
            let (given, taken) = oneshot::channel();
            let position = self.enter(turn, Waiting { collection_id, is_retry, slots, given });
            let _leaving = QueueGuard(self, position);
            self.asked.notify_one();
            if let Ok(node) = taken.await {
                return node;
            }
        }
    }

    /// Queues a task for the round after the last one of its collection, or else for the present round.
    fn enter(&self, turn: Turn, task: Waiting) -> Position {
        let mut waiting = self.waiting.lock();
        let mut of_place = waiting.range((turn.place, 0, i64::MIN)..=(turn.place, u64::MAX, i64::MAX));
        let present = of_place.clone().next().map_or(0, |((_, round, _), _)| *round);
        let own = of_place.rfind(|(_, other)| other.collection_id == turn.collection_id);
        let position = (turn.place, own.map_or(present, |((_, round, _), _)| round.saturating_add(1)), turn.id);
        waiting.insert(position, task);
        position
    }

    /// Returns the node with this id, if it is still the same process.
    pub(crate) fn find(&self, id: i64, revision: i64) -> io::Result<Option<DataNode>> {
        let worker = self.replica.view()?.worker_as(id, WorkerRole::DataNode)?;
        Ok(worker.filter(|worker| worker.created_revision == revision).and_then(|worker| self.connected(&worker)))
    }

    /// Assigns nodes to waiting tasks, and deletes abandoned attempts, while this node leads.
    pub(crate) async fn run(&self) {
        tokio::join!(self.hand_out(), self.drop_abandoned());
    }

    async fn hand_out(&self) {
        // After a panic, tasks may be waiting already.
        self.asked.notify_one();
        loop {
            self.asked.notified().await;
            // Tasks that start to wait at the same time are assigned together.
            tokio::task::yield_now().await;
            while !self.waiting.lock().is_empty() {
                match self.free_slots().await {
                    Ok(free_slots) => self.distribute(free_slots),
                    Err(error) => tracing::error!(%error, "could not read the data nodes"),
                }
                if !self.waiting.lock().is_empty() {
                    tokio::time::sleep(SLOTS_INTERVAL).await;
                }
            }
        }
    }

    /// Returns the free slots of each node that accepts new tasks.
    async fn free_slots(&self) -> io::Result<Vec<(i64, DataNode)>> {
        let ask = |node: DataNode| async move {
            // A node that hangs must not delay the tasks of the others.
            let slots = tokio::time::timeout(DATA_NODE_SLOTS_WAIT, node.slots()).await;
            match slots.unwrap_or_else(|_| Err(Error::Unreachable(node.id, "timed out".to_owned()))) {
                Ok(slots) => Some((slots, node)),
                Err(error) => {
                    tracing::debug!(%error, "data node did not report its free slots");
                    None
                }
            }
        };
        Ok(join_all(self.open()?.into_iter().map(ask)).await.into_iter().flatten().collect())
    }

    /// Assigns waiting tasks. A task that needs more slots than any node has goes to the node with the most, as in
    /// Milvus.
    fn distribute(&self, mut free_slots: Vec<(i64, DataNode)>) {
        let (mut waiting, failed_at) = (self.waiting.lock(), self.failed_at.lock());
        while let Some(first) = waiting.first_entry() {
            let last_failure = |node: &DataNode| failed_at.get(&node.id).filter(|_| first.get().is_retry).copied();
            let free = free_slots.iter_mut().filter(|(slots, _)| *slots > 0);
            let Some((slots, node)) = free.max_by_key(|(slots, node)| (Reverse(last_failure(node)), *slots)) else {
                return;
            };
            let next = first.remove();
            if next.given.send(node.clone()).is_ok() {
                *slots = slots.saturating_sub(next.slots);
            }
        }
    }

    /// Returns the nodes that accept new tasks.
    fn open(&self) -> io::Result<Vec<DataNode>> {
        let mut workers = self.replica.view()?.workers()?;
        workers.retain(|worker| worker.role() == WorkerRole::DataNode);
        self.known.lock().retain(|id, _| workers.iter().any(|worker| worker.id == *id));
        self.failed_at.lock().retain(|id, _| workers.iter().any(|worker| worker.id == *id));
        let open = workers.iter().filter(|worker| !worker.draining && !worker.frozen && !worker.stopping);
        Ok(open.filter_map(|worker| self.connected(worker)).collect())
    }

    /// Returns the connection to a node, or `None` if its address is invalid.
    fn connected(&self, worker: &store::Worker) -> Option<DataNode> {
        let mut known = self.known.lock();
        if let Some(node) = known.get(&worker.id).filter(|node| node.revision == worker.created_revision) {
            return Some(node.clone());
        }
        let channel = dial_for_term(&self.cluster, worker.id, &worker.address, limits::DATA_NODE_WAIT).ok()?;
        let (id, revision, cluster) = (worker.id, worker.created_revision, self.cluster.name.clone());
        let node = DataNode { id, revision, cluster, channel };
        known.insert(id, node.clone());
        Some(node)
    }
}

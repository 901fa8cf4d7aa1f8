//! The registered data nodes and the queue of tasks that wait for a node. The first task goes to the node with the most
//! free slots, and collections are served round-robin. Free slots are polled only while a task waits. A node that fails
//! every task always has the most free slots, so a retried task prefers other nodes.
//!
//! - `node`: the RPC client for a data node; `poll`: polls a task until it ends;
//! - `abandoned`: attempts that must still be dropped on their nodes.

mod abandoned;
pub(crate) mod node;
pub(crate) mod poll;
#[cfg(test)]
pub(crate) mod testing;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::collections::btree_map::{Entry, OccupiedEntry};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use abandoned::AbandonedTasks;
use futures::future::join_all;
use node::{DataNode, DataNodeError, NodeSession};
use parking_lot::Mutex;
use roost_cluster::raft_node::RaftNode;
use roost_milvus::nodes::milvus_channel::{MilvusCluster, dial_for_term};
use roost_state_machine::pb::store::{self, WorkerRole};
use tokio::sync::{Notify, oneshot};

use crate::limits;

/// Kept short because assignments to all other nodes wait for the slowest response.
const QUERY_SLOTS_TIMEOUT: Duration = Duration::from_secs(1);
/// How often data nodes are asked for free slots while a task waits (Milvus: indexCoord.scheduler.interval).
const SLOTS_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A task that has waited for this long is starving. One in [`STARVING_EVERY`] assignments then ignores priorities.
const STARVING_AFTER: Duration = Duration::from_secs(60);
const STARVING_EVERY: u64 = 8;

/// Assigns tasks to data nodes.
pub(crate) struct DataNodes {
    raft: Arc<dyn RaftNode>,
    cluster: MilvusCluster,
    clients: Mutex<BTreeMap<i64, DataNode>>,
    queue: Mutex<BTreeMap<QueueKey, Waiter>>,
    /// The number of assignments so far.
    assigned: AtomicU64,
    /// The time of each node's last failed task attempt.
    failed_at: Mutex<BTreeMap<i64, Instant>>,
    /// Notified when a task is enqueued.
    enqueued: Notify,
    pub(crate) abandoned: AbandonedTasks,
}

/// Identifies a task that needs a node, and determines its position in the queue.
#[derive(Clone, Copy)]
pub(crate) struct QueueTicket {
    /// Lower values go first.
    pub(crate) priority: u8,
    pub(crate) collection_id: i64,
    pub(crate) task_id: i64,
    /// The node on which the task's last attempt failed.
    pub(crate) failed_on: Option<i64>,
}

/// (priority, round, task id). Within a priority, each collection has at most one task per round.
type QueueKey = (u8, u64, i64);

struct Waiter {
    collection_id: i64,
    is_retry: bool,
    since: Instant,
    /// The slots that the task needs.
    slots: i64,
    tx: oneshot::Sender<DataNode>,
}

impl DataNodes {
    pub(crate) fn new(raft: Arc<dyn RaftNode>, cluster: MilvusCluster) -> Arc<Self> {
        Arc::new(DataNodes {
            raft,
            cluster,
            clients: Mutex::default(),
            queue: Mutex::default(),
            assigned: AtomicU64::new(0),
            failed_at: Mutex::default(),
            enqueued: Notify::new(),
            abandoned: AbandonedTasks::default(),
        })
    }

    /// Waits for a node with free slots.
    pub(crate) async fn acquire(&self, ticket: QueueTicket, slots: i64) -> DataNode {
        let collection_id = ticket.collection_id;
        let is_retry = ticket.failed_on.is_some();
        if let Some(node) = ticket.failed_on {
            self.failed_at.lock().insert(node, Instant::now());
        }
        loop {
            let (tx, rx) = oneshot::channel();
            let key = self.enqueue(ticket, Waiter { collection_id, is_retry, since: Instant::now(), slots, tx });
            // Removes a task from the queue when it no longer waits.
            scopeguard::defer! { self.queue.lock().remove(&key); }
            self.enqueued.notify_one();
            if let Ok(node) = rx.await {
                return node;
            }
        }
    }

    /// Queues a task one round after its collection's last queued task, or in the current round if there is none.
    fn enqueue(&self, ticket: QueueTicket, task: Waiter) -> QueueKey {
        let mut queue = self.queue.lock();
        let mut same_priority = queue.range((ticket.priority, 0, i64::MIN)..=(ticket.priority, u64::MAX, i64::MAX));
        let current = same_priority.clone().next().map_or(0, |((_, round, _), _)| *round);
        let last = same_priority.rfind(|(_, other)| other.collection_id == ticket.collection_id);
        let key = (ticket.priority, last.map_or(current, |((_, round, _), _)| round.saturating_add(1)), ticket.task_id);
        queue.insert(key, task);
        key
    }

    /// Returns the node, provided that it still has this session.
    pub(crate) fn find(&self, session: NodeSession) -> io::Result<Option<DataNode>> {
        let worker = self.raft.view()?.worker_with_role(session.id, WorkerRole::DataNode)?;
        Ok(worker.filter(|worker| worker.created_revision == session.revision).and_then(|worker| self.connect(&worker)))
    }

    /// Assigns nodes to waiting tasks, and deletes abandoned attempts, while this node leads.
    pub(crate) async fn run(&self) {
        tokio::join!(self.assign_loop(), self.drop_abandoned());
    }

    async fn assign_loop(&self) {
        // This loop is restarted after a panic, so tasks may already be waiting.
        self.enqueued.notify_one();
        loop {
            self.enqueued.notified().await;
            // Tasks that start to wait at the same time are assigned together.
            tokio::task::yield_now().await;
            while !self.queue.lock().is_empty() {
                match self.free_slots().await {
                    Ok(free_slots) => self.assign_tasks(free_slots),
                    Err(error) => tracing::error!(%error, "could not read the data nodes"),
                }
                if !self.queue.lock().is_empty() {
                    tokio::time::sleep(SLOTS_POLL_INTERVAL).await;
                }
            }
        }
    }

    /// Returns the free slots of each node that accepts new tasks.
    async fn free_slots(&self) -> io::Result<Vec<(i64, DataNode)>> {
        let query = |node: DataNode| async move {
            // A node that hangs must not delay the tasks of the others.
            let slots = tokio::time::timeout(QUERY_SLOTS_TIMEOUT, node.query_slots()).await;
            match slots.unwrap_or_else(|_| Err(DataNodeError::Unreachable(node.id, "timed out".to_owned()))) {
                Ok(slots) => Some((slots, node)),
                Err(error) => {
                    tracing::debug!(%error, "data node did not report its free slots");
                    None
                }
            }
        };
        Ok(join_all(self.schedulable_nodes()?.into_iter().map(query)).await.into_iter().flatten().collect())
    }

    /// Assigns waiting tasks. A task that needs more slots than any node has goes to the node with the most, as in
    /// Milvus.
    fn assign_tasks(&self, mut free_slots: Vec<(i64, DataNode)>) {
        let mut queue = self.queue.lock();
        let failed_at = self.failed_at.lock();
        let now = Instant::now();
        while let Some(first) = next_waiter(&mut queue, self.assigned.load(Ordering::Relaxed), now) {
            let last_failure = |node: &DataNode| failed_at.get(&node.id).filter(|_| first.get().is_retry).copied();
            let free = free_slots.iter_mut().filter(|(slots, _)| *slots > 0);
            let Some((slots, node)) = free.max_by_key(|(slots, node)| (Reverse(last_failure(node)), *slots)) else {
                return;
            };
            let next = first.remove();
            self.assigned.fetch_add(1, Ordering::Relaxed);
            if next.tx.send(node.clone()).is_ok() {
                *slots = slots.saturating_sub(next.slots);
            }
        }
    }

    /// Returns the nodes that accept new tasks.
    fn schedulable_nodes(&self) -> io::Result<Vec<DataNode>> {
        let mut workers = self.raft.view()?.workers()?;
        workers.retain(|worker| worker.role() == WorkerRole::DataNode);
        self.clients.lock().retain(|id, _| workers.iter().any(|worker| worker.id == *id));
        self.failed_at.lock().retain(|id, _| workers.iter().any(|worker| worker.id == *id));
        let schedulable = workers.iter().filter(|worker| !worker.draining && !worker.frozen && !worker.stopping);
        Ok(schedulable.filter_map(|worker| self.connect(worker)).collect())
    }

    /// Returns the connection to a node, or `None` if its address is invalid.
    fn connect(&self, worker: &store::Worker) -> Option<DataNode> {
        let mut clients = self.clients.lock();
        if let Some(node) = clients.get(&worker.id).filter(|node| node.revision == worker.created_revision) {
            return Some(node.clone());
        }
        let channel = dial_for_term(&self.cluster, worker.id, &worker.address, limits::DATA_NODE_TIMEOUT).ok()?;
        let id = worker.id;
        let revision = worker.created_revision;
        let cluster = self.cluster.name.clone();
        let node = DataNode { id, revision, cluster, channel };
        clients.insert(id, node.clone());
        Some(node)
    }
}

/// Returns the task that gets the next node, after `assigned` earlier assignments.
fn next_waiter(
    queue: &mut BTreeMap<QueueKey, Waiter>,
    assigned: u64,
    now: Instant,
) -> Option<OccupiedEntry<'_, QueueKey, Waiter>> {
    let oldest = || queue.iter().min_by_key(|(_, waiter)| waiter.since);
    let oldest = assigned.is_multiple_of(STARVING_EVERY).then(oldest).flatten();
    let starving = oldest.filter(|(_, waiter)| now.duration_since(waiter.since) >= STARVING_AFTER);
    let key = *starving.or(queue.first_key_value())?.0;
    match queue.entry(key) {
        Entry::Occupied(entry) => Some(entry),
        Entry::Vacant(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steady_urgent_tasks_leave_nodes_to_one_that_starves() {
        let began = Instant::now();
        let waiter = |since| Waiter { collection_id: 1, is_retry: false, since, slots: 1, tx: oneshot::channel().0 };
        let later = began + Duration::from_secs(1);
        let mut queue = BTreeMap::from([((1, 0, 9), waiter(later)), ((2, 0, 5), waiter(began))]);
        let mut turns =
            |now| (0..16).filter(|count| next_waiter(&mut queue, *count, now).unwrap().key().2 == 5).count();
        assert_eq!(turns(later), 0);
        assert_eq!(turns(began + STARVING_AFTER), 2);
    }
}

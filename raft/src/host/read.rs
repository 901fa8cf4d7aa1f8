//! Linearizable reads on any node: request the read index from the leader, then wait until it is applied.

use std::collections::BTreeSet;
use std::sync::Arc;

use openraft::async_runtime::WatchReceiver;
use tokio::time::{Instant, timeout_at};
use tonic::Code;

use super::barrier::ReadIndex;
use super::disk_pressure::DiskMonitor;
use super::node::RaftNode;
use crate::error::ReadError;
use crate::injected_bug;
use crate::machine::Machine;
use crate::network::proto::ReadIndexRequest;
use crate::types::{NodeId, Vote};

/// Held while a follower's read-index request is in flight. All callers that wait for the request share its result.
pub(super) type RequestLock = tokio::sync::Mutex<()>;

/// Confirms reads. Clones share their requests to the leader.
pub(crate) struct Reader<M: Machine> {
    node: Arc<RaftNode<M>>,
    disk: DiskMonitor<M>,
    batcher: Arc<ReadIndexBatcher>,
}

impl<M: Machine> Clone for Reader<M> {
    fn clone(&self) -> Self {
        Reader { node: self.node.clone(), disk: self.disk.clone(), batcher: self.batcher.clone() }
    }
}

impl<M: Machine> Reader<M> {
    pub(super) fn new(node: &Arc<RaftNode<M>>, disk: &DiskMonitor<M>) -> Self {
        Reader { node: node.clone(), disk: disk.clone(), batcher: Arc::default() }
    }

    /// Returns the applied index once [`RaftNode::view`] shows everything that was acknowledged before this call.
    pub async fn read_barrier(&self, deadline: Instant) -> Result<u64, ReadError> {
        if injected_bug::is_active("read-without-barrier") {
            return Ok(self.node.shared.applied.borrow().map_or(0, |id| id.index()));
        }
        if self.disk.is_paused() {
            return Err(ReadError::Paused);
        }
        let index = timeout_at(deadline, self.read_index()).await.map_err(|_| ReadError::NoQuorum)??;
        // An earlier reader may have seen rows whose events have not reached the caches yet.
        let index = index.max(self.node.shared.visible_index());
        let mut applied = self.node.shared.applied.subscribe();
        let wait = applied.wait_for(|applied| applied.is_some_and(|id| id.index() >= index));
        let wait = timeout_at(deadline, wait).await.map_err(|_| ReadError::Behind)?;
        wait.map(|applied| applied.map_or(0, |id| id.index())).map_err(|_| ReadError::Stopped)
    }

    /// Whether a leader with a quorum responds in time, regardless of how far this node is behind.
    pub async fn can_reach_leader(&self, deadline: Instant) -> bool {
        matches!(timeout_at(deadline, self.read_index()).await, Ok(Ok(_)))
    }

    /// Confirms that this node was still the leader of `term` at some moment after this call began.
    pub async fn confirm_leader(&self, term: u64) -> Result<(), ReadError> {
        if self.node.leader_checks.holds_lease(term) {
            return Ok(());
        }
        let read = self.node.leader_checks.confirm().await?;
        if read.term == term { Ok(()) } else { Err(ReadError::NotLeader) }
    }

    /// Returns the read index, which covers everything acknowledged before this call. Must run on the leader.
    pub(crate) async fn confirm_read(&self) -> Result<ReadIndex, ReadError> {
        let term = self.node.leadership.borrow().term;
        match self.index_by_lease(term) {
            Some(index) => Ok(ReadIndex { term, index }),
            None => self.node.leader_checks.confirm().await,
        }
    }

    /// Like [`Self::confirm_read`], but for a peer, which is also sent the commit index immediately. Local readers may
    /// have seen rows that are written but not yet marked as applied, so later reads on peers must see them too.
    pub(crate) async fn confirm_peer_read(&self, peer: NodeId, term: u64) -> Result<ReadIndex, ReadError> {
        let read = match self.index_by_peer(peer, term) {
            Some(index) => ReadIndex { term, index },
            None => self.confirm_read().await?,
        };
        let index = read.index.max(self.node.shared.visible_index());
        self.node.transport.commits().expedite(index);
        Ok(ReadIndex { index, ..read })
    }

    /// Like [`Self::confirm_read`], but uses the lease to skip the round trip to the Raft task. The lease proves that
    /// no other leader existed until after this check.
    fn index_by_lease(&self, term: u64) -> Option<u64> {
        let index = self.acknowledged_index(term)?;
        self.node.leader_checks.holds_lease(term).then_some(index)
    }

    /// Like [`Self::confirm_read`], but needs no heartbeats if this node and the peer are a quorum. Neither had voted
    /// beyond `term` when the peer's reads began, so no later leader existed then. This involves no clock.
    fn index_by_peer(&self, peer: NodeId, term: u64) -> Option<u64> {
        let index = self.acknowledged_index(term)?;
        let is_own_vote = self.node.log.vote()? == Vote::new_committed(term, self.node.node_id());
        // The peer also learns from the reply whether the leader can commit.
        (is_own_vote && self.leads_quorum_with(peer, term) && self.node.leader_checks.has_quorum()).then_some(index)
    }

    fn leads_quorum_with(&self, peer: NodeId, term: u64) -> bool {
        let (is_leader, membership) = {
            let metrics = self.node.raft.metrics();
            let metrics = metrics.borrow_watched();
            // A restarted leader still has its vote, but has not applied all that it acknowledged.
            (metrics.state.is_leader() && metrics.current_term == term, metrics.membership_config.clone())
        };
        // The metrics lag behind the log.
        let is_current = membership.log_id().is_some_and(|id| id.index() >= self.node.log.last_membership_index());
        let pair = BTreeSet::from([self.node.node_id(), peer]);
        let is_majority = |voters: &BTreeSet<NodeId>| voters.intersection(&pair).count() > voters.len() / 2;
        is_leader && is_current && membership.get_joint_config().iter().all(is_majority)
    }

    /// Returns an index that covers all that a client may have seen, if this node leads `term` and no later leader
    /// exists. The leader applies its writes before acknowledging them, peers only apply up to the commit index that
    /// they were sent, and writes of earlier leaders precede this term's first entry.
    fn acknowledged_index(&self, term: u64) -> Option<u64> {
        let applied = (*self.node.shared.applied.borrow())?;
        let index = applied.index().max(self.node.transport.commits().announced());
        (**applied.committed_leader_id() == term).then_some(index)
    }

    async fn read_index(&self) -> Result<u64, ReadError> {
        let mut changes = self.node.leadership.clone();
        loop {
            // Mark the value as seen, or the wait for the next change would end at once.
            let leadership = *changes.borrow_and_update();
            let attempt = match leadership.leader {
                None => Err(ReadError::NoLeader),
                Some(_) if leadership.is_self => self.confirm_read().await.map(|read| read.index),
                Some(leader) => self.batcher.read_index(|| self.request_read_index(leader)).await,
            };
            match attempt {
                Err(ReadError::NotLeader | ReadError::NoLeader | ReadError::NoQuorum) => {
                    // Leadership is changing, or the lease has expired: wait for a change or a short pause. The
                    // caller's deadline bounds this loop.
                    if let Ok(Err(_)) = tokio::time::timeout(self.node.retry_delay, changes.changed()).await {
                        // No further change of leadership will be published, and waiting for one would end at once.
                        return Err(ReadError::Stopped);
                    }
                }
                other => return other,
            }
        }
    }

    async fn request_read_index(&self, leader: u64) -> Result<u64, ReadError> {
        let member = self.node.member(leader).ok_or(ReadError::NoLeader)?;
        let client = self.node.transport.client(leader, &member);
        let mut rpc = client.rpc().map_err(|_| ReadError::NoLeader)?;
        match rpc.read_index(client.sign_with_timeout(ReadIndexRequest { term: self.node.log.term() })).await {
            Ok(reply) => Ok(reply.into_inner().index),
            Err(status) if status.code() == Code::Unavailable => Err(ReadError::NotLeader),
            Err(_) => Err(ReadError::NoQuorum),
        }
    }
}

/// Coalesces a follower's read-index requests. At most one is in flight, and all callers that arrived before it was
/// sent share its result.
#[derive(Default)]
pub struct ReadIndexBatcher {
    in_flight: RequestLock,
    queue: parking_lot::Mutex<Vec<tokio::sync::oneshot::Sender<Result<u64, ReadError>>>>,
}

impl ReadIndexBatcher {
    /// Waits for the result of a request that is sent after this call begins.
    pub async fn read_index<F: Future<Output = Result<u64, ReadError>>>(
        &self,
        request: impl Fn() -> F,
    ) -> Result<u64, ReadError> {
        let (sender, mut receiver) = tokio::sync::oneshot::channel();
        self.queue.lock().push(sender);
        tokio::select! {
            biased;
            shared = &mut receiver => return shared.unwrap_or(Err(ReadError::NoQuorum)),
            _guard = self.in_flight.lock() => {
                // Yield, so that callers that arrived together share this request.
                tokio::task::yield_now().await;
                let batch = std::mem::take(&mut *self.queue.lock());
                if !batch.is_empty() {
                    let result = request().await;
                    for waiter in batch {
                        // Sending fails if the waiter has timed out, which is fine.
                        let _ = waiter.send(result.clone());
                    }
                }
            }
        }
        receiver.await.unwrap_or(Err(ReadError::NoQuorum))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicU64, Ordering};

    #[tokio::test]
    async fn many_readers_share_few_requests_and_never_an_older_one() {
        let batcher = ReadIndexBatcher::default();
        let started = AtomicU64::new(0);
        let read_index = || {
            let started = &started;
            async move {
                let number = started.fetch_add(1, Ordering::SeqCst) + 1;
                tokio::task::yield_now().await;
                Ok(number)
            }
        };
        let results = futures::future::join_all((0..30).map(|_| batcher.read_index(read_index))).await;
        assert_eq!(started.load(Ordering::SeqCst), 1, "readers that arrive together share one request");
        let before = started.load(Ordering::SeqCst);
        assert!(results.iter().all(|result| result.clone().is_ok()));
        assert_eq!(batcher.read_index(read_index).await, Ok(before + 1), "a later reader gets a later request");
    }
}

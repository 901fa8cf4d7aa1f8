//! Groups many proposals into few log entries. While [`IN_FLIGHT_MAX`] entries are in flight, new proposals queue up
//! for the next entry. A single proposal is not delayed, and concurrent proposals share the replication and bookkeeping
//! cost of one entry. [`BatchEstimator`] decides how long an entry waits for more proposals.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use parking_lot::Mutex;
use prometheus_client::registry::Registry;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::Instant;

use super::batch_estimator::{BatchEstimator, WaitOutcome};
use super::config::BatchLimits;
use super::entry::{AppliedCommand, AppliedEntry};
use super::node::RaftNode;
use crate::codec;
use crate::error::ProposeError;
use crate::machine::Machine;
use crate::types::{CommandKind, EntryOutcome};

/// Maximum number of proposal entries in flight. With two, each carries half as many commands, and the per-entry cost
/// dominates on a busy node: 64 clients got 9 % less throughput.
const IN_FLIGHT_MAX: usize = 1;
/// Bytes after which an entry is closed, because replication and apply handle it as a whole.
const BATCH_BYTES_MAX: usize = 256 << 10;

struct QueuedProposal {
    command: Bytes,
    term: Option<u64>,
    _permit: OwnedSemaphorePermit,
    tx: oneshot::Sender<Result<AppliedCommand, ProposeError>>,
}

/// Queues proposals for the next entries. Each proposal holds a permit for its bytes, which bounds the queue.
pub struct ProposalBatcher {
    limits: BatchLimits,
    slots: Arc<Semaphore>,
    estimator: Arc<BatchEstimator>,
    queue: mpsc::UnboundedSender<QueuedProposal>,
    receiver: Mutex<Option<mpsc::UnboundedReceiver<QueuedProposal>>>,
}

/// A permit for one in-flight entry. It is dropped when the entry completes.
pub(super) struct EntryPermit {
    estimator: Arc<BatchEstimator>,
    sent_at: Instant,
    commands: usize,
    wait: WaitOutcome,
    // Must be dropped last: the estimate must be up to date when the next entry starts.
    _permit: OwnedSemaphorePermit,
}

impl Drop for EntryPermit {
    fn drop(&mut self) {
        self.estimator.record_entry(self.wait, self.commands, self.sent_at.elapsed());
    }
}

impl ProposalBatcher {
    pub(super) fn new(limits: BatchLimits) -> Self {
        let (queue, receiver) = mpsc::unbounded_channel();
        let slots = Arc::new(Semaphore::new(IN_FLIGHT_MAX));
        let estimator = Arc::default();
        ProposalBatcher { limits, slots, estimator, queue, receiver: Mutex::new(Some(receiver)) }
    }

    pub(super) fn register_metrics(&self, registry: &mut Registry) {
        self.estimator.register_metrics(registry);
    }

    /// Returns a permit to write a single-command entry now, or `None` if other proposals are pending or expected.
    pub(super) fn try_acquire_slot(&self) -> Option<EntryPermit> {
        // If the batching task waits for a permit, the semaphore serves it first.
        let is_alone = self.estimator.callers.load(Ordering::Relaxed) <= 1;
        is_alone
            .then(|| self.slots.clone().try_acquire_owned().ok())
            .flatten()
            .map(|permit| self.start_entry(permit, 1, WaitOutcome::Skipped))
    }

    /// Waits for the in-flight entries to complete, then blocks new entries while the returned permit is held.
    pub(super) async fn pause(&self) -> Option<OwnedSemaphorePermit> {
        self.slots.clone().acquire_many_owned(IN_FLIGHT_MAX as u32).await.ok()
    }

    fn start_entry(&self, permit: OwnedSemaphorePermit, commands: usize, wait: WaitOutcome) -> EntryPermit {
        EntryPermit { estimator: self.estimator.clone(), sent_at: Instant::now(), commands, wait, _permit: permit }
    }

    /// Adds the command to the next entry and waits for its reply.
    pub(super) async fn propose(
        &self,
        command: Bytes,
        term: Option<u64>,
        permit: OwnedSemaphorePermit,
    ) -> Result<AppliedCommand, ProposeError> {
        let (tx, rx) = oneshot::channel();
        self.enqueue(QueuedProposal { command, term, _permit: permit, tx });
        // The batching task ended, and the command may be in flight.
        rx.await.unwrap_or(Err(ProposeError::Unknown))
    }

    /// Returns the commands of the next entry, the outcome of the wait, and the command that did not fit. Waits briefly
    /// if more proposals are expected.
    async fn collect_batch(
        &self,
        first: QueuedProposal,
        receiver: &mut mpsc::UnboundedReceiver<QueuedProposal>,
    ) -> (Vec<QueuedProposal>, WaitOutcome, Option<QueuedProposal>) {
        let BatchLimits { commands_max, wait_max } = self.limits;
        let (expected, max_wait) = self.estimator.next_target();
        let deadline = Instant::now() + max_wait.min(wait_max);
        let mut bytes = first.command.len();
        let mut batch = vec![first];
        let mut wait = WaitOutcome::Skipped;
        let mut overflow = None;
        while batch.len() < commands_max {
            let next = match receiver.try_recv() {
                Ok(next) => next,
                Err(_) if batch.len() < expected => match tokio::time::timeout_at(deadline, receiver.recv()).await {
                    Ok(Some(next)) => {
                        wait = WaitOutcome::Filled;
                        next
                    }
                    Ok(None) | Err(_) => {
                        wait = WaitOutcome::TimedOut;
                        break;
                    }
                },
                Err(_) => break,
            };
            bytes += next.command.len();
            if bytes > BATCH_BYTES_MAX {
                overflow = Some(next);
                break;
            }
            batch.push(next);
        }
        self.estimator.queued.fetch_sub(batch.len(), Ordering::Relaxed);
        (batch, wait, overflow)
    }

    /// If the batching task has ended, the dropped sender notifies the caller.
    fn enqueue(&self, proposal: QueuedProposal) {
        self.estimator.queued.fetch_add(1, Ordering::Relaxed);
        let _ = self.queue.send(proposal);
    }
}

/// Assembles and sends entries for as long as the node runs.
pub(super) async fn run<M: Machine>(node: Arc<RaftNode<M>>, batcher: Arc<ProposalBatcher>) {
    let Some(mut receiver) = batcher.receiver.lock().take() else { return };
    let mut overflow = None;
    loop {
        let first = match overflow.take() {
            Some(first) => first,
            None => match receiver.recv().await {
                Some(first) => first,
                None => return,
            },
        };
        // The semaphore is never closed.
        let Ok(permit) = batcher.slots.clone().acquire_owned().await else { return };
        // Commands that arrive during this wait join the entry.
        node.leader_checks.wait_for_quorum_ack().await;
        let (batch, wait, rest) = batcher.collect_batch(first, &mut receiver).await;
        overflow = rest;
        let slot = batcher.start_entry(permit, batch.len(), wait);
        send(&node, &batcher, batch, slot).await;
    }
}

async fn send<M: Machine>(
    node: &RaftNode<M>,
    batcher: &Arc<ProposalBatcher>,
    mut batch: Vec<QueuedProposal>,
    slot: EntryPermit,
) {
    // Do not execute commands whose callers have stopped waiting.
    batch.retain(|proposal| !proposal.tx.is_closed());
    let leadership = *node.leadership.borrow();
    // Reject commands that were proposed for another term.
    for fenced in batch.extract_if(.., |proposal| proposal.term.is_some_and(|term| term != leadership.term)) {
        let _ = fenced.tx.send(Err(ProposeError::NotLeader { leader: leadership.leader }));
    }
    let (kind, data) = match batch.as_slice() {
        [] => return,
        [single] => (CommandKind::App, Ok(single.command.clone())),
        proposals => (CommandKind::AppBatch, codec::encode_batch(proposals.iter().map(|proposal| &proposal.command))),
    };
    let pending = match data {
        Ok(data) => node.start_write(kind, data, Some(leadership.term)).await,
        Err(_) => Err(ProposeError::TooLarge { bytes: usize::MAX, limit: BATCH_BYTES_MAX }),
    };
    match pending {
        Ok(pending) => {
            let batcher = batcher.clone();
            tokio::spawn(async move {
                let result = pending.outcome().await;
                if result.is_err() {
                    batcher.estimator.record_failure();
                }
                drop(slot);
                respond(&batcher, batch, result);
            });
        }
        Err(error) => fail_all(batch, &error),
    }
}

fn respond(batcher: &ProposalBatcher, batch: Vec<QueuedProposal>, result: Result<AppliedEntry, ProposeError>) {
    let (index, term, replies) = match result {
        Ok(AppliedEntry { index, term, outcome: EntryOutcome::Reply(reply) }) => (index, term, vec![reply]),
        Ok(AppliedEntry { index, term, outcome: EntryOutcome::Replies(replies) }) => (index, term, replies),
        Ok(AppliedEntry { outcome: EntryOutcome::Fenced | EntryOutcome::Empty, .. }) => {
            return fail_all(batch, &ProposeError::NotLeader { leader: None });
        }
        Err(error) => return fail_all(batch, &error),
    };
    let mut replies = replies.into_iter();
    for proposal in batch {
        match replies.next() {
            // Sending fails if the caller has stopped waiting, which is fine.
            Some(reply) => drop(proposal.tx.send(Ok(AppliedCommand { index, term, reply }))),
            // Earlier commands used up the entry's write limit, so requeue this one.
            None => batcher.enqueue(proposal),
        }
    }
}

fn fail_all(batch: Vec<QueuedProposal>, error: &ProposeError) {
    for proposal in batch {
        let _ = proposal.tx.send(Err(error.clone()));
    }
}

#[cfg(test)]
mod tests;

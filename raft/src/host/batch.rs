//! Groups many proposals into few log entries. While [`IN_FLIGHT_MAX`] entries are in flight, new proposals queue up
//! for the next entry. A single proposal is not delayed, and concurrent proposals share the replication and bookkeeping
//! cost of one entry. [`BatchEstimator`] decides how long an entry waits for more proposals.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use prometheus_client::registry::Registry;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::Instant;

use super::batch_estimator::{BatchEstimator, WaitOutcome};
use super::propose::{AppliedCommand, AppliedEntry};
use super::start::HostCore;
use crate::codec;
use crate::error::ProposeError;
use crate::machine::Machine;
use crate::types::{CommandKind, EntryOutcome};

/// Maximum number of proposal entries in flight. With two, each carries half as many commands, and the per-entry cost
/// dominates on a busy node: 64 clients got 9 % less throughput.
const IN_FLIGHT_MAX: usize = 1;
/// Bytes after which an entry is closed, because replication and apply handle it as a whole.
const BATCH_BYTES_MAX: usize = 256 << 10;

/// The operator's settings for batches.
#[derive(Clone, Copy, Debug)]
pub struct BatchLimits {
    /// Maximum number of commands in one entry.
    pub commands_max: usize,
    /// How long an entry may wait for more proposals. With zero, it is sent immediately.
    pub wait_max: Duration,
}

impl Default for BatchLimits {
    fn default() -> Self {
        BatchLimits { commands_max: 256, wait_max: Duration::from_millis(10) }
    }
}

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
pub(super) async fn run<M: Machine>(core: Arc<HostCore<M>>) {
    let Some(mut receiver) = core.batcher.receiver.lock().take() else { return };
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
        let Ok(permit) = core.batcher.slots.clone().acquire_owned().await else { return };
        // Commands that arrive during this wait join the entry.
        core.leader_checks.wait_for_quorum_ack().await;
        let batcher = &core.batcher;
        let (batch, wait, rest) = batcher.collect_batch(first, &mut receiver).await;
        overflow = rest;
        let slot = batcher.start_entry(permit, batch.len(), wait);
        send(&core, batch, slot).await;
    }
}

async fn send<M: Machine>(core: &Arc<HostCore<M>>, mut batch: Vec<QueuedProposal>, slot: EntryPermit) {
    // Do not execute commands whose callers have stopped waiting.
    batch.retain(|proposal| !proposal.tx.is_closed());
    let leadership = *core.leadership.borrow();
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
        Ok(data) => core.start_write(kind, data, Some(leadership.term)).await,
        Err(_) => Err(ProposeError::TooLarge { bytes: usize::MAX, limit: BATCH_BYTES_MAX }),
    };
    match pending {
        Ok(pending) => {
            let core = core.clone();
            tokio::spawn(async move {
                let result = pending.outcome().await;
                if result.is_err() {
                    core.batcher.estimator.record_failure();
                }
                drop(slot);
                respond(&core, batch, result);
            });
        }
        Err(error) => fail_all(batch, &error),
    }
}

fn respond<M: Machine>(core: &HostCore<M>, batch: Vec<QueuedProposal>, result: Result<AppliedEntry, ProposeError>) {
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
            None => core.batcher.enqueue(proposal),
        }
    }
}

fn fail_all(batch: Vec<QueuedProposal>, error: &ProposeError) {
    for proposal in batch {
        let _ = proposal.tx.send(Err(error.clone()));
    }
}

#[cfg(test)]
mod tests {
    use super::super::batch_estimator::{BACKOFF_MAX, WAIT_FACTOR};
    use super::*;

    type Queue = mpsc::UnboundedReceiver<QueuedProposal>;
    const LATENCY: Duration = Duration::from_millis(4);

    fn new_batcher(limits: BatchLimits) -> (Arc<ProposalBatcher>, Queue) {
        let batcher = ProposalBatcher::new(limits);
        let queue = batcher.receiver.lock().take().unwrap();
        (Arc::new(batcher), queue)
    }

    fn enqueue(batcher: &ProposalBatcher, bytes: usize) {
        let permit = Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap();
        let (tx, _) = oneshot::channel();
        batcher.enqueue(QueuedProposal { command: vec![0; bytes].into(), term: None, _permit: permit, tx });
    }

    /// Sends an entry of `commands` commands that takes [`LATENCY`], while no other command is queued.
    async fn send_entry(batcher: &ProposalBatcher, commands: usize) {
        let permit = batcher.slots.clone().acquire_owned().await.unwrap();
        let slot = batcher.start_entry(permit, commands, WaitOutcome::Skipped);
        tokio::time::advance(LATENCY).await;
        drop(slot);
    }

    /// Returns how many commands were sent together, and after what time.
    async fn next_batch(batcher: &ProposalBatcher, receiver: &mut Queue) -> (usize, Duration) {
        let first = receiver.recv().await.unwrap();
        let sent_at = Instant::now();
        let (batch, _, overflow) = batcher.collect_batch(first, receiver).await;
        assert!(overflow.is_none());
        (batch.len(), sent_at.elapsed())
    }

    #[tokio::test(start_paused = true)]
    async fn a_lone_command_is_sent_at_once_unless_others_wait() {
        let (batcher, mut queue) = new_batcher(BatchLimits::default());
        send_entry(&batcher, 1).await;
        let slot = batcher.try_acquire_slot().expect("there is no other caller");
        assert!(batcher.try_acquire_slot().is_none(), "an entry is in flight");
        enqueue(&batcher, 1);
        drop(slot);
        assert!(batcher.try_acquire_slot().is_none(), "another command waits");
        assert_eq!(next_batch(&batcher, &mut queue).await, (1, Duration::ZERO));
        send_entry(&batcher, 1).await;
        assert!(batcher.try_acquire_slot().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn an_entry_is_sent_as_soon_as_nearly_all_callers_are_back() {
        let (batcher, mut queue) = new_batcher(BatchLimits::default());
        send_entry(&batcher, 20).await;
        assert!(batcher.try_acquire_slot().is_none(), "the first command of a returning group is not sent alone");
        let producer = batcher.clone();
        tokio::spawn(async move {
            for _ in 0..4 {
                (0..5).for_each(|_| enqueue(&producer, 1));
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        });
        let (size, elapsed) = next_batch(&batcher, &mut queue).await;
        assert_eq!(size, 20, "18 commands are enough, and all that wait are sent");
        assert!(elapsed < LATENCY, "{elapsed:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn callers_that_do_not_return_are_not_waited_for_twice() {
        let (batcher, mut queue) = new_batcher(BatchLimits::default());
        send_entry(&batcher, 20).await;
        enqueue(&batcher, 1);
        let (size, elapsed) = next_batch(&batcher, &mut queue).await;
        assert_eq!(size, 1);
        assert!(elapsed >= LATENCY && elapsed <= LATENCY * (WAIT_FACTOR + 1), "{elapsed:?}");
        send_entry(&batcher, size).await;
        assert!(batcher.try_acquire_slot().is_some(), "callers that are gone delay nothing");
    }

    /// Proposes `per_round_trip` commands per [`LATENCY`], evenly spaced, until `entries` entries are sent. Returns how
    /// many entries waited, and their average wait.
    async fn run_open_loop(entries: usize, per_round_trip: u32) -> (usize, Duration) {
        let (batcher, mut queue) = new_batcher(BatchLimits::default());
        let pace = LATENCY / per_round_trip;
        let producer = batcher.clone();
        let producer = tokio::spawn(async move {
            loop {
                enqueue(&producer, 1);
                tokio::time::sleep(pace).await;
            }
        });
        let mut waits = 0;
        let mut waited = Duration::ZERO;
        for _ in 0..entries {
            let first = queue.recv().await.unwrap();
            let permit = batcher.slots.clone().acquire_owned().await.unwrap();
            let sent_at = Instant::now();
            let (batch, wait, _) = batcher.collect_batch(first, &mut queue).await;
            waits += usize::from(wait != WaitOutcome::Skipped);
            waited += sent_at.elapsed();
            let slot = batcher.start_entry(permit, batch.len(), wait);
            tokio::time::sleep(LATENCY).await;
            drop(slot);
        }
        producer.abort();
        (waits, waited / u32::try_from(entries).unwrap())
    }

    #[tokio::test(start_paused = true)]
    async fn callers_with_their_own_pace_are_soon_not_waited_for() {
        let (waits, waited) = run_open_loop(500, 4).await;
        assert!(waits <= 500 / 32, "{waits}");
        assert!(waited <= LATENCY / 8, "{waited:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn returning_callers_are_waited_for_again_after_others_did_not_return() {
        let (batcher, mut queue) = new_batcher(BatchLimits::default());
        // No caller proposes again, until the backoff reaches its maximum.
        for _ in 0..500 {
            send_entry(&batcher, 20).await;
            enqueue(&batcher, 1);
            let first = queue.recv().await.unwrap();
            let (batch, wait, _) = batcher.collect_batch(first, &mut queue).await;
            let permit = batcher.slots.clone().acquire_owned().await.unwrap();
            drop(batcher.start_entry(permit, batch.len(), wait));
        }
        assert_eq!(batcher.estimator.backoff.load(Ordering::Relaxed), BACKOFF_MAX);
        // From now on all twenty callers propose again shortly after their reply.
        let mut sizes = Vec::new();
        for _ in 0..2 * BACKOFF_MAX {
            send_entry(&batcher, 20).await;
            enqueue(&batcher, 1);
            let producer = batcher.clone();
            let rest = tokio::spawn(async move {
                tokio::time::sleep(LATENCY / 4).await;
                (0..19).for_each(|_| enqueue(&producer, 1));
            });
            let first = queue.recv().await.unwrap();
            let (batch, wait, _) = batcher.collect_batch(first, &mut queue).await;
            sizes.push(batch.len());
            let permit = batcher.slots.clone().acquire_owned().await.unwrap();
            drop(batcher.start_entry(permit, batch.len(), wait));
            rest.await.unwrap();
            while queue.try_recv().is_ok() {
                batcher.estimator.queued.fetch_sub(1, Ordering::Relaxed);
            }
        }
        assert!(sizes.iter().rev().take(8).all(|size| *size == 20), "{sizes:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn settings_bound_the_wait_and_the_size() {
        let limits = BatchLimits { commands_max: 5, wait_max: Duration::ZERO };
        let (batcher, mut queue) = new_batcher(limits);
        send_entry(&batcher, 20).await;
        (0..7).for_each(|_| enqueue(&batcher, 1));
        assert_eq!(next_batch(&batcher, &mut queue).await.0, 5);
        let (size, elapsed) = next_batch(&batcher, &mut queue).await;
        assert_eq!(size, 2);
        // The timer's own granularity.
        assert!(elapsed <= Duration::from_millis(1), "{elapsed:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_command_that_does_not_fit_begins_the_next_entry() {
        let (batcher, mut queue) = new_batcher(BatchLimits::default());
        (0..3).for_each(|_| enqueue(&batcher, BATCH_BYTES_MAX / 2));
        let first = queue.recv().await.unwrap();
        let (batch, _, overflow) = batcher.collect_batch(first, &mut queue).await;
        assert_eq!((batch.len(), overflow.is_some()), (2, true));
        assert_eq!(batcher.estimator.queued.load(Ordering::Relaxed), 1);
    }
}

//! Confirms leadership once for all waiting callers: calls that arrive during a confirmation share the next one.
//!
//! A confirmation is a round of heartbeats to a quorum. If the clock is trusted and shows no suspension, the first 3/4
//! of the lease that the followers granted serve instead. openraft's linearizer also refuses during a leadership
//! transfer. The time since the last acknowledgement does not reveal a transfer, so [`LeaderChecks::holds_lease`]
//! ignores the lease once a transfer has started.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{LinearizableReadError, RaftError};
use openraft::raft::ReadPolicy;
use openraft::raft::linearizable_read::LinearizerOption;
use openraft::type_config::alias::WatchReceiverOf;
use openraft::{Instant as _, RaftMetrics};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use super::clock::SuspendDetector;
use crate::apply::StateStore;
use crate::error::ReadError;
use crate::machine::Machine;
use crate::types::TypeConfig;

type Raft<M> = openraft::Raft<TypeConfig, StateStore<M>>;

/// Proof that this node was the leader at some moment after the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadIndex {
    pub term: u64,
    /// Everything acknowledged before that moment is at or below this index.
    pub index: u64,
}

type CheckResult = Result<ReadIndex, ReadError>;

type Metrics = WatchReceiverOf<TypeConfig, RaftMetrics<TypeConfig>>;

/// Collects callers and confirms leadership for all of them at once.
pub struct LeaderChecks {
    waiters: Arc<Waiters>,
    metrics: Metrics,
    lease: Duration,
    detector: Arc<SuspendDetector>,
    transfers: Arc<TransferTracker>,
}

#[derive(Default)]
struct TransferTracker {
    /// The number of requested transfers that Raft may not have started yet.
    pending: AtomicUsize,
    /// The last term in which this node started a transfer. That term's lease is no longer valid.
    last_term: AtomicU64,
}

impl TransferTracker {
    fn prepare(self: &Arc<Self>) -> PendingTransfer {
        self.pending.fetch_add(1, Ordering::SeqCst);
        PendingTransfer(self.clone())
    }

    fn is_lease_usable(&self, term: u64) -> bool {
        self.pending.load(Ordering::SeqCst) == 0 && self.last_term.load(Ordering::SeqCst) < term
    }
}

/// A leadership transfer that Raft has not started yet. No lease is used while it is pending.
#[must_use]
pub struct PendingTransfer(Arc<TransferTracker>);

impl PendingTransfer {
    /// Runs `begin`, which starts the transfer in Raft and returns its term or a later one. `begin` completes even if
    /// the caller is cancelled, because a transfer left pending would disable the lease permanently. Returns `None` if
    /// the runtime shuts down.
    pub async fn begin<E: Send + 'static>(
        self,
        begin: impl Future<Output = Result<u64, E>> + Send + 'static,
    ) -> Option<Result<(), E>> {
        let PendingTransfer(transfers) = self;
        let task = tokio::spawn(async move {
            transfers.last_term.fetch_max(begin.await?, Ordering::SeqCst);
            transfers.pending.fetch_sub(1, Ordering::SeqCst);
            Ok(())
        });
        task.await.ok()
    }
}

struct Waiters {
    /// `None` once the confirming task has ended.
    queue: Mutex<Option<Vec<oneshot::Sender<CheckResult>>>>,
    notify: Notify,
}

/// Fails all waiting callers when the confirming task ends, for whatever reason.
struct CloseOnDrop(Arc<Waiters>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        *self.0.queue.lock() = None;
    }
}

impl LeaderChecks {
    /// Starts the confirming task on the current runtime.
    pub fn start<M: Machine>(raft: Raft<M>, lease: Duration, detector: SuspendDetector) -> Self {
        let waiters = Arc::new(Waiters { queue: Mutex::new(Some(Vec::new())), notify: Notify::new() });
        let metrics = raft.metrics();
        let detector = Arc::new(detector);
        tokio::spawn(run(raft, lease, waiters.clone(), detector.clone()));
        LeaderChecks { waiters, metrics, lease, detector, transfers: Arc::default() }
    }

    /// Must be called before asking Raft to transfer the leadership.
    pub fn prepare_transfer(&self) -> PendingTransfer {
        self.transfers.prepare()
    }

    /// Returns whether this node held the leader lease of `term` at some moment during this call. The linearizer makes
    /// the same check, but needs a round trip to the Raft task.
    pub fn holds_lease(&self, term: u64) -> bool {
        // Must be checked first: a transfer that begins after this check revokes the lease only later.
        if !self.transfers.is_lease_usable(term) {
            return false;
        }
        let is_valid = {
            let metrics = self.metrics.borrow_watched();
            let is_leader = metrics.state.is_leader() && metrics.current_term == term;
            // The metrics lag behind Raft, which makes this check stricter.
            let acked = metrics.last_quorum_acked.filter(|_| is_leader);
            acked.is_some_and(|acked| acked.into_inner().elapsed() < self.lease * 3 / 4)
        };
        // Must be checked last: a suspension before this point may have stopped the lease's clock.
        is_valid && !self.detector.is_lease_unsafe()
    }

    /// Whether this node is the leader and a quorum has acknowledged it within the lease. Reads must not rely on this.
    pub fn has_quorum(&self) -> bool {
        let metrics = self.metrics.borrow_watched();
        let is_acked = metrics.last_quorum_acked.is_some_and(|acked| acked.into_inner().elapsed() < self.lease);
        metrics.state.is_leader() && (is_acked || metrics.membership_config.voter_ids().eq([metrics.id]))
    }

    /// Waits up to one lease for a quorum to acknowledge this node as leader, because Raft rejects proposals until
    /// then. The wait normally takes milliseconds, which is less than a rejected caller would back off.
    pub async fn wait_for_quorum_ack(&self) {
        let mut metrics = self.metrics.clone();
        let is_unacked = |current: &RaftMetrics<TypeConfig>| {
            let is_sole_voter = || current.membership_config.voter_ids().eq([current.id]);
            current.last_quorum_acked.is_none() && current.state.is_leader() && !is_sole_voter()
        };
        let wait = async { while is_unacked(&metrics.borrow_watched()) && metrics.changed().await.is_ok() {} };
        // After a timeout, Raft rejects the proposal.
        let _ = tokio::time::timeout(self.lease, wait).await;
    }

    /// Confirms that this node was the leader at some moment after this call began.
    pub async fn confirm(&self) -> CheckResult {
        let (sender, receiver) = oneshot::channel();
        match self.waiters.queue.lock().as_mut() {
            Some(queue) => queue.push(sender),
            None => return Err(ReadError::Stopped),
        }
        self.waiters.notify.notify_one();
        receiver.await.unwrap_or(Err(ReadError::Stopped))
    }
}

async fn run<M: Machine>(raft: Raft<M>, lease: Duration, waiters: Arc<Waiters>, detector: Arc<SuspendDetector>) {
    let _guard = CloseOnDrop(waiters.clone());
    loop {
        waiters.notify.notified().await;
        let batch = waiters.queue.lock().as_mut().map(std::mem::take).unwrap_or_default();
        if batch.is_empty() {
            continue;
        }
        let result = confirm(&raft, lease, &detector).await;
        for waiter in batch {
            // Sending fails if the waiter has timed out, which is fine.
            let _ = waiter.send(result.clone());
        }
        if result == Err(ReadError::Stopped) {
            return;
        }
    }
}

async fn confirm<M: Machine>(raft: &Raft<M>, lease: Duration, detector: &SuspendDetector) -> CheckResult {
    let by_quorum = detector.is_lease_unsafe();
    let option = if by_quorum {
        LinearizerOption::from(ReadPolicy::ReadIndex)
    } else {
        LinearizerOption::new(Some(lease * 3 / 4), true)
    };
    let result = match raft.get_read_linearizer(option.with_wait_timeout(lease)).await {
        Ok(linearizer) => {
            let read = linearizer.read_log_id();
            Ok(ReadIndex { term: **read.committed_leader_id(), index: read.index() })
        }
        Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(_))) => Err(ReadError::NotLeader),
        Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => Err(ReadError::NoQuorum),
        Err(RaftError::Fatal(_)) => Err(ReadError::Stopped),
    };
    result.and_then(|read_index| if by_quorum { Ok(read_index) } else { unless_suspended(read_index, detector) })
}

/// Rejects a lease-based result if the machine may have been suspended, which makes the result older than it looks. A
/// quorum-based result does not depend on a clock.
fn unless_suspended(read_index: ReadIndex, detector: &SuspendDetector) -> CheckResult {
    if detector.is_lease_unsafe() { Err(ReadError::NoQuorum) } else { Ok(read_index) }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicI64;

    use super::*;
    use crate::host::clock::ClockOffsets;

    static GAP_NS: AtomicI64 = AtomicI64::new(0);

    fn offsets() -> ClockOffsets {
        [i128::from(GAP_NS.load(Ordering::SeqCst)); 2]
    }

    /// Regression: a transfer whose caller was cancelled stayed pending, which disabled the lease in all later terms.
    #[tokio::test]
    async fn an_abandoned_transfer_revokes_only_the_lease_of_its_own_term() {
        let transfers = Arc::new(TransferTracker::default());
        assert!(transfers.is_lease_usable(1));
        let (tx, rx) = oneshot::channel();
        let transfer = transfers.prepare();
        let mut caller = Box::pin(transfer.begin(async { rx.await.map_err(|_| ()) }));
        assert!(futures::poll!(&mut caller).is_pending());
        drop(caller);
        assert!(!transfers.is_lease_usable(9), "Raft may begin it at any moment");
        tx.send(7_u64).unwrap();
        let begun = async {
            while transfers.pending.load(Ordering::SeqCst) > 0 {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(Duration::from_secs(20), begun).await.unwrap();
        assert!(!transfers.is_lease_usable(7) && transfers.is_lease_usable(8));
    }

    #[test]
    fn a_suspension_that_another_caller_noticed_counts() {
        let detector = SuspendDetector::new(Duration::from_secs(3600), Some(offsets));
        let read_index = ReadIndex { term: 1, index: 7 };
        assert_eq!(unless_suspended(read_index, &detector), Ok(read_index));
        GAP_NS.store(10_000_000_000, Ordering::SeqCst);
        assert!(detector.is_lease_unsafe(), "another caller checks first");
        assert_eq!(unless_suspended(read_index, &detector), Err(ReadError::NoQuorum));
    }
}

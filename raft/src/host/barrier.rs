//! Confirms leadership once for all waiting callers: calls that arrive during a confirmation share the next one.
//!
//! The leader trusts its lease for a read or a timestamp only within 3/4 of the time that followers granted. It never
//! trusts the lease across a suspension of the machine, and then confirms with a quorum. openraft's linearizer also
//! refuses during a leadership transfer. Time since the last acknowledgement does not show a transfer, so
//! [`LeaderChecks::holds_lease`] ignores the lease once one began.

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
pub struct Confirmed {
    pub term: u64,
    /// Everything acknowledged before that moment is at or below this index.
    pub index: u64,
}

type Answer = Result<Confirmed, ReadError>;

type Metrics = WatchReceiverOf<TypeConfig, RaftMetrics<TypeConfig>>;

/// Collects callers and confirms leadership for all of them at once.
pub struct LeaderChecks {
    waiting: Arc<Waiting>,
    metrics: Metrics,
    lease: Duration,
    suspensions: Arc<SuspendDetector>,
    transfers: Arc<Transfers>,
}

#[derive(Default)]
struct Transfers {
    /// Transfers that Raft may not have begun yet.
    beginning: AtomicUsize,
    /// The last term in which this node began a transfer. Its lease is no longer valid.
    last_begun: AtomicU64,
}

impl Transfers {
    fn about_to_begin(self: &Arc<Self>) -> Transfer {
        self.beginning.fetch_add(1, Ordering::SeqCst);
        Transfer(self.clone())
    }

    /// Returns whether the lease of a term may be used.
    fn allow_lease_of(&self, term: u64) -> bool {
        self.beginning.load(Ordering::SeqCst) == 0 && self.last_begun.load(Ordering::SeqCst) < term
    }
}

/// A leadership transfer that is about to begin. Until it has begun, no lease is used.
#[must_use]
pub struct Transfer(Arc<Transfers>);

impl Transfer {
    /// Runs `begin`, which has Raft begin the transfer and returns its term or a later one. `begin` runs to its end
    /// even if the caller stops waiting: a transfer that never counts as begun would disable the lease for good.
    /// Returns `None` if the runtime stops.
    pub async fn begin<E: Send + 'static>(
        self,
        begin: impl Future<Output = Result<u64, E>> + Send + 'static,
    ) -> Option<Result<(), E>> {
        let Transfer(transfers) = self;
        let beginning = tokio::spawn(async move {
            transfers.last_begun.fetch_max(begin.await?, Ordering::SeqCst);
            transfers.beginning.fetch_sub(1, Ordering::SeqCst);
            Ok(())
        });
        beginning.await.ok()
    }
}

struct Waiting {
    /// `None` once the confirming task has ended.
    queue: Mutex<Option<Vec<oneshot::Sender<Answer>>>>,
    arrived: Notify,
}

/// Fails all waiting callers when the confirming task ends, for whatever reason.
struct CloseOnDrop(Arc<Waiting>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        *self.0.queue.lock() = None;
    }
}

impl LeaderChecks {
    /// Starts the confirming task on the current runtime.
    pub fn start<M: Machine>(raft: Raft<M>, lease: Duration, suspensions: SuspendDetector) -> Self {
        let waiting = Arc::new(Waiting { queue: Mutex::new(Some(Vec::new())), arrived: Notify::new() });
        let (metrics, suspensions) = (raft.metrics(), Arc::new(suspensions));
        tokio::spawn(run(raft, lease, waiting.clone(), suspensions.clone()));
        LeaderChecks { waiting, metrics, lease, suspensions, transfers: Arc::default() }
    }

    /// Disables the lease for good: see [`SuspendDetector::distrust`].
    pub fn distrust_clocks(&self) {
        self.suspensions.distrust();
    }

    /// Must be called before Raft is waiting to transfer the leadership.
    pub fn transfer(&self) -> Transfer {
        self.transfers.about_to_begin()
    }

    /// Returns whether a quorum promised this node, as the leader of `term`, not to elect another leader until some
    /// moment during this call. The linearizer checks the same, but needs a round trip to Raft's task.
    pub fn holds_lease(&self, term: u64) -> bool {
        // Must be checked first: a transfer that begins after this check revokes the lease only later.
        if !self.transfers.allow_lease_of(term) {
            return false;
        }
        let promised = {
            let metrics = self.metrics.borrow_watched();
            let leads = metrics.state.is_leader() && metrics.current_term == term;
            // The metrics lag behind Raft, which makes this check stricter.
            let acked = metrics.last_quorum_acked.filter(|_| leads);
            acked.is_some_and(|acked| acked.into_inner().elapsed() < self.lease * 3 / 4)
        };
        // Must be checked last: a suspension before this point may have stopped the lease's clock.
        promised && !self.suspensions.distrusts()
    }

    /// Whether this node leads, and a quorum has answered it within the lease. No read may rely on this.
    pub fn has_quorum(&self) -> bool {
        let metrics = self.metrics.borrow_watched();
        let is_answered = metrics.last_quorum_acked.is_some_and(|acked| acked.into_inner().elapsed() < self.lease);
        metrics.state.is_leader() && (is_answered || metrics.membership_config.voter_ids().eq([metrics.id]))
    }

    /// Waits until a quorum has answered this node as the leader, for one lease at most. Raft rejects proposals before
    /// that. The wait normally takes milliseconds, and rejected callers would come back later.
    pub async fn until_answered(&self) {
        let mut metrics = self.metrics.clone();
        let unanswered = |now: &RaftMetrics<TypeConfig>| {
            let alone = || now.membership_config.voter_ids().eq([now.id]);
            now.last_quorum_acked.is_none() && now.state.is_leader() && !alone()
        };
        let waiting = async { while unanswered(&metrics.borrow_watched()) && metrics.changed().await.is_ok() {} };
        // After a timeout, Raft rejects the proposal.
        let _ = tokio::time::timeout(self.lease, waiting).await;
    }

    /// Confirms that this node was the leader at some moment after this call began.
    pub async fn confirm(&self) -> Answer {
        let (sender, answer) = oneshot::channel();
        match self.waiting.queue.lock().as_mut() {
            Some(queue) => queue.push(sender),
            None => return Err(ReadError::Stopped),
        }
        self.waiting.arrived.notify_one();
        answer.await.unwrap_or(Err(ReadError::Stopped))
    }
}

async fn run<M: Machine>(raft: Raft<M>, lease: Duration, waiting: Arc<Waiting>, suspensions: Arc<SuspendDetector>) {
    let _closing = CloseOnDrop(waiting.clone());
    loop {
        waiting.arrived.notified().await;
        let batch = waiting.queue.lock().as_mut().map(std::mem::take).unwrap_or_default();
        if batch.is_empty() {
            continue;
        }
        let answer = confirm(&raft, lease, &suspensions).await;
        for waiter in batch {
            // A waiter that timed out does not need the answer.
            let _ = waiter.send(answer.clone());
        }
        if answer == Err(ReadError::Stopped) {
            return;
        }
    }
}

async fn confirm<M: Machine>(raft: &Raft<M>, lease: Duration, suspensions: &SuspendDetector) -> Answer {
    let by_quorum = suspensions.distrusts();
    let option = if by_quorum {
        LinearizerOption::from(ReadPolicy::ReadIndex)
    } else {
        LinearizerOption::new(Some(lease * 3 / 4), true)
    };
    let answer = match raft.get_read_linearizer(option.with_wait_timeout(lease)).await {
        Ok(linearizer) => {
            let read = linearizer.read_log_id();
            Ok(Confirmed { term: **read.committed_leader_id(), index: read.index() })
        }
        Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(_))) => Err(ReadError::NotLeader),
        Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => Err(ReadError::NoQuorum),
        Err(RaftError::Fatal(_)) => Err(ReadError::Stopped),
    };
    answer.and_then(|confirmed| if by_quorum { Ok(confirmed) } else { undisturbed(confirmed, suspensions) })
}

/// Fails if a suspension may have interrupted an answer by the lease: the answer is then older than it looks. An answer
/// by a quorum does not depend on a clock.
fn undisturbed(confirmed: Confirmed, suspensions: &SuspendDetector) -> Answer {
    if suspensions.distrusts() { Err(ReadError::NoQuorum) } else { Ok(confirmed) }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicI64;

    use super::*;
    use crate::host::clock::Gaps;

    static GAP_NS: AtomicI64 = AtomicI64::new(0);

    fn gaps() -> Gaps {
        [i128::from(GAP_NS.load(Ordering::SeqCst)); 2]
    }

    /// Regression: an abandoned transfer never counted as begun, which disabled the lease in all later terms.
    #[tokio::test]
    async fn an_abandoned_transfer_revokes_only_the_lease_of_its_own_term() {
        let transfers = Arc::new(Transfers::default());
        assert!(transfers.allow_lease_of(1));
        let (taken, trigger) = oneshot::channel();
        let transfer = transfers.about_to_begin();
        let mut waiting = Box::pin(transfer.begin(async { trigger.await.map_err(|_| ()) }));
        assert!(futures::poll!(&mut waiting).is_pending());
        drop(waiting);
        assert!(!transfers.allow_lease_of(9), "Raft may begin it at any moment");
        taken.send(7_u64).unwrap();
        let begun = async {
            while transfers.beginning.load(Ordering::SeqCst) > 0 {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(Duration::from_secs(20), begun).await.unwrap();
        assert!(!transfers.allow_lease_of(7) && transfers.allow_lease_of(8));
    }

    #[test]
    fn a_suspension_that_another_caller_noticed_counts() {
        let suspensions = SuspendDetector::new(Duration::from_secs(3600), Some(gaps));
        let confirmed = Confirmed { term: 1, index: 7 };
        assert_eq!(undisturbed(confirmed, &suspensions), Ok(confirmed));
        GAP_NS.store(10_000_000_000, Ordering::SeqCst);
        assert!(suspensions.distrusts(), "another caller checks first");
        assert_eq!(undisturbed(confirmed, &suspensions), Err(ReadError::NoQuorum));
    }
}

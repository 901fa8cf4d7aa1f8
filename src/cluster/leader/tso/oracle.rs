//! Allocates timestamps from the window, the range that this leader has committed through Raft for its term.

use std::sync::Arc;
use std::time::Instant;

use parking_lot::RwLock;
use roost_platform::trace::{self, CallPhase};
use roost_raft::injected_bug;
use roost_state_machine::limits;
use tokio::sync::{Notify, watch};

use super::window::{TsoWindow, WindowExhausted};
use super::{compose, physical_ms};
use crate::leader::clock::GuardedClock;
use crate::raft_node::RaftNode;

/// Longest single sleep while waiting for a point in time. The clock is read again after each sleep.
const MAX_SLEEP_MS: u64 = 1000;

/// A failed timestamp allocation. A range that was reserved but not returned is never reused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TsoError {
    #[error("cannot allocate 0 timestamps")]
    ZeroCount,
    #[error("cannot allocate {0} timestamps at once, the maximum is {max}", max = limits::TIMESTAMPS_PER_REQUEST_MAX)]
    CountTooLarge(u32),
    /// The caller must retry on the leader.
    #[error("this node does not hold the timestamp oracle")]
    NotLeader,
    #[error("the timestamp window was not extended in time")]
    Stalled,
}

/// This node's timestamp oracle, which serves only while the node is the leader.
pub struct TsoAllocator {
    window: RwLock<Option<Arc<TsoWindow>>>,
    /// Incremented whenever a window opens, grows or closes.
    changed: watch::Sender<u64>,
    /// Notified when a window is running out.
    pub(super) window_low: Notify,
    pub(super) clock: Arc<GuardedClock>,
    raft: Arc<dyn RaftNode>,
    pub(super) window_ms: u64,
}

impl TsoAllocator {
    pub fn new(raft: Arc<dyn RaftNode>, clock: Arc<GuardedClock>, window_ms: u64) -> Arc<Self> {
        let window = RwLock::new(None);
        let changed = watch::Sender::new(0);
        Arc::new(TsoAllocator { window, changed, window_low: Notify::new(), clock, raft, window_ms })
    }

    /// Allocates `count` consecutive timestamps and returns the first.
    pub async fn allocate(&self, count: u32, deadline: Instant) -> Result<u64, TsoError> {
        let _phase = trace::enter(CallPhase::Timestamp);
        let (first, term) = self.reserve(count, deadline).await?;
        self.confirm_leader(term).await?;
        Ok(first)
    }

    /// Reserves a range, and returns its first timestamp and its Raft term. [`Self::confirm_leader`] must succeed for
    /// that term before the range is handed out.
    pub(super) async fn reserve(&self, count: u32, deadline: Instant) -> Result<(u64, u64), TsoError> {
        match count {
            0 => return Err(TsoError::ZeroCount),
            count if count > limits::TIMESTAMPS_PER_REQUEST_MAX => return Err(TsoError::CountTooLarge(count)),
            _ => {}
        }
        let mut changed = None;
        loop {
            let Some(window) = self.window() else {
                self.wait_for_window(&mut changed, deadline).await?;
                continue;
            };
            let now_ms = self.clock.now_ms();
            let reserved = window.reserve(now_ms, count);
            if reserved.is_err() || window.is_half_used(now_ms, self.window_ms) {
                self.window_low.notify_one();
            }
            match reserved {
                Ok(first) => return Ok((first, window.term())),
                Err(WindowExhausted) => self.wait_for_change(&mut changed, deadline).await?,
            }
        }
    }

    /// Subscribes on the first call and waits on later ones, so that no change between two checks is missed.
    async fn wait_for_change(&self, rx: &mut Option<watch::Receiver<u64>>, deadline: Instant) -> Result<(), TsoError> {
        let Some(changes) = rx else {
            *rx = Some(self.changed.subscribe());
            return Ok(());
        };
        match tokio::time::timeout_at(deadline.into(), changes.changed()).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_)) | Err(_) => Err(TsoError::Stalled),
        }
    }

    /// Waits until this node, as a new leader, has opened its window. Fails if it is not the leader.
    async fn wait_for_window(&self, rx: &mut Option<watch::Receiver<u64>>, deadline: Instant) -> Result<(), TsoError> {
        let mut leadership = self.raft.leadership();
        if !leadership.borrow_and_update().is_self {
            return Err(TsoError::NotLeader);
        }
        tokio::select! {
            opened = self.wait_for_change(rx, deadline) => opened,
            _ = leadership.changed() => Ok(()),
        }
    }

    /// Confirms that this node still leads `term`, so that ranges reserved before this call may be handed out. The Raft
    /// node serves all concurrent callers with one check.
    pub(super) async fn confirm_leader(&self, term: u64) -> Result<(), TsoError> {
        if injected_bug::is_active("tso-without-lease-check") {
            return Ok(());
        }
        self.raft.confirm_leader(term).await.map_err(|_| TsoError::NotLeader)
    }

    /// Serves no more timestamps before this millisecond. The replicated bound must have reached it.
    pub async fn skip_to(&self, physical_ms: u64, deadline: Instant) -> Result<(), TsoError> {
        // A window that is being opened may start at an earlier bound, so wait for it.
        self.reserve(1, deadline).await?;
        self.window().ok_or(TsoError::NotLeader)?.skip_to(physical_ms, self.clock.now_ms());
        self.window_low.notify_one();
        Ok(())
    }

    /// Waits until all new timestamps are above `timestamp`.
    pub async fn wait_past(&self, timestamp: u64, deadline: Instant) -> Result<(), TsoError> {
        let _phase = trace::enter(CallPhase::Timestamp);
        loop {
            let next = self.peek_next().ok_or(TsoError::NotLeader)?;
            if next > timestamp {
                return Ok(());
            }
            let behind_ms = physical_ms(timestamp).saturating_sub(physical_ms(next)) + 1;
            let wake_at = tokio::time::Instant::now() + std::time::Duration::from_millis(behind_ms.min(MAX_SLEEP_MS));
            if wake_at > deadline.into() {
                return Err(TsoError::Stalled);
            }
            tokio::time::sleep_until(wake_at).await;
        }
    }

    fn peek_next(&self) -> Option<u64> {
        Some(self.window()?.peek_next(self.clock.now_ms()))
    }

    /// Returns a lower bound of all timestamps served from now on, by this leader or a later one. Returns `None` while
    /// this node does not serve.
    pub fn lower_bound(&self) -> Option<u64> {
        let window = self.window()?;
        Some(window.peek_next(self.clock.now_ms()).min(compose(window.bound_ms())))
    }

    /// Returns the window's upper bound, or `None` while this node does not serve.
    pub fn bound_ms(&self) -> Option<u64> {
        Some(self.window()?.bound_ms())
    }

    pub(super) fn window(&self) -> Option<Arc<TsoWindow>> {
        self.window.read().clone()
    }

    pub(super) fn open(&self, window: Arc<TsoWindow>) {
        *self.window.write() = Some(window);
        self.notify_changed();
    }

    /// Closes the window of `term`, unless a later one is already open.
    pub(super) fn close(&self, term: u64) {
        let mut window = self.window.write();
        if window.as_ref().is_some_and(|open| open.term() == term) {
            *window = None;
        }
        drop(window);
        self.notify_changed();
    }

    pub(super) fn notify_changed(&self) {
        self.changed.send_modify(|version| *version += 1);
    }
}

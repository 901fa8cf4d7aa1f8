//! The bounded queue between the hub and one stream. On overflow it drops changes and records the first dropped
//! revision, from which the stream must read history instead.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::change::WatchChange;
use super::hub::WatchLimits;

/// Maximum number of bytes dequeued at once, which bounds the encoded data buffered for a stalled client.
const WATCH_BATCH_BYTES: usize = 256 << 10;

/// The changes of one revision for one interest (a watched key or range).
pub struct WatchItem {
    pub change: Arc<WatchChange>,
    pub interest: u64,
    pub hits: EventMatches,
}

/// The events of a change that match the interest.
#[derive(Clone)]
pub enum EventMatches {
    All,
    Some(Arc<[usize]>),
}

/// The result of [`WatchQueue::take`].
pub enum Dequeued {
    /// Changes in the order of their revisions.
    Items(Vec<WatchItem>),
    /// The queue is drained, and later changes were dropped.
    Lost(WatchGap),
    Empty,
    /// The node is shutting down.
    Closed,
}

/// The changes that were dropped.
#[derive(Default)]
pub struct WatchGap {
    /// The first lost revision of each interest.
    pub interests: HashMap<u64, i64>,
    /// If set, every interest may have lost changes starting at this revision.
    pub all: Option<i64>,
}

/// The queue that the hub and one stream share.
pub struct WatchQueue {
    state: Mutex<QueueState>,
    changed: Notify,
    limits: WatchLimits,
    /// The number of bytes in all queues of the node.
    total_bytes: Arc<AtomicUsize>,
}

#[derive(Default)]
struct QueueState {
    items: VecDeque<WatchItem>,
    bytes: usize,
    lost: Option<WatchGap>,
    closed: bool,
}

impl WatchQueue {
    pub(super) fn new(limits: WatchLimits, total_bytes: Arc<AtomicUsize>) -> Self {
        WatchQueue { state: Mutex::default(), changed: Notify::new(), limits, total_bytes }
    }

    /// Queues a change, or records that it was dropped. Returns whether the stream must be woken.
    pub fn push(&self, item: WatchItem) -> bool {
        let mut state = self.state.lock();
        if state.closed {
            return false;
        }
        let bytes = item.change.bytes();
        let fits = state.lost.is_none()
            && state.items.len() < self.limits.queue_changes
            && state.bytes + bytes <= self.limits.queue_bytes
            && self.total_bytes.load(Ordering::Relaxed) + bytes <= self.limits.all_queues_bytes;
        let was_idle = state.items.is_empty() && state.lost.is_none();
        if fits {
            state.bytes += bytes;
            self.total_bytes.fetch_add(bytes, Ordering::Relaxed);
            state.items.push_back(item);
        } else {
            let revision = item.change.revision();
            state.lost.get_or_insert_default().interests.entry(item.interest).or_insert(revision);
        }
        was_idle
    }

    /// Records that every interest may have lost changes from `revision` on.
    pub fn mark_all_lost(&self, revision: i64) {
        self.state.lock().lost.get_or_insert_default().all.get_or_insert(revision);
        self.wake();
    }

    pub fn close(&self) {
        self.state.lock().closed = true;
        self.wake();
    }

    /// Wakes the task that waits in [`WatchQueue::changed`], or lets its next wait return at once.
    pub fn wake(&self) {
        self.changed.notify_one();
    }

    pub async fn changed(&self) {
        self.changed.notified().await;
    }

    /// Takes the next items, a limited amount at a time.
    pub fn take(&self) -> Dequeued {
        let mut state = self.state.lock();
        if state.closed {
            return Dequeued::Closed;
        }
        let mut items = Vec::new();
        let mut bytes = 0;
        while bytes < WATCH_BATCH_BYTES
            && let Some(item) = state.items.pop_front()
        {
            bytes += item.change.bytes();
            items.push(item);
        }
        state.bytes -= bytes;
        self.total_bytes.fetch_sub(bytes, Ordering::Relaxed);
        if !items.is_empty() {
            return Dequeued::Items(items);
        }
        state.lost.take().map_or(Dequeued::Empty, Dequeued::Lost)
    }

    /// Returns whether there is nothing to take.
    pub fn is_idle(&self) -> bool {
        let state = self.state.lock();
        state.items.is_empty() && state.lost.is_none() && !state.closed
    }
}

impl Drop for WatchQueue {
    fn drop(&mut self) {
        self.total_bytes.fetch_sub(self.state.get_mut().bytes, Ordering::Relaxed);
    }
}

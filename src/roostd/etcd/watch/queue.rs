//! The bounded queue between the hub and one stream. Changes that do not fit are dropped. The queue records from which
//! revision on the stream must read history instead.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::change::Change;
use super::hub::Bounds;

/// Queued bytes that a stream takes at once. This limits the encoded data held for a client that does not read.
const WATCH_TURN_BYTES: usize = 256 << 10;

/// Changes of one revision for one interest.
pub struct Item {
    pub change: Arc<Change>,
    pub interest: u64,
    pub hits: Matches,
}

/// The events of a change that match the interest.
#[derive(Clone)]
pub enum Matches {
    All,
    Some(Arc<[usize]>),
}

/// The result of [`WatchQueue::take`].
pub enum Taken {
    /// Changes in the order of their revisions.
    Items(Vec<Item>),
    /// The queue is empty, and these interests lost all changes from these revisions on.
    Lost(Gap),
    Nothing,
    /// The node is shutting down.
    Closed,
}

/// The changes that were dropped.
#[derive(Default)]
pub struct Gap {
    /// The first lost revision of each interest.
    pub interests: HashMap<u64, i64>,
    /// The first revision from which on every interest may have lost changes.
    pub all: Option<i64>,
}

/// The queue that the hub and one stream share.
pub struct WatchQueue {
    queue: Mutex<Queue>,
    changed: Notify,
    bounds: Bounds,
    /// The number of bytes in all queues of the node.
    queued: Arc<AtomicUsize>,
}

#[derive(Default)]
struct Queue {
    items: VecDeque<Item>,
    bytes: usize,
    lost: Option<Gap>,
    closed: bool,
}

impl WatchQueue {
    pub(super) fn new(bounds: Bounds, queued: Arc<AtomicUsize>) -> Self {
        WatchQueue { queue: Mutex::default(), changed: Notify::new(), bounds, queued }
    }

    /// Queues a change, or records that it was dropped. Returns whether the stream must be woken.
    pub fn push(&self, item: Item) -> bool {
        let mut queue = self.queue.lock();
        if queue.closed {
            return false;
        }
        let bytes = item.change.bytes();
        let fits = queue.lost.is_none()
            && queue.items.len() < self.bounds.queue_changes
            && queue.bytes + bytes <= self.bounds.queue_bytes
            && self.queued.load(Ordering::Relaxed) + bytes <= self.bounds.all_queues_bytes;
        let idle = queue.items.is_empty() && queue.lost.is_none();
        if fits {
            queue.bytes += bytes;
            self.queued.fetch_add(bytes, Ordering::Relaxed);
            queue.items.push_back(item);
        } else {
            let revision = item.change.revision();
            queue.lost.get_or_insert_default().interests.entry(item.interest).or_insert(revision);
        }
        idle
    }

    /// Records that every interest may have lost changes from `revision` on.
    pub fn lose_all(&self, revision: i64) {
        self.queue.lock().lost.get_or_insert_default().all.get_or_insert(revision);
        self.wake();
    }

    pub fn close(&self) {
        self.queue.lock().closed = true;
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
    pub fn take(&self) -> Taken {
        let mut queue = self.queue.lock();
        if queue.closed {
            return Taken::Closed;
        }
        let mut items = Vec::new();
        let mut bytes = 0;
        while bytes < WATCH_TURN_BYTES
            && let Some(item) = queue.items.pop_front()
        {
            bytes += item.change.bytes();
            items.push(item);
        }
        queue.bytes -= bytes;
        self.queued.fetch_sub(bytes, Ordering::Relaxed);
        if !items.is_empty() {
            return Taken::Items(items);
        }
        queue.lost.take().map_or(Taken::Nothing, Taken::Lost)
    }

    /// Returns whether there is nothing to take.
    pub fn is_idle(&self) -> bool {
        let queue = self.queue.lock();
        queue.items.is_empty() && queue.lost.is_none() && !queue.closed
    }
}

impl Drop for WatchQueue {
    fn drop(&mut self) {
        self.queued.fetch_sub(self.queue.get_mut().bytes, Ordering::Relaxed);
    }
}

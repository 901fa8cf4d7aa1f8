//! The watch hub of a node. It follows applied changes and passes each change to the streams that watch its keys.
//!
//! The hub's position is the revision up to which every change was passed on. Revisions of the key space have no gaps.
//! So missing events (after a lag, an installed snapshot, or changes too large to be kept) show as a gap, and are read
//! from history.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use roost_core::cluster::replica::{self, Replica};
use roost_core::pb::etcd::kv;
use roost_core::process::shutdown::Shutdown;
use roost_core::state::Event;
use roost_core::state::keyspace::{self, KeysChanged, Revisions};
use tokio::sync::{Notify, Semaphore, watch};

use super::change::Change;
use super::counts::Counts;
use super::history::{self, Chunk, HistoryError, HistoryRange};
use super::index::{Index, Target};
use super::queue::{Item, Matches, WatchQueue};
use super::selector::Selector;
use super::subscription::{Lost, Subscription};
use crate::limits;

/// Maximum number of changes queued for one stream. Beyond it, or beyond the bytes below, the stream reads history
/// instead. A client that reads a thousand changes at a time still gets them from memory.
const WATCH_QUEUE_CHANGES_MAX: usize = 4096;
/// Maximum number of bytes queued for one stream. It exceeds the largest request, so a single change always fits.
const WATCH_QUEUE_BYTES_MAX: usize = 4 << 20;
/// Maximum number of bytes queued for all streams of a node. A shared change counts once for each stream.
const WATCH_QUEUES_BYTES_MAX: usize = 256 << 20;
/// Bytes of history read at once for watchers that catch up. A revision is never split, so a piece may be larger.
const WATCH_HISTORY_BYTES: usize = 512 << 10;
/// Maximum number of concurrent reads of history on one node. Further reads wait.
const WATCH_HISTORY_READS_MAX: usize = 4;
/// Maximum number of queues on one node: one for each watch stream, and two for each waiting call of Lock and Election.
const WATCH_QUEUES_MAX: usize = limits::ETCD_STREAMS_MAX + 2 * limits::ETCD_CALLS_MAX;
/// Maximum number of applied batches that the hub processes before it wakes the streams.
const WATCH_BATCHES_PER_TURN: usize = 256;
/// How long changes may wait for the hub while there are no watchers.
const WATCH_UNUSED_PAUSE: Duration = Duration::from_millis(20);
/// Interval at which an idle watcher that requested it receives the current revision (etcd's default).
const WATCH_PROGRESS_INTERVAL: Duration = Duration::from_secs(600);

/// The watchers of one node.
pub struct Hub {
    replica: Arc<dyn Replica>,
    index: Mutex<Index>,
    queues: Mutex<Queues>,
    /// Notified when a queue is added.
    used: Notify,
    /// Every change up to this revision was passed on.
    position: watch::Sender<i64>,
    reads: Arc<Semaphore>,
    queued: Arc<AtomicUsize>,
    next_queue: AtomicU64,
    bounds: Bounds,
    counts: Counts,
}

/// The limits of a hub. Tests use lower ones.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bounds {
    pub queue_changes: usize,
    pub queue_bytes: usize,
    pub all_queues_bytes: usize,
    pub history_bytes: usize,
    pub progress_interval: Duration,
}

impl Default for Bounds {
    fn default() -> Self {
        Bounds {
            queue_changes: WATCH_QUEUE_CHANGES_MAX,
            queue_bytes: WATCH_QUEUE_BYTES_MAX,
            all_queues_bytes: WATCH_QUEUES_BYTES_MAX,
            history_bytes: WATCH_HISTORY_BYTES,
            progress_interval: WATCH_PROGRESS_INTERVAL,
        }
    }
}

#[derive(Default)]
struct Queues {
    open: HashMap<u64, Arc<WatchQueue>>,
    closed: bool,
}

/// A queue and its interests, which end when this value is dropped.
pub struct Registration {
    hub: Arc<Hub>,
    number: u64,
    pub queue: Arc<WatchQueue>,
    interests: HashMap<u64, Selector>,
    next_interest: u64,
}

impl Hub {
    /// Creates a hub, which passes nothing on before [`Hub::run`]. Its queues are sized by the [budget](crate::budget).
    pub fn new(replica: Arc<dyn Replica>, budget_bytes: usize) -> Arc<Self> {
        let all_queues_bytes = WATCH_QUEUES_BYTES_MAX.min(budget_bytes / 8);
        Self::bounded(replica, Bounds { all_queues_bytes, ..Bounds::default() })
    }

    pub(super) fn bounded(replica: Arc<dyn Replica>, bounds: Bounds) -> Arc<Self> {
        Arc::new(Hub {
            replica,
            index: Mutex::default(),
            queues: Mutex::default(),
            used: Notify::new(),
            position: watch::Sender::new(0),
            reads: Arc::new(Semaphore::new(WATCH_HISTORY_READS_MAX)),
            queued: Arc::default(),
            next_queue: AtomicU64::new(0),
            bounds,
            counts: Counts::default(),
        })
    }

    /// Returns the metrics of this node's streams.
    pub fn counts(&self) -> &Counts {
        &self.counts
    }

    /// Returns the revision up to which every change was passed on.
    pub fn handed_over(&self) -> i64 {
        *self.position.borrow()
    }

    /// Returns the number of bytes in all queues.
    pub fn queued_bytes(&self) -> usize {
        self.queued.load(Ordering::Relaxed)
    }

    /// Follows the replica until `shutdown` is requested. Every stream ends then.
    pub async fn run(self: Arc<Self>, shutdown: Shutdown) {
        tokio::select! {
            _ = shutdown.requested() => {}
            outcome = self.follow() => {
                if let Err(error) = outcome {
                    tracing::error!(%error, "cannot read the tables; ending all watches");
                }
            }
        }
        let mut queues = self.queues.lock();
        queues.closed = true;
        queues.open.drain().for_each(|(_, queue)| queue.close());
    }

    async fn follow(&self) -> io::Result<()> {
        let mut feed = self.replica.all_changes();
        let mut position = self.revisions()?.current;
        self.position.send_replace(position);
        // Watchers that were added before the events were followed have missed some.
        self.lose_all(0);
        loop {
            if feed.backlog() == 0 {
                self.pause().await;
            }
            let first = feed.next().await;
            let mut changed = Vec::new();
            let mut whole = gather(first, &mut changed);
            for _ in 0..WATCH_BATCHES_PER_TURN {
                let Some(next) = feed.try_next() else { break };
                whole &= gather(next, &mut changed);
            }
            changed.retain(|changes: &Arc<KeysChanged>| changes.revision > position);
            let follows = |(place, changes): (usize, &Arc<KeysChanged>)| {
                changes.events.is_some() && changes.revision == position + 1 + place as i64
            };
            let known = changed.iter().enumerate().take_while(|entry| follows(*entry)).count();
            whole &= known == changed.len();
            position += self.hand_over(changed.into_iter().take(known), true);
            if !whole {
                position = self.resync(position).await?;
            }
        }
    }

    /// Waits while there are no watchers, because waking for each change would cost as much as half a put. The first
    /// queue ends the wait.
    async fn pause(&self) {
        if self.queues.lock().open.is_empty() {
            let _ = tokio::time::timeout(WATCH_UNUSED_PAUSE, self.used.notified()).await;
        }
    }

    /// Passes on the changes after `position` from history, and returns the new position.
    async fn resync(&self, mut position: i64) -> io::Result<i64> {
        loop {
            match self.read(&Selector::everything(), position + 1, false).await {
                Ok(Chunk { changes, next, current }) => {
                    self.hand_over(changes.into_iter(), false);
                    position = position.max(next - 1);
                    self.position.send_replace(position);
                    if next > current {
                        return Ok(position);
                    }
                }
                Err(HistoryError::Compacted(_)) => {
                    let lost = position + 1;
                    position = self.revisions()?.current;
                    self.position.send_replace(position);
                    // Each stream checks for itself whether it lost any change.
                    self.lose_all(lost);
                }
                Err(HistoryError::Failed(error)) => return Err(error),
            }
        }
    }

    /// Passes changes to the streams that watch their keys, and returns the number of changes. If the changes are
    /// `consecutive`, the position moves by that number.
    fn hand_over(&self, changes: impl Iterator<Item = Arc<KeysChanged>>, consecutive: bool) -> i64 {
        let (mut count, mut wake) = (0, Vec::new());
        {
            let index = self.index.lock();
            for change in changes {
                count += 1;
                if !index.is_empty() {
                    route(&index, &change, consecutive, &mut wake);
                }
            }
        }
        if consecutive && count > 0 {
            self.position.send_modify(|position| *position += count);
        }
        wake.into_iter().for_each(|queue| queue.wake());
        count
    }

    fn lose_all(&self, revision: i64) {
        self.queues.lock().open.values().for_each(|queue| queue.lose_all(revision));
    }

    /// Returns whether there are no watchers.
    #[cfg(test)]
    pub(super) fn is_unused(&self) -> bool {
        self.index.lock().is_empty() && self.queues.lock().open.is_empty()
    }

    /// Returns the revisions of the key space on this node.
    pub fn revisions(&self) -> io::Result<Revisions> {
        keyspace::revisions(self.replica.view()?.as_ref())
    }

    pub(super) fn progress_interval(&self) -> Duration {
        self.bounds.progress_interval
    }

    /// Subscribes to the revision up to which every change was passed on.
    pub fn position(&self) -> watch::Receiver<i64> {
        self.position.subscribe()
    }

    /// Reads a bounded piece of a selector's history, starting at a revision.
    pub async fn read(&self, selector: &Selector, from: i64, with_prev: bool) -> Result<Chunk, HistoryError> {
        let wanted = HistoryRange { selector: selector.clone(), from, with_prev, max_bytes: self.bounds.history_bytes };
        history::read(&self.replica, &self.reads, wanted).await
    }

    /// Adds a queue without interests. Returns `None` if the node is shutting down or has the maximum number of queues.
    pub fn register(self: &Arc<Self>) -> Option<Registration> {
        let number = self.next_queue.fetch_add(1, Ordering::Relaxed);
        let queue = Arc::new(WatchQueue::new(self.bounds, self.queued.clone()));
        let mut queues = self.queues.lock();
        if queues.closed || queues.open.len() >= WATCH_QUEUES_MAX {
            return None;
        }
        queues.open.insert(number, queue.clone());
        self.used.notify_one();
        Some(Registration { hub: self.clone(), number, queue, interests: HashMap::new(), next_interest: 0 })
    }

    /// Subscribes to the changes of a key or range (in etcd's form), for use within this process. If `start_revision`
    /// is 0, the subscription starts now.
    pub fn subscribe(
        self: &Arc<Self>,
        key: &[u8],
        range_end: &[u8],
        start_revision: i64,
    ) -> Result<Subscription, Lost> {
        let selector = Selector::new(key.to_vec(), range_end.to_vec()).ok_or(Lost::EmptyRange)?;
        Subscription::new(self, selector, start_revision)
    }
}

impl Registration {
    pub fn hub(&self) -> &Arc<Hub> {
        &self.hub
    }

    /// Queues the changes of `selector` from now on, and returns the number of this interest.
    pub fn add(&mut self, selector: Selector) -> u64 {
        let interest = self.next_interest;
        self.next_interest += 1;
        self.hub.index.lock().add(&selector, Target { queue: self.queue.clone(), interest });
        self.interests.insert(interest, selector);
        interest
    }

    pub fn remove(&mut self, interest: u64) {
        if let Some(selector) = self.interests.remove(&interest) {
            self.hub.index.lock().remove(&selector, &self.queue, interest);
        }
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.hub.queues.lock().open.remove(&self.number);
        let mut index = self.hub.index.lock();
        self.interests.iter().for_each(|(interest, selector)| index.remove(selector, &self.queue, *interest));
    }
}

/// Collects the changes of keys. Returns false if some may be missing.
fn gather(change: replica::Change, changed: &mut Vec<Arc<KeysChanged>>) -> bool {
    let replica::Change::Events(events) = change else { return false };
    let keys = |event: &Event| match event {
        Event::KeysChanged(keys) => Some(keys.clone()),
        _ => None,
    };
    changed.extend(events.iter().filter_map(keys));
    true
}

fn key_of(event: &kv::Event) -> &[u8] {
    event.kv.as_ref().map(|row| row.key.as_slice()).unwrap_or_default()
}

/// Queues the changes of one revision for the interests that match them.
fn route(index: &Index, keys: &Arc<KeysChanged>, has_prev: bool, wake: &mut Vec<Arc<WatchQueue>>) {
    let events = keys.events.as_deref().unwrap_or_default();
    let mut change: Option<Arc<Change>> = None;
    let mut push = |target: &Target, hits: Matches| {
        let change = change.get_or_insert_with(|| Arc::new(Change::new(keys.clone(), has_prev))).clone();
        if target.queue.push(Item { change, interest: target.interest, hits }) {
            wake.push(target.queue.clone());
        }
    };
    if let [event] = events {
        index.visit(key_of(event), |target| push(target, Matches::All));
        return;
    }
    let mut hits: HashMap<(*const WatchQueue, u64), (Target, Vec<usize>)> = HashMap::new();
    for (place, event) in events.iter().enumerate() {
        index.visit(key_of(event), |target| {
            let of = (Arc::as_ptr(&target.queue), target.interest);
            hits.entry(of).or_insert_with(|| (target.clone(), Vec::new())).1.push(place);
        });
    }
    for (target, places) in hits.into_values() {
        let all = places.len() == events.len();
        push(&target, if all { Matches::All } else { Matches::Some(places.into()) });
    }
}

//! A node's watch hub, which dispatches each applied change to the streams that watch its keys. A stream registers one
//! "interest" for each distinct key or range that it watches.
//!
//! The hub's position is the revision up to which all changes were dispatched. Revisions are consecutive, so missed
//! events (after lag, a snapshot install or an oversized change) show up as a gap and are read from history.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use roost_cluster::raft_node::{self, RaftNode};
use roost_platform::process::shutdown::Shutdown;
use roost_state_machine::pb::etcd::kv;
use roost_state_machine::state::Event;
use roost_state_machine::state::keyspace::{self, KeysChanged, Revisions};
use tokio::sync::{Notify, Semaphore, watch};

use super::change::WatchChange;
use super::history::{self, HistoryChunk, HistoryError, HistoryRange};
use super::index::{WatchIndex, WatchTarget};
use super::metrics::WatchMetrics;
use super::queue::{EventMatches, WatchItem, WatchQueue};
use super::selector::KeySelector;
use super::subscription::{KeySubscription, SubscriptionError};
use crate::limits;

/// Maximum number of changes queued for one stream. Beyond this or the byte limits below, the stream catches up from
/// history instead. A client that reads a thousand changes at a time still gets them from memory.
const WATCH_QUEUE_CHANGES_MAX: usize = 4096;
/// Maximum number of bytes queued for one stream. It exceeds the largest request, so a single change always fits.
const WATCH_QUEUE_BYTES_MAX: usize = 4 << 20;
/// Maximum number of bytes queued for all streams of a node. A shared change counts once for each stream.
const WATCH_QUEUES_BYTES_MAX: usize = 256 << 20;
/// Chunk size for watchers that catch up from history. A revision is never split, so a chunk may be larger.
const WATCH_HISTORY_BYTES: usize = 512 << 10;
/// Maximum number of concurrent reads of history on one node. Further reads wait.
const WATCH_HISTORY_READS_MAX: usize = 4;
/// Maximum number of queues on one node: one for each watch stream, and two for each waiting call of Lock and Election.
const WATCH_QUEUES_MAX: usize = limits::ETCD_STREAMS_MAX + 2 * limits::ETCD_CALLS_MAX;
/// Maximum number of applied batches that the hub processes before it wakes the streams.
const WATCH_BATCHES_PER_ROUND: usize = 256;
/// How long changes may wait for the hub while there are no watchers.
const WATCH_IDLE_DELAY: Duration = Duration::from_millis(20);
/// The interval between progress notifications to an idle watcher (etcd's default).
const WATCH_PROGRESS_INTERVAL: Duration = Duration::from_secs(600);

/// The watchers of one node.
pub struct WatchHub {
    raft: Arc<dyn RaftNode>,
    index: Mutex<WatchIndex>,
    queues: Mutex<Queues>,
    queue_added: Notify,
    /// Every change up to this revision was dispatched.
    position: watch::Sender<i64>,
    read_permits: Arc<Semaphore>,
    queued_bytes: Arc<AtomicUsize>,
    next_queue_id: AtomicU64,
    limits: WatchLimits,
    metrics: WatchMetrics,
}

/// The limits of a hub. Tests use lower ones.
#[derive(Clone, Copy, Debug)]
pub(super) struct WatchLimits {
    pub queue_changes: usize,
    pub queue_bytes: usize,
    pub all_queues_bytes: usize,
    pub history_bytes: usize,
    pub progress_interval: Duration,
}

impl Default for WatchLimits {
    fn default() -> Self {
        WatchLimits {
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

/// A queue and its interests, which are unregistered on drop.
pub struct WatchRegistration {
    hub: Arc<WatchHub>,
    queue_id: u64,
    pub queue: Arc<WatchQueue>,
    interests: HashMap<u64, KeySelector>,
    next_interest: u64,
}

impl WatchHub {
    /// Creates a hub, which is idle until [`WatchHub::run`]. The [budget](roost_cluster::budget) sizes its queues.
    pub fn new(raft: Arc<dyn RaftNode>, budget_bytes: usize) -> Arc<Self> {
        let all_queues_bytes = WATCH_QUEUES_BYTES_MAX.min(budget_bytes / 8);
        Self::with_limits(raft, WatchLimits { all_queues_bytes, ..WatchLimits::default() })
    }

    pub(super) fn with_limits(raft: Arc<dyn RaftNode>, limits: WatchLimits) -> Arc<Self> {
        Arc::new(WatchHub {
            raft,
            index: Mutex::default(),
            queues: Mutex::default(),
            queue_added: Notify::new(),
            position: watch::Sender::new(0),
            read_permits: Arc::new(Semaphore::new(WATCH_HISTORY_READS_MAX)),
            queued_bytes: Arc::default(),
            next_queue_id: AtomicU64::new(0),
            limits,
            metrics: WatchMetrics::default(),
        })
    }

    pub fn metrics(&self) -> &WatchMetrics {
        &self.metrics
    }

    /// Returns the revision up to which every change was dispatched.
    pub fn dispatched_revision(&self) -> i64 {
        *self.position.borrow()
    }

    pub fn queued_bytes(&self) -> usize {
        self.queued_bytes.load(Ordering::Relaxed)
    }

    /// Dispatches applied changes until `shutdown` is requested, then ends every stream.
    pub async fn run(self: Arc<Self>, shutdown: Shutdown) {
        tokio::select! {
            _ = shutdown.requested() => {}
            outcome = self.dispatch_loop() => {
                if let Err(error) = outcome {
                    tracing::error!(%error, "cannot read the tables; ending all watches");
                }
            }
        }
        let mut queues = self.queues.lock();
        queues.closed = true;
        for (_, queue) in queues.open.drain() {
            queue.close();
        }
    }

    async fn dispatch_loop(&self) -> io::Result<()> {
        let mut feed = self.raft.all_changes();
        let mut position = self.revisions()?.current;
        self.position.send_replace(position);
        // Watchers that registered before this loop started may have missed events.
        self.mark_all_lost(0);
        loop {
            if feed.backlog() == 0 {
                self.sleep_if_idle().await;
            }
            let first = feed.next().await;
            let mut changed = Vec::new();
            let mut is_complete = collect_changes(first, &mut changed);
            for _ in 0..WATCH_BATCHES_PER_ROUND {
                let Some(next) = feed.try_next() else { break };
                is_complete &= collect_changes(next, &mut changed);
            }
            changed.retain(|changes: &Arc<KeysChanged>| changes.revision > position);
            let is_next = |(i, changes): (usize, &Arc<KeysChanged>)| {
                changes.events.is_some() && changes.revision == position + 1 + i as i64
            };
            let contiguous = changed.iter().enumerate().take_while(|entry| is_next(*entry)).count();
            is_complete &= contiguous == changed.len();
            position += self.dispatch(changed.into_iter().take(contiguous), true);
            if !is_complete {
                position = self.resync(position).await?;
            }
        }
    }

    /// Sleeps briefly if there are no watchers, because waking for each change would cost half as much as a put.
    /// Registering a queue ends the sleep.
    async fn sleep_if_idle(&self) {
        if self.queues.lock().open.is_empty() {
            let _ = tokio::time::timeout(WATCH_IDLE_DELAY, self.queue_added.notified()).await;
        }
    }

    /// Dispatches the changes after `position` from history, and returns the new position.
    async fn resync(&self, mut position: i64) -> io::Result<i64> {
        loop {
            match self.read(&KeySelector::all(), position + 1, false).await {
                Ok(HistoryChunk { changes, next, current }) => {
                    self.dispatch(changes.into_iter(), false);
                    position = position.max(next - 1);
                    self.position.send_replace(position);
                    if next > current {
                        return Ok(position);
                    }
                }
                Err(HistoryError::Compacted(_)) => {
                    let first_lost = position + 1;
                    position = self.revisions()?.current;
                    self.position.send_replace(position);
                    // Each stream checks for itself whether it lost any change.
                    self.mark_all_lost(first_lost);
                }
                Err(HistoryError::Failed(error)) => return Err(error),
            }
        }
    }

    /// Queues changes for the streams that watch their keys, and returns the number of changes. Live changes, unlike
    /// those read from history, carry previous values and advance the position.
    fn dispatch(&self, changes: impl Iterator<Item = Arc<KeysChanged>>, is_live: bool) -> i64 {
        let mut count = 0;
        let mut to_wake = Vec::new();
        {
            let index = self.index.lock();
            for change in changes {
                count += 1;
                if !index.is_empty() {
                    route(&index, &change, is_live, &mut to_wake);
                }
            }
        }
        if is_live && count > 0 {
            self.position.send_modify(|position| *position += count);
        }
        for queue in to_wake {
            queue.wake();
        }
        count
    }

    fn mark_all_lost(&self, revision: i64) {
        for queue in self.queues.lock().open.values() {
            queue.mark_all_lost(revision);
        }
    }

    #[cfg(test)]
    pub(super) fn is_unused(&self) -> bool {
        self.index.lock().is_empty() && self.queues.lock().open.is_empty()
    }

    pub fn revisions(&self) -> io::Result<Revisions> {
        keyspace::revisions(self.raft.view()?.as_ref())
    }

    pub(super) fn progress_interval(&self) -> Duration {
        self.limits.progress_interval
    }

    /// Subscribes to the revision up to which every change was dispatched.
    pub fn position(&self) -> watch::Receiver<i64> {
        self.position.subscribe()
    }

    /// Reads a bounded chunk of a selector's history, starting at revision `from`.
    pub async fn read(&self, selector: &KeySelector, from: i64, with_prev: bool) -> Result<HistoryChunk, HistoryError> {
        let range = HistoryRange { selector: selector.clone(), from, with_prev, max_bytes: self.limits.history_bytes };
        history::read(&self.raft, &self.read_permits, range).await
    }

    /// Adds a queue without interests. Returns `None` if the node is shutting down or has the maximum number of queues.
    pub fn register(self: &Arc<Self>) -> Option<WatchRegistration> {
        let queue_id = self.next_queue_id.fetch_add(1, Ordering::Relaxed);
        let queue = Arc::new(WatchQueue::new(self.limits, self.queued_bytes.clone()));
        let mut queues = self.queues.lock();
        if queues.closed || queues.open.len() >= WATCH_QUEUES_MAX {
            return None;
        }
        queues.open.insert(queue_id, queue.clone());
        self.queue_added.notify_one();
        Some(WatchRegistration { hub: self.clone(), queue_id, queue, interests: HashMap::new(), next_interest: 0 })
    }

    /// Subscribes to the changes of a key or range (in etcd's form), for use within this process. If `start_revision`
    /// is 0, the subscription starts now.
    pub fn subscribe(
        self: &Arc<Self>,
        key: &[u8],
        range_end: &[u8],
        start_revision: i64,
    ) -> Result<KeySubscription, SubscriptionError> {
        let selector = KeySelector::new(key.to_vec(), range_end.to_vec()).ok_or(SubscriptionError::EmptyRange)?;
        KeySubscription::new(self, selector, start_revision)
    }
}

impl WatchRegistration {
    pub fn hub(&self) -> &Arc<WatchHub> {
        &self.hub
    }

    /// Starts queueing the changes that match `selector`, and returns the new interest's ID.
    pub fn add(&mut self, selector: KeySelector) -> u64 {
        let interest = self.next_interest;
        self.next_interest += 1;
        self.hub.index.lock().add(&selector, WatchTarget { queue: self.queue.clone(), interest });
        self.interests.insert(interest, selector);
        interest
    }

    pub fn remove(&mut self, interest: u64) {
        if let Some(selector) = self.interests.remove(&interest) {
            self.hub.index.lock().remove(&selector, &self.queue, interest);
        }
    }
}

impl Drop for WatchRegistration {
    fn drop(&mut self) {
        self.hub.queues.lock().open.remove(&self.queue_id);
        let mut index = self.hub.index.lock();
        for (interest, selector) in &self.interests {
            index.remove(selector, &self.queue, *interest);
        }
    }
}

/// Appends the key changes in `change` to `changed`. Returns false if the feed was reset and may have skipped some.
fn collect_changes(change: raft_node::StateChange, changed: &mut Vec<Arc<KeysChanged>>) -> bool {
    let raft_node::StateChange::Events(events) = change else { return false };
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
fn route(index: &WatchIndex, keys: &Arc<KeysChanged>, has_prev: bool, to_wake: &mut Vec<Arc<WatchQueue>>) {
    let events = keys.events.as_deref().unwrap_or_default();
    let mut change: Option<Arc<WatchChange>> = None;
    let mut push = |target: &WatchTarget, hits: EventMatches| {
        let change = change.get_or_insert_with(|| Arc::new(WatchChange::new(keys.clone(), has_prev))).clone();
        if target.queue.push(WatchItem { change, interest: target.interest, hits }) {
            to_wake.push(target.queue.clone());
        }
    };
    if let [event] = events {
        index.visit(key_of(event), |target| push(target, EventMatches::All));
        return;
    }
    let mut hits: HashMap<(*const WatchQueue, u64), (WatchTarget, Vec<usize>)> = HashMap::new();
    for (i, event) in events.iter().enumerate() {
        index.visit(key_of(event), |target| {
            let key = (Arc::as_ptr(&target.queue), target.interest);
            hits.entry(key).or_insert_with(|| (target.clone(), Vec::new())).1.push(i);
        });
    }
    for (target, indexes) in hits.into_values() {
        let all = indexes.len() == events.len();
        push(&target, if all { EventMatches::All } else { EventMatches::Some(indexes.into()) });
    }
}

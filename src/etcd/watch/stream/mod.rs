//! The state of one Watch stream: its watchers, its pending responses, and catch-up for unsynced watchers.
//!
//! The stream advances one step at a time, whenever the client can receive more. A step handles requests, queued
//! changes, one chunk of history and progress notifications.
//!
//! Switching from history back to the queue neither loses nor repeats events, because nothing is dequeued during a
//! history read. An interest (a watched key or range) is added to the hub's index before the read takes its view, so
//! every newer change is either queued or recorded as lost.

mod requests;

use std::collections::{HashMap, VecDeque};

use futures::{FutureExt, StreamExt};
use roost_cluster::budget::MemoryCharge;
use roost_state_machine::pb::etcd::api::{WatchRequest, WatchResponse};
use tokio::sync::watch;
use tokio::time::{Interval, MissedTickBehavior};
use tonic::Status;

use super::deliver::{WatchFrame, Watcher, deliver};
use super::history::HistoryError;
use super::hub::WatchRegistration;
use super::metrics::StreamMetrics;
use super::queue::{Dequeued, EventMatches, WatchGap, WatchItem};
use super::selector::KeySelector;
use super::{Inbound, change::WatchChange};
use crate::limits;
use crate::{HeaderBuilder, error};

/// The watch id in the responses for rejected watchers and progress requests.
const NO_WATCH_ID: i64 = -1;
pub struct WatchStream<I> {
    headers: HeaderBuilder,
    registration: WatchRegistration,
    /// The revision up to which the hub has dispatched all changes.
    position: watch::Receiver<i64>,
    /// `None` once the client has closed its side of the stream.
    inbound: Option<I>,
    interests: HashMap<u64, Interest>,
    by_selector: HashMap<KeySelector, u64>,
    /// The interest to which each watch id belongs.
    ids: HashMap<i64, u64>,
    next_id: i64,
    key_bytes: usize,
    /// The memory budget charged for the watchers and their keys.
    charge: MemoryCharge,
    /// The interests that have watchers catching up from history.
    unsynced: VecDeque<u64>,
    ready: VecDeque<WatchFrame>,
    /// The number of unanswered progress requests, and the revision that must be reached before they are answered.
    progress_requests: (usize, i64),
    progress_timer: Interval,
    progress_watchers: usize,
    done: bool,
    metrics: StreamMetrics,
}

/// Watchers of one stream with the same keys.
struct Interest {
    selector: KeySelector,
    watchers: Vec<Watcher>,
    /// Whether the interest is in [`WatchStream::unsynced`].
    queued: bool,
}

impl Interest {
    /// Returns the history that the watchers still need: the keys, the first revision, and whether to read previous
    /// values.
    fn missing_history(&self) -> Option<(&KeySelector, i64, bool)> {
        let unsynced = || self.watchers.iter().filter(|watcher| watcher.unsynced);
        let from = unsynced().map(|watcher| watcher.next_rev).min()?;
        Some((&self.selector, from, unsynced().any(|watcher| watcher.filter.prev_kv)))
    }
}

impl<I: Inbound> WatchStream<I> {
    pub fn new(headers: HeaderBuilder, registration: WatchRegistration, inbound: I, charge: MemoryCharge) -> Self {
        let period = registration.hub().progress_interval();
        let mut progress_timer = tokio::time::interval_at(tokio::time::Instant::now() + period, period);
        progress_timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
        WatchStream {
            headers,
            position: registration.hub().position(),
            metrics: StreamMetrics::new(registration.hub().metrics()),
            registration,
            inbound: Some(inbound),
            interests: HashMap::new(),
            by_selector: HashMap::new(),
            ids: HashMap::new(),
            next_id: 0,
            key_bytes: 0,
            charge,
            unsynced: VecDeque::new(),
            ready: VecDeque::new(),
            progress_requests: (0, 0),
            progress_timer,
            progress_watchers: 0,
            done: false,
        }
    }

    /// Returns the next response. The stream ends with `None` or an error.
    pub async fn next(&mut self) -> Option<Result<WatchFrame, Status>> {
        loop {
            if let Some(frame) = self.ready.pop_front() {
                return Some(Ok(frame));
            }
            if self.done {
                return None;
            }
            let result = self.step().await;
            self.metrics.set(self.ids.len(), self.unsynced.len());
            match result {
                Ok(true) => {}
                Ok(false) => self.done = true,
                Err(status) => {
                    self.done = true;
                    return Some(Err(status));
                }
            }
        }
    }

    /// Does a bounded part of each kind of pending work, or waits. Returns false if the client has disconnected.
    async fn step(&mut self) -> Result<bool, Status> {
        for _ in 0..limits::WATCH_REQUEST_BATCH {
            match self.inbound.as_mut().map(|inbound| inbound.next().now_or_never()) {
                Some(Some(message)) => {
                    if !self.handle_request(message)? {
                        return Ok(false);
                    }
                }
                None | Some(None) => break,
            }
        }
        let dequeued = self.registration.queue.take();
        let mut busy = !matches!(dequeued, Dequeued::Empty);
        match dequeued {
            Dequeued::Items(items) => self.deliver_live(items),
            Dequeued::Lost(gap) => self.mark_unsynced(&gap),
            Dequeued::Empty => {}
            Dequeued::Closed => return Err(error::STOPPED.status()),
        }
        if let Some(interest) = self.unsynced.front().copied() {
            busy = true;
            self.catch_up(interest).await?;
        }
        self.respond_to_progress();
        if busy || !self.ready.is_empty() {
            return Ok(true);
        }
        self.wait().await
    }

    async fn wait(&mut self) -> Result<bool, Status> {
        let (pending, target) = self.progress_requests;
        let message = tokio::select! {
            message = next_request(&mut self.inbound) => Some(message),
            () = self.registration.queue.changed() => return Ok(true),
            () = wait_for_revision(&mut self.position, target), if pending > 0 => return Ok(true),
            _ = self.progress_timer.tick(), if self.progress_watchers > 0 => None,
        };
        match message {
            Some(message) => self.handle_request(message),
            None => {
                self.notify_progress();
                Ok(true)
            }
        }
    }

    fn respond(&mut self, response: WatchResponse) {
        self.ready.push_back(WatchFrame::whole(&response));
    }

    fn current_revision(&self) -> Result<i64, Status> {
        Ok(self.registration.hub().revisions().map_err(storage_error)?.current)
    }

    /// Delivers queued changes to the synced watchers.
    fn deliver_live(&mut self, mut items: Vec<WatchItem>) {
        // The sort is stable, so the items of an interest keep the order of their revisions.
        items.sort_by_key(|item| item.interest);
        for items in items.chunk_by(|a, b| a.interest == b.interest) {
            let Some(id) = items.first().map(|item| item.interest) else { continue };
            if let Some(interest) = self.interests.get_mut(&id) {
                let sent = deliver(&self.headers, items, &mut interest.watchers, false, None, &mut self.ready);
                self.metrics.record_sent(sent);
                self.queue_if_unsynced(id);
            }
        }
    }

    fn mark_unsynced(&mut self, gap: &WatchGap) {
        let ids: Vec<u64> = match gap.all {
            Some(_) => self.interests.keys().copied().collect(),
            None => gap.interests.keys().copied().collect(),
        };
        for id in ids {
            let lost = [gap.interests.get(&id).copied(), gap.all].into_iter().flatten().min();
            let (Some(interest), Some(lost)) = (self.interests.get_mut(&id), lost) else { continue };
            for watcher in interest.watchers.iter_mut().filter(|watcher| !watcher.unsynced) {
                watcher.next_rev = watcher.next_rev.max(lost);
                watcher.unsynced = true;
            }
            self.queue_if_unsynced(id);
        }
    }

    fn queue_if_unsynced(&mut self, id: u64) {
        let Some(interest) = self.interests.get_mut(&id) else { return };
        if !interest.queued && interest.watchers.iter().any(|watcher| watcher.unsynced) {
            interest.queued = true;
            self.unsynced.push_back(id);
        }
    }

    /// Reads a chunk of history for the first interest in `unsynced`. The interest is dequeued only after the read, so
    /// that nothing is lost if the read is cancelled.
    async fn catch_up(&mut self, id: u64) -> Result<(), Status> {
        let missing = self.interests.get(&id).and_then(Interest::missing_history);
        let read = match missing {
            Some((selector, from, with_prev)) => {
                Some((from, with_prev, self.registration.hub().read(selector, from, with_prev).await))
            }
            None => None,
        };
        self.unsynced.pop_front();
        let Some(interest) = self.interests.get_mut(&id) else { return Ok(()) };
        interest.queued = false;
        let Some((from, with_prev, chunk)) = read else { return Ok(()) };
        let chunk = match chunk {
            Ok(chunk) => chunk,
            Err(HistoryError::Compacted(oldest)) => {
                self.cancel_compacted(id, from, oldest);
                self.queue_if_unsynced(id);
                return Ok(());
            }
            Err(HistoryError::Failed(error)) => return Err(storage_error(error)),
        };
        let item = |source| WatchItem {
            change: WatchChange::new(source, with_prev).into(),
            interest: id,
            hits: EventMatches::All,
        };
        let items: Vec<WatchItem> = chunk.changes.into_iter().map(item).collect();
        let complete = chunk.next > chunk.current;
        let current = if complete { chunk.current } else { chunk.next - 1 };
        let sent = deliver(&self.headers, &items, &mut interest.watchers, true, Some(current), &mut self.ready);
        self.metrics.record_sent(sent);
        for watcher in interest.watchers.iter_mut().filter(|watcher| watcher.unsynced) {
            watcher.next_rev = watcher.next_rev.max(chunk.next);
            watcher.unsynced = watcher.next_rev <= chunk.current;
        }
        self.queue_if_unsynced(id);
        Ok(())
    }

    /// Cancels the watchers whose changes were compacted. At least the watcher that needs `from` is among them.
    fn cancel_compacted(&mut self, id: u64, from: i64, oldest: i64) {
        let Some(interest) = self.interests.get(&id) else { return };
        let is_compacted =
            |watcher: &&Watcher| watcher.unsynced && (watcher.next_rev < oldest || watcher.next_rev == from);
        let ids: Vec<i64> = interest.watchers.iter().filter(is_compacted).map(|watcher| watcher.id).collect();
        for watch_id in ids {
            self.remove(watch_id);
            // etcd's header has no revision here.
            let header = Some(self.headers.build(0));
            let canceled = true;
            let compact_revision = oldest;
            self.respond(WatchResponse { header, watch_id, canceled, compact_revision, ..Default::default() });
        }
    }

    /// Returns the revision up to which every watcher has received everything, or `None` if changes are still queued.
    fn progress(&self) -> Option<i64> {
        // The position must be read first: every change up to it was queued before it moved.
        let position = *self.position.borrow();
        self.registration.queue.is_idle().then_some(position)
    }

    fn respond_to_progress(&mut self) {
        let (pending, target) = self.progress_requests;
        if pending == 0 || !self.unsynced.is_empty() {
            return;
        }
        if let Some(position) = self.progress().filter(|position| *position >= target) {
            self.progress_requests = (0, 0);
            let header = Some(self.headers.build(position));
            for _ in 0..pending {
                self.respond(WatchResponse { header, watch_id: NO_WATCH_ID, ..Default::default() });
            }
        }
    }

    /// Sends the current revision to idle watchers that requested progress notifications.
    fn notify_progress(&mut self) {
        let Some(position) = self.progress() else { return };
        let header = Some(self.headers.build(position));
        for watcher in self.interests.values_mut().flat_map(|interest| &mut interest.watchers) {
            if watcher.progress_notify && watcher.is_idle && !watcher.unsynced {
                let response = WatchResponse { header, watch_id: watcher.id, ..Default::default() };
                self.ready.push_back(WatchFrame::whole(&response));
            }
            watcher.is_idle = true;
        }
    }
}

async fn next_request<I: Inbound>(inbound: &mut Option<I>) -> Option<Result<WatchRequest, Status>> {
    match inbound {
        Some(inbound) => inbound.next().await,
        None => std::future::pending().await,
    }
}

async fn wait_for_revision(position: &mut watch::Receiver<i64>, target: i64) {
    // The hub, which holds the sender, lives as long as its streams.
    let _ = position.wait_for(|position| *position >= target).await;
}

fn storage_error(error: std::io::Error) -> Status {
    tracing::error!(%error, "cannot read the key space");
    error::STOPPED.status()
}

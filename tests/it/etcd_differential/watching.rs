//! The watchers of one sequence on one server. They share one stream, whose messages are kept in order.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use roost::pb::etcd::api::watch_request::RequestUnion;
use roost::pb::etcd::api::{
    RangeRequest, WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use roost::pb::etcd::kv::Event;
use roost::pb::etcd::kv::event::EventType;
use tokio::sync::{Notify, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use super::neutral::Normalizer;
use crate::support::etcd::{EtcdClient, timed};

const TIMEOUT: Duration = Duration::from_secs(15);
/// The capacity of the queue of requests to the stream. Requests are sent one at a time.
const QUEUE_CAPACITY: usize = 4;
const NO_WATCHER: i64 = -1;

/// The response to a request that creates a watcher.
#[derive(Clone, Debug, PartialEq)]
pub struct CreateResult {
    pub watch_id: i64,
    pub canceled: bool,
    pub reason: String,
}

/// The events that a watcher has delivered so far.
#[derive(Clone, Debug, PartialEq)]
pub struct WatchHistory {
    pub events: Vec<Event>,
    /// The compaction revision and the reason, if the server ended the watcher.
    pub ended: Option<(i64, String)>,
    /// Whether the client cancelled the watcher. Its last events may or may not have been in flight.
    pub cancelled: bool,
}

struct Watcher {
    create: WatchCreateRequest,
    watch_id: i64,
    cancelled: bool,
}

#[derive(Default)]
struct Inbox {
    messages: Mutex<(Vec<WatchResponse>, Option<Status>)>,
    notify: Notify,
}

impl Inbox {
    /// Stores messages until the stream ends, and returns the reason for the end.
    async fn listen(&self, mut responses: Streaming<WatchResponse>) -> Status {
        loop {
            match responses.message().await {
                Ok(Some(message)) => self.messages.lock().unwrap().0.push(message),
                Ok(None) => return Status::cancelled("the watch stream ended"),
                Err(status) => return status,
            }
            self.notify.notify_waiters();
        }
    }
}

pub struct WatchStream {
    node: EtcdClient,
    requests: mpsc::Sender<WatchRequest>,
    received: Arc<Inbox>,
    watchers: Vec<Watcher>,
    reader: tokio::task::JoinHandle<()>,
}

impl Drop for WatchStream {
    fn drop(&mut self) {
        self.reader.abort();
    }
}

impl WatchStream {
    pub fn open(node: EtcdClient) -> Self {
        let (requests, receiver) = mpsc::channel(QUEUE_CAPACITY);
        let received = Arc::new(Inbox::default());
        let inbox = received.clone();
        let mut client = node.watch.clone();
        // etcd opens its half of the stream only with its first response, so the call must not block here.
        let reader = tokio::spawn(async move {
            let ended = match client.watch(ReceiverStream::new(receiver)).await {
                Ok(responses) => inbox.listen(responses.into_inner()).await,
                Err(status) => status,
            };
            inbox.messages.lock().unwrap().1 = Some(ended);
            inbox.notify.notify_waiters();
        });
        WatchStream { node, requests, received, watchers: Vec::new(), reader }
    }

    /// Waits until the stream's node has applied every acknowledged write.
    pub async fn catch_up(&self) -> Result<(), Status> {
        let anything = RangeRequest { key: b"a".to_vec(), count_only: true, ..RangeRequest::default() };
        timed(self.node.kv.clone().range(anything)).await.map(drop)
    }

    async fn request(&self, union: RequestUnion) -> Result<(), Status> {
        let request = WatchRequest { request_union: Some(union) };
        self.requests.send(request).await.map_err(|_| Status::cancelled("the watch stream is closed"))
    }

    /// Waits until the received messages satisfy `predicate`.
    async fn wait_for<T>(&self, what: &str, predicate: impl Fn(&[WatchResponse]) -> Option<T>) -> Result<T, Status> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let notify = self.received.notify.notified();
            tokio::pin!(notify);
            notify.as_mut().enable();
            {
                let messages = self.received.messages.lock().unwrap();
                if let Some(predicate) = predicate(&messages.0) {
                    return Ok(predicate);
                }
                if let Some(status) = &messages.1 {
                    return Err(status.clone());
                }
            }
            let left = deadline.saturating_duration_since(Instant::now());
            if tokio::time::timeout(left, notify).await.is_err() {
                return Err(Status::deadline_exceeded(format!("no message on the watch stream: {what}")));
            }
        }
    }

    pub async fn create(&mut self, create: WatchCreateRequest) -> Result<CreateResult, Status> {
        self.request(RequestUnion::CreateRequest(create.clone())).await?;
        let nth = self.watchers.len();
        let response = self
            .wait_for("created", |messages| messages.iter().filter(|message| message.created).nth(nth).cloned())
            .await?;
        self.watchers.push(Watcher { create, watch_id: response.watch_id, cancelled: response.canceled });
        Ok(CreateResult { watch_id: response.watch_id, canceled: response.canceled, reason: response.cancel_reason })
    }

    /// Cancels the n-th watcher if it still exists.
    pub async fn cancel(&mut self, nth: usize) -> Result<bool, Status> {
        if self.watchers.is_empty() {
            return Ok(false);
        }
        let nth = nth % self.watchers.len();
        let watch_id = self.watchers[nth].watch_id;
        if self.watchers[nth].cancelled || self.has_ended(watch_id) {
            return Ok(false);
        }
        self.request(RequestUnion::CancelRequest(WatchCancelRequest { watch_id })).await?;
        self.wait_for("cancelled", |messages| find_cancellation(messages, watch_id).map(drop)).await?;
        self.watchers[nth].cancelled = true;
        Ok(true)
    }

    /// Sends a progress request and returns the revision in the response.
    pub async fn progress(&mut self, normalizer: &Normalizer) -> Result<i64, Status> {
        let is_progress = |message: &&WatchResponse| message.watch_id == NO_WATCHER && !message.created;
        let before = self.received.messages.lock().unwrap().0.iter().filter(is_progress).count();
        self.catch_up().await?;
        self.request(RequestUnion::ProgressRequest(WatchProgressRequest {})).await?;
        let response =
            self.wait_for("progress", |messages| messages.iter().filter(is_progress).nth(before).cloned()).await?;
        let mut revision = response.header.unwrap_or_default().revision;
        normalizer.normalize_revision(&mut revision);
        Ok(revision)
    }

    fn has_ended(&self, watch_id: i64) -> bool {
        find_cancellation(&self.received.messages.lock().unwrap().0, watch_id).is_some()
    }

    /// Returns the first keys of the watchers that the client has not cancelled. Watchers that the server ended are
    /// included: one server may end them earlier than the other, and both must receive the same requests.
    pub fn first_keys(&self) -> Vec<Vec<u8>> {
        let active = self.watchers.iter().filter(|watcher| !watcher.cancelled);
        let mut keys: Vec<Vec<u8>> = active.map(Watcher::first_key).collect();
        keys.sort_unstable();
        keys.dedup();
        keys
    }

    /// Waits until each watcher has delivered the markers in its range, or has ended. A marker is a key and the
    /// revision at which the key was deleted, right after it was put.
    pub async fn wait_for_markers(&self, markers: &[(Vec<u8>, i64)]) -> Result<(), Status> {
        for watcher in self.watchers.iter().filter(|watcher| !watcher.cancelled) {
            let seen = markers.iter().filter(|(key, _)| watcher.covers(key));
            let Some(last) = seen.filter_map(|(_, deleted)| watcher.last_visible_revision(*deleted)).max() else {
                continue;
            };
            self.wait_for(&format!("revision {last} of watcher {}", watcher.watch_id), |messages| {
                let mut matching = messages.iter().filter(|message| message.watch_id == watcher.watch_id);
                let done = |message: &WatchResponse| {
                    message.canceled || message.events.iter().any(|event| mod_revision(event) >= last)
                };
                matching.any(done).then_some(())
            })
            .await?;
        }
        Ok(())
    }

    pub fn delivered(&self, normalizer: &Normalizer) -> Vec<WatchHistory> {
        let messages = self.received.messages.lock().unwrap();
        let history = |watcher: &Watcher| {
            let matching = messages.0.iter().filter(|message| message.watch_id == watcher.watch_id);
            let mut events: Vec<Event> = matching.flat_map(|message| message.events.clone()).collect();
            for event in events.iter_mut() {
                normalizer.normalize_event(event);
            }
            let ended = find_cancellation(&messages.0, watcher.watch_id).map(|message| {
                let mut revision = message.compact_revision;
                normalizer.normalize_revision(&mut revision);
                (revision, message.cancel_reason.clone())
            });
            WatchHistory { events, ended, cancelled: watcher.cancelled }
        };
        self.watchers.iter().filter(|watcher| watcher.watch_id != NO_WATCHER).map(history).collect()
    }
}

impl Watcher {
    /// Returns a key whose changes the watcher delivers, apart from filters and the start revision.
    fn first_key(&self) -> Vec<u8> {
        if self.create.key.is_empty() { vec![0] } else { self.create.key.clone() }
    }

    fn covers(&self, key: &[u8]) -> bool {
        let first = self.first_key();
        let end = self.create.range_end.as_slice();
        match end {
            [] => key == first,
            [0] => key >= first.as_slice(),
            end => key >= first.as_slice() && key < end,
        }
    }

    /// Returns the last revision that the watcher delivers when one of its keys is put at `deleted - 1` and deleted at
    /// `deleted`.
    fn last_visible_revision(&self, deleted: i64) -> Option<i64> {
        let filters = &self.create.filters;
        let last = match (filters.contains(&0), filters.contains(&1)) {
            (true, true) => return None,
            (false, true) => deleted - 1,
            _ => deleted,
        };
        (self.create.start_revision <= last).then_some(last)
    }
}

fn find_cancellation(messages: &[WatchResponse], watch_id: i64) -> Option<&WatchResponse> {
    messages.iter().find(|message| message.watch_id == watch_id && message.canceled && !message.created)
}

fn mod_revision(event: &Event) -> i64 {
    debug_assert!(EventType::try_from(event.r#type).is_ok());
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

//! Handles the create, cancel and progress requests of a Watch stream.

use roost_state_machine::pb::etcd::api::watch_create_request::FilterType;
use roost_state_machine::pb::etcd::api::watch_request::RequestUnion;
use roost_state_machine::pb::etcd::api::{WatchCreateRequest, WatchRequest, WatchResponse};
use tonic::Status;

use super::super::Inbound;
use super::super::deliver::{EventFilter, Watcher};
use super::super::selector::KeySelector;
use super::{Interest, NO_WATCH_ID, WatchStream};
use crate::limits;

/// Limits on the watchers of one stream and on the bytes of their keys. etcd has no such limits, and its clients put
/// all their watches on one stream.
const WATCHERS_PER_STREAM_MAX: usize = 100_000;
const WATCH_KEY_BYTES_PER_STREAM_MAX: usize = 64 << 20;
/// An upper estimate of one watcher's memory use in its stream and in the hub.
const WATCHER_BYTES: usize = 768;

const DUPLICATE_ID: &str = "mvcc: duplicate watch ID provided on the WatchStream";
const EMPTY_RANGE: &str = "mvcc: watcher range is empty";
/// Specific to Roost, since etcd does not limit watchers.
const TOO_MANY: &str = "etcdserver: too many watchers on one stream";

impl<I: Inbound> WatchStream<I> {
    /// Returns false if the client has disconnected. `None` means that it has only closed its sending side.
    pub(super) fn handle_request(&mut self, message: Option<Result<WatchRequest, Status>>) -> Result<bool, Status> {
        let union = match message {
            Some(Ok(request)) => request.request_union,
            Some(Err(_)) => return Ok(false),
            None => {
                self.inbound = None;
                return Ok(true);
            }
        };
        match union {
            Some(RequestUnion::CreateRequest(request)) => self.create(request)?,
            Some(RequestUnion::CancelRequest(request)) => self.cancel(request.watch_id)?,
            Some(RequestUnion::ProgressRequest(_)) => {
                let (pending, target) = self.progress_requests;
                self.progress_requests =
                    ((pending + 1).min(limits::WATCH_REQUEST_BATCH), target.max(self.current_revision()?));
            }
            None => {}
        }
        Ok(true)
    }

    /// Cancels a watcher. A request with an unknown ID gets no response.
    fn cancel(&mut self, watch_id: i64) -> Result<(), Status> {
        if self.ids.contains_key(&watch_id) {
            let header = Some(self.headers.build(self.current_revision()?));
            self.remove(watch_id);
            self.respond(WatchResponse { header, watch_id, canceled: true, ..Default::default() });
        }
        Ok(())
    }

    fn create(&mut self, request: WatchCreateRequest) -> Result<(), Status> {
        let bytes = request.key.len() + request.range_end.len();
        let full = self.ids.len() >= WATCHERS_PER_STREAM_MAX || self.key_bytes + bytes > WATCH_KEY_BYTES_PER_STREAM_MAX;
        let Some(selector) = KeySelector::new(request.key, request.range_end) else { return self.reject(EMPTY_RANGE) };
        if request.watch_id != 0 && self.ids.contains_key(&request.watch_id) {
            return self.reject(DUPLICATE_ID);
        }
        if full || !self.charge.try_set(self.watcher_bytes() + WATCHER_BYTES + bytes) {
            return self.reject(TOO_MANY);
        }
        let watch_id = match request.watch_id {
            0 => self.allocate_id(),
            id => id,
        };
        let interest_id = match self.by_selector.get(&selector) {
            Some(interest_id) => *interest_id,
            None => {
                let interest_id = self.registration.add(selector.clone());
                self.key_bytes += selector.bytes();
                self.by_selector.insert(selector.clone(), interest_id);
                self.interests.insert(interest_id, Interest { selector, watchers: Vec::new(), queued: false });
                interest_id
            }
        };
        // The revision is read after the interest was added, so every later change is queued.
        let current = self.current_revision()?;
        let next_rev = if request.start_revision == 0 { current + 1 } else { request.start_revision };
        let lacks_filter = |filter: FilterType| !request.filters.contains(&(filter as i32));
        let filter = EventFilter {
            puts: lacks_filter(FilterType::Noput),
            deletes: lacks_filter(FilterType::Nodelete),
            prev_kv: request.prev_kv,
            fragment: request.fragment,
        };
        let progress_notify = request.progress_notify;
        self.progress_watchers += usize::from(progress_notify);
        let watcher =
            Watcher { id: watch_id, next_rev, unsynced: next_rev <= current, filter, progress_notify, is_idle: true };
        self.ids.insert(watch_id, interest_id);
        if let Some(interest) = self.interests.get_mut(&interest_id) {
            interest.watchers.push(watcher);
        }
        let header = Some(self.headers.build(current));
        self.respond(WatchResponse { header, watch_id, created: true, ..Default::default() });
        self.queue_if_unsynced(interest_id);
        Ok(())
    }

    fn watcher_bytes(&self) -> usize {
        self.ids.len() * WATCHER_BYTES + self.key_bytes
    }

    /// Returns the next id that the client has not chosen itself.
    fn allocate_id(&mut self) -> i64 {
        while self.ids.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        self.next_id - 1
    }

    fn reject(&mut self, reason: &str) -> Result<(), Status> {
        let header = Some(self.headers.build(self.current_revision()?));
        let cancel_reason = reason.to_owned();
        let created = true;
        let canceled = true;
        let watch_id = NO_WATCH_ID;
        self.respond(WatchResponse { header, watch_id, created, canceled, cancel_reason, ..Default::default() });
        Ok(())
    }

    pub(super) fn remove(&mut self, watch_id: i64) {
        let Some(interest_id) = self.ids.remove(&watch_id) else { return };
        let Some(interest) = self.interests.get_mut(&interest_id) else { return };
        if let Some(index) = interest.watchers.iter().position(|watcher| watcher.id == watch_id) {
            let removed = interest.watchers.swap_remove(index);
            self.progress_watchers -= usize::from(removed.progress_notify);
        }
        if interest.watchers.is_empty()
            && let Some(interest) = self.interests.remove(&interest_id)
        {
            self.key_bytes -= interest.selector.bytes();
            self.by_selector.remove(&interest.selector);
            self.registration.remove(interest_id);
        }
        self.charge.set(self.watcher_bytes());
    }
}

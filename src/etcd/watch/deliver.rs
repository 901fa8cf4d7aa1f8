//! Converts queued changes to responses for watchers. Watchers that want the same events share the encoded bytes.

use std::collections::VecDeque;

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;
use prost::encoding;
use roost_cluster::rpc::encoded::EncodedMessage;
use roost_raft::injected_bug;
use roost_state_machine::pb::etcd::api;
use roost_state_machine::pb::etcd::kv::event::EventType;

use super::queue::{EventMatches, WatchItem};
use crate::HeaderBuilder;

/// Size up to which several revisions are combined in one response.
const WATCH_RESPONSE_BYTES: usize = 256 << 10;
/// Fragment size for watchers that requested fragmentation: etcd's request size limit plus its overhead allowance.
const WATCH_FRAGMENT_BYTES: usize = (1536 << 10) + (512 << 10);
// Field numbers in `WatchResponse`.
const HEADER_FIELD: u32 = 1;
const WATCH_ID_FIELD: u32 = 2;
const FRAGMENT_FIELD: u32 = 7;

/// One watcher of a stream.
pub struct Watcher {
    pub id: i64,
    /// Everything below this revision was delivered or is not wanted.
    pub next_rev: i64,
    /// Whether the watcher is catching up from history, in which case it skips queued changes.
    pub unsynced: bool,
    pub filter: EventFilter,
    /// Whether the watcher requested periodic progress notifications while idle.
    pub progress_notify: bool,
    /// Whether nothing was sent since the last progress tick.
    pub is_idle: bool,
}

/// Which events a watcher receives, and in what form.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EventFilter {
    pub puts: bool,
    pub deletes: bool,
    pub prev_kv: bool,
    pub fragment: bool,
}

/// A WatchResponse that is ready to be sent.
#[derive(Clone, Debug)]
pub enum WatchFrame {
    /// A complete encoded response.
    Whole(Bytes),
    /// Header and events, shared between watchers.
    Events { watch_id: i64, fragment: bool, body: Bytes },
}

impl WatchFrame {
    pub fn whole(response: &api::WatchResponse) -> Self {
        WatchFrame::Whole(response.encode_to_vec().into())
    }
}

impl EncodedMessage for WatchFrame {
    fn write_to(self, buffer: &mut impl BufMut) {
        match self {
            WatchFrame::Whole(bytes) => buffer.put(bytes),
            WatchFrame::Events { watch_id, fragment, body } => {
                if watch_id != 0 {
                    encoding::int64::encode(WATCH_ID_FIELD, &watch_id, buffer);
                }
                if fragment {
                    encoding::bool::encode(FRAGMENT_FIELD, &fragment, buffer);
                }
                buffer.put(body);
            }
        }
    }

    fn encoded_len(&self) -> usize {
        match self {
            WatchFrame::Whole(bytes) => bytes.len(),
            WatchFrame::Events { watch_id, fragment, body } => {
                let id = if *watch_id == 0 { 0 } else { encoding::int64::encoded_len(WATCH_ID_FIELD, watch_id) };
                id + if *fragment { encoding::bool::encoded_len(FRAGMENT_FIELD, fragment) } else { 0 } + body.len()
            }
        }
    }
}

/// The responses for all watchers that want the same events from the same start.
struct SharedResponses {
    start: usize,
    filter: EventFilter,
    bodies: Vec<(bool, Bytes)>,
    events: u64,
}

/// Appends responses to `ready` for `watchers`, which all watch the same key range, and returns the event count. Serves
/// only the watchers whose `unsynced` flag equals the argument. `items` must be ordered by revision.
///
/// `current` is the revision in the header of the last response. Without it, every response has the revision of its
/// last event.
pub fn deliver(
    headers: &HeaderBuilder,
    items: &[WatchItem],
    watchers: &mut [Watcher],
    unsynced: bool,
    current: Option<i64>,
    ready: &mut VecDeque<WatchFrame>,
) -> u64 {
    let Some(last) = items.last().map(|item| item.change.revision()) else { return 0 };
    let mut sent = 0;
    let mut shared: Vec<SharedResponses> = Vec::new();
    for watcher in watchers.iter_mut().filter(|watcher| watcher.unsynced == unsynced) {
        let start = items.partition_point(|item| item.change.revision() < watcher.next_rev);
        let Some(pending) = items.get(start..).filter(|pending| !pending.is_empty()) else { continue };
        if watcher.filter.prev_kv && pending.iter().any(|item| !item.change.has_prev()) {
            // The watcher wants previous values, which were not read.
            watcher.next_rev = watcher.next_rev.max(pending.first().map_or(0, |item| item.change.revision()));
            watcher.unsynced = true;
            continue;
        }
        watcher.next_rev = last + 1;
        let matches = |entry: &SharedResponses| entry.start == start && entry.filter == watcher.filter;
        let index = shared.iter().position(matches).unwrap_or_else(|| {
            let (bodies, events) = encode_bodies(headers, pending, watcher.filter, current);
            shared.push(SharedResponses { start, filter: watcher.filter, bodies, events });
            shared.len() - 1
        });
        let Some(entry) = shared.get(index) else { continue };
        sent += entry.events;
        for (fragment, body) in &entry.bodies {
            watcher.is_idle = false;
            let copies = if injected_bug::is_active("watch-twice") { 2 } else { 1 };
            for _ in 0..copies {
                ready.push_back(WatchFrame::Events { watch_id: watcher.id, fragment: *fragment, body: body.clone() });
            }
        }
    }
    sent
}

/// Returns the response bodies, which lack the watch ID, and the total event count. Each body is paired with its
/// `fragment` flag, which is true if another fragment follows.
fn encode_bodies(
    headers: &HeaderBuilder,
    items: &[WatchItem],
    filter: EventFilter,
    current: Option<i64>,
) -> (Vec<(bool, Bytes)>, u64) {
    let mut out = Vec::new();
    let mut count = 0;
    let mut parts = Vec::new();
    let mut bytes = 0;
    let mut revision = 0;
    for item in items {
        if bytes >= WATCH_RESPONSE_BYTES {
            flush(headers, &mut parts, revision, filter.fragment, &mut out);
            bytes = 0;
        }
        revision = item.change.revision();
        let events = item.change.events();
        let mut add_event = |index: usize| {
            let is_delete = events.get(index).is_some_and(|event| event.r#type == EventType::Delete as i32);
            let is_wanted = if is_delete { filter.deletes } else { filter.puts };
            if is_wanted {
                let part = item.change.encoded(index, filter.prev_kv);
                bytes += part.len();
                count += 1;
                parts.push(part);
            }
        };
        match &item.hits {
            EventMatches::All => {
                for index in 0..events.len() {
                    add_event(index);
                }
            }
            EventMatches::Some(indexes) => {
                for index in indexes.iter() {
                    add_event(*index);
                }
            }
        }
    }
    flush(headers, &mut parts, current.unwrap_or(revision), filter.fragment, &mut out);
    (out, count)
}

/// Builds one response from `parts`, or several fragments.
fn flush(headers: &HeaderBuilder, parts: &mut Vec<Bytes>, revision: i64, fragment: bool, out: &mut Vec<(bool, Bytes)>) {
    if parts.is_empty() {
        return;
    }
    let header = headers.build(revision);
    let max_bytes = if fragment { WATCH_FRAGMENT_BYTES } else { usize::MAX };
    let mut fragments: Vec<(usize, Vec<Bytes>)> = Vec::new();
    for part in parts.drain(..) {
        match fragments.last_mut().filter(|(bytes, _)| *bytes + part.len() <= max_bytes) {
            Some((bytes, chunk)) => {
                *bytes += part.len();
                chunk.push(part);
            }
            None => fragments.push((part.len(), vec![part])),
        }
    }
    let count = fragments.len();
    for (index, (bytes, chunk)) in fragments.into_iter().enumerate() {
        let mut buffer = BytesMut::with_capacity(bytes + encoding::message::encoded_len(HEADER_FIELD, &header));
        encoding::message::encode(HEADER_FIELD, &header, &mut buffer);
        for part in chunk {
            buffer.put(part);
        }
        out.push((index + 1 < count, buffer.freeze()));
    }
}

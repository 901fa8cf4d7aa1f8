//! etcd watch clients. Each follows one event sequence, and resumes it on another node when its stream ends.

use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex};

use roost_state_machine::pb::etcd::api::watch_client::WatchClient;
use roost_state_machine::pb::etcd::api::watch_request::RequestUnion;
use roost_state_machine::pb::etcd::api::{WatchCreateRequest, WatchRequest, WatchResponse};
use roost_state_machine::pb::etcd::kv::event::EventType;
use tonic::Status;

use super::keys::kv_value;
use super::{LoadContext, RETRY_DELAY, WATCH_PREFIX, lock};
use crate::check::watch::Event;
use crate::history::Checker;

/// Buffers a watcher's events until they are checked.
pub struct Watcher {
    pub number: usize,
    events: Mutex<Vec<Event>>,
    last_revision: AtomicI64,
}

impl Watcher {
    pub fn new(number: usize) -> Self {
        Watcher { number, events: Mutex::default(), last_revision: AtomicI64::new(0) }
    }

    pub fn last_revision(&self) -> i64 {
        self.last_revision.load(Ordering::Acquire)
    }

    /// Removes and returns the events up to a revision.
    pub fn take_events(&self, up_to: i64) -> Vec<Event> {
        let mut events = lock(&self.events);
        // Keep the received order: the checker decides whether it is correct.
        let end = events.iter().rposition(|event| event.revision <= up_to).map_or(0, |index| index + 1);
        events.drain(..end).collect()
    }
}

pub async fn run(ctx: Arc<LoadContext>, watcher: Arc<Watcher>) {
    for attempt in 0.. {
        // The next attempt uses another node.
        let conn = ctx.conn(watcher.number + attempt);
        let from = watcher.last_revision() + 1;
        let create = WatchCreateRequest {
            key: WATCH_PREFIX.into(),
            range_end: vec![WATCH_PREFIX.as_bytes()[0] + 1],
            start_revision: from,
            ..WatchCreateRequest::default()
        };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        // The client's side of the stream stays open.
        let requests = tokio_stream::StreamExt::chain(tokio_stream::iter([request]), tokio_stream::pending());
        let watch = async {
            let mut stream = WatchClient::new(conn.etcd.clone()).watch(requests).await?.into_inner();
            while let Some(message) = stream.message().await? {
                if message.canceled {
                    let detail = format!("watcher {}: cancelled at revision {from}: {message:?}", watcher.number);
                    // A stopping node cancels watches as well. Only a compaction loses events.
                    if message.compact_revision > 0 {
                        ctx.report([Checker::Watch.violation(detail)]);
                    }
                    break;
                }
                watcher.record(message);
            }
            Ok::<(), Status>(())
        };
        // The watch is resumed, however it ended.
        let _ = watch.await;
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

impl Watcher {
    fn record(&self, message: WatchResponse) {
        let mut events = lock(&self.events);
        for event in message.events {
            let Some(row) = &event.kv else { continue };
            let value = if event.r#type == EventType::Delete as i32 { None } else { kv_value(row) };
            let key = String::from_utf8_lossy(&row.key).into_owned();
            events.push(Event { revision: row.mod_revision, key, value });
            self.last_revision.fetch_max(row.mod_revision, Ordering::AcqRel);
        }
    }
}

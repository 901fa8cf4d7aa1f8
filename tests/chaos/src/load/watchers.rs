//! Watchers through the etcd API. Each receives one sequence of events, and resumes it at any node that is reachable.

use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex};

use roost_core::pb::etcd::api::watch_client::WatchClient;
use roost_core::pb::etcd::api::watch_request::RequestUnion;
use roost_core::pb::etcd::api::{WatchCreateRequest, WatchRequest, WatchResponse};
use roost_core::pb::etcd::kv::event::EventType;
use tonic::Status;

use super::keys::number;
use super::{PAUSE, Shared, WATCHED, lock};
use crate::check::watch::Event;
use crate::history::Checker;

/// The events of one watcher that were not taken yet.
pub struct Watcher {
    pub number: usize,
    events: Mutex<Vec<Event>>,
    /// The newest revision that the watcher received.
    seen: AtomicI64,
}

impl Watcher {
    pub fn new(number: usize) -> Self {
        Watcher { number, events: Mutex::default(), seen: AtomicI64::new(0) }
    }

    pub fn seen(&self) -> i64 {
        self.seen.load(Ordering::Acquire)
    }

    /// Removes and returns the events up to a revision.
    pub fn take(&self, upto: i64) -> Vec<Event> {
        let mut events = lock(&self.events);
        // Keep the received order: the checker decides whether it is correct.
        let end = events.iter().rposition(|event| event.revision <= upto).map_or(0, |place| place + 1);
        events.drain(..end).collect()
    }
}

pub async fn client(shared: Arc<Shared>, watcher: Arc<Watcher>) {
    for attempt in 0.. {
        // The next attempt uses another node.
        let through = shared.through(watcher.number + attempt);
        let from = watcher.seen() + 1;
        let create = WatchCreateRequest {
            key: WATCHED.into(),
            range_end: vec![WATCHED.as_bytes()[0] + 1],
            start_revision: from,
            ..WatchCreateRequest::default()
        };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        // The client's side of the stream stays open.
        let requests = tokio_stream::StreamExt::chain(tokio_stream::iter([request]), tokio_stream::pending());
        let watching = async {
            let mut stream = WatchClient::new(through.etcd.clone()).watch(requests).await?.into_inner();
            while let Some(message) = stream.message().await? {
                if message.canceled {
                    let what = format!("watcher {}: cancelled at revision {from}: {message:?}", watcher.number);
                    // A stopping node cancels watches as well. Only a compaction loses events.
                    if message.compact_revision > 0 {
                        shared.found([Checker::Watch.found(what)]);
                    }
                    break;
                }
                watcher.saw(message);
            }
            Ok::<(), Status>(())
        };
        // The watch is resumed, however it ended.
        let _ = watching.await;
        tokio::time::sleep(PAUSE).await;
    }
}

impl Watcher {
    fn saw(&self, message: WatchResponse) {
        let mut events = lock(&self.events);
        for event in message.events {
            let Some(row) = &event.kv else { continue };
            let value = if event.r#type == EventType::Delete as i32 { None } else { number(row) };
            let key = String::from_utf8_lossy(&row.key).into_owned();
            events.push(Event { revision: row.mod_revision, key, value });
            self.seen.fetch_max(row.mod_revision, Ordering::AcqRel);
        }
    }
}

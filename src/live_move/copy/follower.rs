//! Watches the root path in the old etcd, and keeps the events until the mirror takes them.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::stream::{self, StreamExt};
use parking_lot::Mutex;
use roost_migration::live::Mirror;
use roost_migration::source::pages::prefix_range;
use roost_state_machine::limits::REPLY_BYTES_MAX;
use roost_state_machine::pb::etcd::api::watch_client::WatchClient;
use roost_state_machine::pb::etcd::api::watch_request::RequestUnion;
use roost_state_machine::pb::etcd::api::{WatchCreateRequest, WatchRequest};
use roost_state_machine::pb::etcd::kv::Event;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tonic::Status;

use crate::error::MoveError;
use crate::old_etcd::{OldEtcdClient, Session};

const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The events that the mirror has not taken yet, in whole revisions.
#[derive(Default)]
pub(super) struct Inbox {
    events: Mutex<Vec<Event>>,
    has_dropped_events: AtomicBool,
}

impl Inbox {
    pub fn deliver(&self, mirror: &mut Mirror) -> io::Result<()> {
        let events = std::mem::take(&mut *self.events.lock());
        let delivered = events.into_iter().try_for_each(|event| mirror.apply(event));
        delivered.inspect_err(|_| self.has_dropped_events.store(true, Ordering::Release))
    }
}

pub(crate) struct Follower {
    pub(super) inbox: Arc<Inbox>,
    /// The revision of the last event. It closes when the etcd has compacted events that are missing.
    revision: watch::Receiver<i64>,
    /// Ends the watch when it is dropped.
    _task: JoinSet<()>,
}

struct Watcher {
    etcd: Arc<OldEtcdClient>,
    prefix: String,
    inbox: Arc<Inbox>,
    revision: watch::Sender<i64>,
}

impl Follower {
    pub fn start(etcd: Arc<OldEtcdClient>, root_path: &str, after: i64) -> Self {
        let inbox = Arc::<Inbox>::default();
        let (sender, revision) = watch::channel(after);
        let mut task = JoinSet::new();
        task.spawn(Watcher { etcd, prefix: format!("{root_path}/"), inbox: inbox.clone(), revision: sender }.run());
        Follower { inbox, revision, _task: task }
    }

    pub fn has_lost_events(&self) -> bool {
        self.revision.has_changed().is_err() || self.inbox.has_dropped_events.load(Ordering::Acquire)
    }

    /// Returns the key of the oldest event that the mirror has not taken, if it is before `revision`.
    pub fn first_change_before(&self, revision: i64) -> Option<Vec<u8>> {
        let events = self.inbox.events.lock();
        events.first()?.kv.as_ref().filter(|row| row.mod_revision < revision).map(|row| row.key.clone())
    }

    /// Waits for the event of a write below the root path, and so for all before it.
    pub async fn wait_for(&mut self, revision: i64) -> Result<(), MoveError> {
        let reached = self.revision.wait_for(|seen| *seen >= revision).await;
        reached.map(drop).map_err(|_| MoveError::blocked("the old etcd has compacted changes that the copy lacks"))
    }
}

impl Watcher {
    async fn run(self) {
        loop {
            if let Ok(session) = self.etcd.session().await {
                let Err(status) = self.watch_until_compacted(&session).await else { return };
                tracing::info!(reason = status.message(), "the watch of the old etcd has ended; resuming");
                self.etcd.discard(&session).await;
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    async fn watch_until_compacted(&self, session: &Session) -> Result<(), Status> {
        let (key, range_end) = prefix_range(self.prefix.as_bytes());
        let start_revision = self.revision.borrow().saturating_add(1);
        let create = WatchCreateRequest { key, range_end, start_revision, ..WatchCreateRequest::default() };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let requests = session.request(stream::iter([request]).chain(stream::pending()));
        let mut client = WatchClient::new(session.channel.clone()).max_decoding_message_size(REPLY_BYTES_MAX);
        let mut answers = client.watch(requests).await?.into_inner();
        while let Some(answer) = answers.message().await? {
            if answer.compact_revision > 0 {
                return Ok(());
            }
            if answer.canceled {
                return Err(Status::cancelled(answer.cancel_reason));
            }
            let last = answer.events.last().and_then(|event| event.kv.as_ref()).map(|row| row.mod_revision);
            self.inbox.events.lock().extend(answer.events);
            if let Some(revision) = last {
                self.revision.send_replace(revision);
            }
        }
        Err(Status::unavailable("the etcd has closed the stream"))
    }
}

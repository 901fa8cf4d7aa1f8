//! Changes of the workers since a revision. Whenever a watcher can send, it reads the changes since its last revision
//! from the tables. So a slow watcher misses only intermediate states, and needs no buffer.

use std::io;
use std::sync::Arc;

use futures::Stream;
use futures::stream::try_unfold;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tonic::Status;

use super::wire;
use crate::cluster::replica::Replica;
use crate::pb::session::{Gone, WatchResponse};
use crate::process::shutdown::Shutdown;
use crate::state::Event;

/// Maximum number of worker watches at one node. Each watch reads the tables itself, and at worst all workers.
const WORKER_WATCHES_MAX: usize = 1024;

/// Wakes this node's watchers when a worker changed.
pub struct WorkerHub {
    replica: Arc<dyn Replica>,
    /// The number of changes so far.
    changed: watch::Sender<u64>,
    watchers: Arc<Semaphore>,
}

/// One watcher.
struct Watcher {
    replica: Arc<dyn Replica>,
    changed: watch::Receiver<u64>,
    /// The last revision that was sent.
    after: u64,
    /// Whether a first response was sent. It is sent even if nothing has changed.
    begun: bool,
    stop: Shutdown,
    _permit: OwnedSemaphorePermit,
}

impl WorkerHub {
    pub fn new(replica: Arc<dyn Replica>) -> Arc<Self> {
        let watchers = Arc::new(Semaphore::new(WORKER_WATCHES_MAX));
        Arc::new(WorkerHub { replica, changed: watch::Sender::new(0), watchers })
    }

    /// Follows changes from this call on, until `shutdown` is requested.
    pub fn follow(self: Arc<Self>, shutdown: Shutdown) -> impl Future<Output = ()> + Send {
        // The subscription must precede any watch, so it does not wait for the first poll of the future.
        let mut changes = self.replica.changes();
        async move {
            loop {
                let change = tokio::select! {
                    _ = shutdown.requested() => return,
                    change = changes.next() => change,
                };
                if change.may_include(is_of_workers) {
                    self.changed.send_modify(|times| *times += 1);
                }
            }
        }
    }

    /// Returns the number of watches that this node serves.
    pub fn watching(&self) -> usize {
        WORKER_WATCHES_MAX.saturating_sub(self.watchers.available_permits())
    }

    /// Returns the changes after a revision, and then each new change until `stop` is requested. Revision 0 returns all
    /// workers first.
    pub fn watch(
        &self,
        after: u64,
        stop: Shutdown,
    ) -> Result<impl Stream<Item = Result<WatchResponse, Status>> + Send + use<>, Status> {
        let crowded = |_| Status::resource_exhausted("too many watches of workers on this node");
        let permit = self.watchers.clone().try_acquire_owned().map_err(crowded)?;
        let (replica, changed) = (self.replica.clone(), self.changed.subscribe());
        let watcher = Watcher { replica, changed, after, begun: false, stop, _permit: permit };
        Ok(try_unfold(watcher, |mut watcher| async move {
            let response = watcher.next().await?;
            Ok(response.map(|response| (response, watcher)))
        }))
    }
}

fn is_of_workers(event: &Event) -> bool {
    matches!(event, Event::WorkerChanged { .. })
}

impl Watcher {
    /// Waits for the next change. Returns `None` if the replica is closed.
    async fn next(&mut self) -> Result<Option<WatchResponse>, Status> {
        loop {
            // The mark must precede the read of the tables, so that no change is missed.
            self.changed.mark_unchanged();
            let (replica, after) = (self.replica.clone(), self.after);
            // The result may contain all workers, which are thousands of rows.
            let reading = tokio::task::spawn_blocking(move || {
                let view = replica.view()?;
                view.worker_changes(after)
            });
            let changes = reading.await.map_err(|error| unread(io::Error::other(error)))?.map_err(unread)?;
            if !self.begun || changes.revision != self.after {
                (self.begun, self.after) = (true, changes.revision);
                let gone = |(server_id, role): (i64, _)| Gone { server_id, role: i32::from(role) };
                return Ok(Some(WatchResponse {
                    revision: changes.revision,
                    reset: changes.reset,
                    changed: changes.changed.into_iter().map(wire::worker).collect(),
                    gone: changes.gone.into_iter().map(gone).collect(),
                }));
            }
            tokio::select! {
                changed = self.changed.changed() => if changed.is_err() { return Ok(None) },
                _ = self.stop.requested() => return Err(Status::unavailable("this node is shutting down")),
            }
        }
    }
}

fn unread(error: io::Error) -> Status {
    tracing::error!(%error, "cannot read the workers");
    Status::internal(format!("cannot read the workers: {error}"))
}

//! Streams worker changes since a revision. Whenever a watcher is ready to send, it reads the changes since its last
//! revision from the tables. A slow watcher therefore misses only intermediate states, and needs no buffer.

use std::io;
use std::sync::Arc;

use futures::Stream;
use futures::stream::try_unfold;
use roost_cluster::raft_node::RaftNode;
use roost_platform::process::shutdown::Shutdown;
use roost_state_machine::pb::session::{Gone, WatchResponse};
use roost_state_machine::state::Event;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tonic::Status;

use super::wire;

/// Maximum number of worker watches at one node. Each watch reads the tables itself, and at worst all workers.
const WORKER_WATCHES_MAX: usize = 1024;

/// Wakes this node's watchers when a worker changed.
pub struct WorkerWatchHub {
    raft: Arc<dyn RaftNode>,
    /// The number of changes so far.
    changed: watch::Sender<u64>,
    permits: Arc<Semaphore>,
}

struct Watcher {
    raft: Arc<dyn RaftNode>,
    changed: watch::Receiver<u64>,
    /// The last revision that was sent.
    after: u64,
    /// Whether a first response was sent. It is sent even if nothing has changed.
    started: bool,
    stop: Shutdown,
    _permit: OwnedSemaphorePermit,
}

impl WorkerWatchHub {
    pub fn new(raft: Arc<dyn RaftNode>) -> Arc<Self> {
        let permits = Arc::new(Semaphore::new(WORKER_WATCHES_MAX));
        Arc::new(WorkerWatchHub { raft, changed: watch::Sender::new(0), permits })
    }

    /// Notifies the watchers of every worker change from this call on, until `shutdown` is requested.
    pub fn follow(self: Arc<Self>, shutdown: Shutdown) -> impl Future<Output = ()> + Send {
        // Subscribe now rather than at the future's first poll, because the subscription must precede any watch.
        let mut changes = self.raft.changes();
        async move {
            loop {
                let change = tokio::select! {
                    _ = shutdown.requested() => return,
                    change = changes.next() => change,
                };
                if change.may_include(is_worker_event) {
                    self.changed.send_modify(|count| *count += 1);
                }
            }
        }
    }

    pub fn watch_count(&self) -> usize {
        WORKER_WATCHES_MAX.saturating_sub(self.permits.available_permits())
    }

    /// Returns the changes after a revision, and then each new change until `stop` is requested. Revision 0 returns all
    /// workers first.
    pub fn watch(
        &self,
        after: u64,
        stop: Shutdown,
    ) -> Result<impl Stream<Item = Result<WatchResponse, Status>> + Send + use<>, Status> {
        let exhausted = |_| Status::resource_exhausted("too many watches of workers on this node");
        let permit = self.permits.clone().try_acquire_owned().map_err(exhausted)?;
        let raft = self.raft.clone();
        let changed = self.changed.subscribe();
        let watcher = Watcher { raft, changed, after, started: false, stop, _permit: permit };
        Ok(try_unfold(watcher, |mut watcher| async move {
            let response = watcher.next().await?;
            Ok(response.map(|response| (response, watcher)))
        }))
    }
}

fn is_worker_event(event: &Event) -> bool {
    matches!(event, Event::WorkerChanged { .. })
}

impl Watcher {
    /// Waits for the next change. Returns `None` if the Raft node is closed.
    async fn next(&mut self) -> Result<Option<WatchResponse>, Status> {
        loop {
            // Clear the notification before reading the tables, so that no change is missed.
            self.changed.mark_unchanged();
            let raft = self.raft.clone();
            let after = self.after;
            // Read on a blocking thread, because the result may contain thousands of workers.
            let task = tokio::task::spawn_blocking(move || {
                let view = raft.view()?;
                view.worker_changes(after)
            });
            let changes = task.await.map_err(|error| read_error(io::Error::other(error)))?.map_err(read_error)?;
            if !self.started || changes.revision != self.after {
                self.started = true;
                self.after = changes.revision;
                let gone = |(server_id, role): (i64, _)| Gone { server_id, role: i32::from(role) };
                return Ok(Some(WatchResponse {
                    revision: changes.revision,
                    reset: changes.reset,
                    changed: changes.changed.into_iter().map(wire::to_proto).collect(),
                    gone: changes.removed.into_iter().map(gone).collect(),
                }));
            }
            tokio::select! {
                changed = self.changed.changed() => if changed.is_err() { return Ok(None) },
                _ = self.stop.requested() => return Err(Status::unavailable("this node is shutting down")),
            }
        }
    }
}

fn read_error(error: io::Error) -> Status {
    tracing::error!(%error, "cannot read the workers");
    Status::internal(format!("cannot read the workers: {error}"))
}

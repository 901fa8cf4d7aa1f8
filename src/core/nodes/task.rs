//! The leader's work for worker nodes. It commits the session prefix, removes the loads of workers that are gone, and
//! publishes its own sessions if so configured.

use std::collections::BTreeSet;
use std::sync::Arc;

use tokio::sync::broadcast::error::RecvError;
use tokio::time::{MissedTickBehavior, interval};

use super::publish::{Publish, Publisher};
use crate::cluster::call_error::CallError;
use crate::cluster::leader::{LeaderTask, LeaderTerm};
use crate::cluster::lessor::Lessor;
use crate::cluster::loads::Loads;
use crate::cluster::proposer::Proposer;
use crate::cluster::replica::Replica;
use crate::state::{Command, Event, View, WorkerCommand, worker};
use std::time::Duration;

/// Interval at which the leader renews its published sessions and cleans up the loads of workers.
const SESSIONS_INTERVAL: Duration = Duration::from_secs(5);
/// Pause after a failed attempt to commit the session prefix.
const SESSION_RETRY_DELAY: Duration = Duration::from_millis(200);

/// Runs the leader's work for worker nodes.
pub struct SessionTask {
    replica: Arc<dyn Replica>,
    proposer: Arc<Proposer>,
    loads: Arc<Loads>,
    /// Milvus' etcd.rootPath.
    root: String,
    publisher: Option<Publisher>,
}

/// Clears the reported loads when the term ends, for whatever reason.
struct CloseOnDrop<'a>(&'a Loads);

impl Drop for CloseOnDrop<'_> {
    fn drop(&mut self) {
        self.0.clear();
    }
}

impl SessionTask {
    pub fn new(
        replica: Arc<dyn Replica>,
        proposer: Arc<Proposer>,
        lessor: Arc<Lessor>,
        loads: Arc<Loads>,
        root: &str,
        publish: Publish,
    ) -> Arc<Self> {
        let publisher = match publish {
            Publish::Never => None,
            Publish::UnlessTaken | Publish::Always => {
                Some(Publisher::new(replica.clone(), proposer.clone(), lessor, root, publish))
            }
        };
        Arc::new(SessionTask { replica, proposer, loads, root: root.to_owned(), publisher })
    }

    /// Commits the session prefix, unless the tables already hold it.
    async fn set_session_prefix(&self, leading: LeaderTerm) -> Result<(), CallError> {
        let known = View::new(self.replica.view()?.as_ref()).worker_book()?.session_prefix;
        if known == worker::folder(&self.root) {
            return Ok(());
        }
        let command = Command::Worker(WorkerCommand::SetPrefix { root: self.root.clone() });
        self.proposer.propose_internal(leading.term, command).await?;
        Ok(())
    }

    /// Removes the loads of workers whose end was missed, or that reported once more after their end.
    fn sweep(&self) {
        if self.loads.is_empty() {
            return;
        }
        let found = self.replica.view().and_then(|view| View::new(view.as_ref()).workers());
        // If the tables cannot be read, the node stops.
        if let Ok(workers) = found {
            let ids: BTreeSet<i64> = workers.into_iter().map(|worker| worker.id).collect();
            self.loads.retain(|id| ids.contains(&id));
        }
    }

    /// Removes the load of a worker that no longer exists.
    fn handle(&self, event: &Event) {
        let Event::WorkerChanged { id } = event else { return };
        let found = self.replica.view().and_then(|view| View::new(view.as_ref()).worker(*id));
        if matches!(found, Ok(None)) {
            self.loads.forget(*id);
        }
    }
}

#[tonic::async_trait]
impl LeaderTask for SessionTask {
    fn name(&self) -> &'static str {
        "sessions"
    }

    async fn run(&self, leading: LeaderTerm) {
        let _closing = CloseOnDrop(&self.loads);
        self.loads.clear();
        let mut events = self.replica.events();
        self.proposer.clock_settled(leading.term).await;
        while let Err(error) = self.set_session_prefix(leading).await {
            // A cluster that is being upgraded rejects the command until its last member is replaced.
            tracing::debug!(term = leading.term, %error, "session prefix not committed yet; retrying");
            tokio::time::sleep(SESSION_RETRY_DELAY).await;
        }
        let mut published = None;
        let mut due = interval(SESSIONS_INTERVAL);
        due.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                batch = events.recv() => match batch {
                    Ok(batch) => {
                        batch.events.iter().for_each(|event| self.handle(event));
                        // A new node waits for a coordinator.
                        let came = batch.events.iter().any(|event| matches!(event, Event::WorkerChanged { .. }));
                        if let Some(publisher) = self.publisher.as_ref().filter(|_| came && published.is_none()) {
                            publisher.keep(leading, &mut published).await;
                        }
                    }
                    Err(RecvError::Lagged(_)) => self.sweep(),
                    Err(RecvError::Closed) => return std::future::pending().await,
                },
                _ = due.tick() => {
                    self.sweep();
                    if let Some(publisher) = &self.publisher {
                        publisher.keep(leading, &mut published).await;
                    }
                }
            }
        }
    }
}

//! The leader's work for worker nodes. It keeps the session prefix and the served versions as they are configured,
//! removes the loads of workers that are gone, and publishes its own sessions if so configured.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, MissedTickBehavior, interval};

use super::auto_setting::AutoSetting;
use super::proxy::SessionFolder;
use super::publish::{Publish, Publisher};
use super::{VersionGate, untested_version, wal_kind};
use crate::cluster::call_error::CallError;
use crate::cluster::leader::{Leader, LeaderTask};
use crate::cluster::lessor::Lessor;
use crate::cluster::loads::Loads;
use crate::cluster::replica::Change;
use crate::config::{LiveConfig, WRITE_BEFORE_KEY};
use crate::state::{Command, Event, WorkerCommand, worker};

/// Interval at which the leader renews its published sessions and cleans up the loads of workers.
const SESSIONS_INTERVAL: Duration = Duration::from_secs(5);
/// Pause after a failed attempt to commit the session prefix.
const SESSION_RETRY_DELAY: Duration = Duration::from_millis(200);

/// Runs the leader's work for worker nodes.
pub struct SessionTask {
    loads: Arc<Loads>,
    /// Milvus' etcd.rootPath.
    root: String,
    versions: VersionGate,
    config: LiveConfig,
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
        lessor: Arc<Lessor>,
        loads: Arc<Loads>,
        root: &str,
        publish: Publish,
        ip: Option<IpAddr>,
        versions: VersionGate,
        config: LiveConfig,
    ) -> Arc<Self> {
        let publisher = match publish {
            Publish::Never => None,
            Publish::UnlessTaken | Publish::Always => Some(Publisher::new(lessor, root, publish, ip)),
        };
        Arc::new(SessionTask { loads, root: root.to_owned(), versions, config, publisher })
    }

    /// Commits the session prefix and the served versions, unless the tables already hold them.
    async fn configure(&self, leader: &Leader) -> Result<(), CallError> {
        let (book, served, is_upgraded) = {
            let view = leader.view()?;
            (view.worker_book()?, self.versions.served(&view)?, view.has_old_defaults()?)
        };
        let root = self.root.clone();
        if book.served() != served {
            let command = Command::Worker(WorkerCommand::Configure { root: root.clone(), served });
            match leader.propose(command).await {
                // Workers must go on registering while the cluster has not reached this command's version.
                Err(_) if is_upgraded => {}
                outcome => return outcome.map(drop),
            }
        }
        if book.session_prefix != worker::folder(&root) {
            leader.propose(Command::Worker(WorkerCommand::SetPrefix { root })).await?;
        }
        Ok(())
    }

    /// Makes the processes that start from now on use the log that the streaming nodes use.
    async fn pin_wal_kind(&self, leader: &Leader) -> Result<(), CallError> {
        let command = wal_kind::pin(leader.view()?.as_ref(), &self.root)?;
        if let Some(command) = command {
            leader.propose(command).await?;
        }
        Ok(())
    }

    async fn switch_auto_setting(&self, leader: &Leader, wait: &mut AutoSetting) -> Result<(), CallError> {
        let command = wait.due(leader.view()?.as_ref(), &self.root, Instant::now())?;
        if let Some(command) = command {
            leader.propose(command).await?;
            tracing::info!("all nodes of Milvus have {WRITE_BEFORE_KEY}, which is now on");
        }
        Ok(())
    }

    /// Logs each node of an unsupported or untested version once. `named` holds those that were logged and still exist.
    fn name_unsupported(&self, leader: &Leader, named: &mut BTreeSet<i64>) -> io::Result<()> {
        let view = leader.view()?;
        if SessionFolder::under(&self.root).has_another_coordinator(view.as_ref(), &leader.replica().members())? {
            return Ok(());
        }
        let versions = self.versions.at(&view)?;
        let before = std::mem::take(named);
        for worker in view.workers()? {
            let Some(complaint) = versions.complaint(&worker).or_else(|| untested_version(&worker)) else { continue };
            if named.insert(worker.id) && !before.contains(&worker.id) {
                let role = worker::role_name(worker.role());
                tracing::warn!(server = worker.id, role, address = worker.address, "{complaint}");
            }
        }
        Ok(())
    }

    /// Compares everything that this task has committed with what is true now. The next round repeats what fails.
    async fn keep_up(&self, leader: &Leader, published: &mut Option<i64>) {
        self.sweep(leader);
        if let Err(error) = self.configure(leader).await {
            tracing::debug!(term = leader.term(), %error, "settings of workers not committed");
        }
        if let Some(publisher) = &self.publisher {
            publisher.keep(leader, published).await;
        }
        if published.is_some()
            && let Err(error) = self.pin_wal_kind(leader).await
        {
            tracing::debug!(term = leader.term(), %error, "mq.type not stored");
        }
    }

    /// Removes the loads of workers whose end was missed, or that reported once more after their end.
    fn sweep(&self, leader: &Leader) {
        if self.loads.is_empty() {
            return;
        }
        let found = leader.view().and_then(|view| view.workers());
        // If the tables cannot be read, the node stops.
        if let Ok(workers) = found {
            let ids: BTreeSet<i64> = workers.into_iter().map(|worker| worker.id).collect();
            self.loads.retain(|id| ids.contains(&id));
        }
    }

    /// Removes the load of a worker that no longer exists.
    fn handle(&self, leader: &Leader, event: &Event) {
        let Event::WorkerChanged { id } = event else { return };
        let found = leader.view().and_then(|view| view.worker(*id));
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

    async fn run(&self, leader: &Leader) {
        let _closing = CloseOnDrop(&self.loads);
        self.loads.clear();
        let mut changes = leader.changes();
        while let Err(error) = self.configure(leader).await {
            // A cluster that is being upgraded rejects the command until its last member is replaced.
            tracing::debug!(term = leader.term(), %error, "session prefix not committed yet; retrying");
            tokio::time::sleep(SESSION_RETRY_DELAY).await;
        }
        let mut published = None;
        let (mut named, mut auto_setting) = (BTreeSet::new(), AutoSetting::default());
        let mut due = interval(SESSIONS_INTERVAL);
        due.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                change = changes.next() => match change {
                    Change::Events(events) => {
                        events.iter().for_each(|event| self.handle(leader, event));
                        // A new node waits for a coordinator.
                        let came = events.iter().any(|event| matches!(event, Event::WorkerChanged { .. }));
                        if let Some(publisher) = self.publisher.as_ref().filter(|_| came && published.is_none()) {
                            publisher.keep(leader, &mut published).await;
                        }
                    }
                    Change::Reset => self.sweep(leader),
                },
                _ = due.tick() => {
                    // If the tables cannot be read, the node stops.
                    let _ = self.name_unsupported(leader, &mut named);
                    self.keep_up(leader, &mut published).await;
                    if published.is_none() || !self.config.get().milvus.write_before_materialization {
                        auto_setting = AutoSetting::default();
                    } else if let Err(error) = self.switch_auto_setting(leader, &mut auto_setting).await {
                        tracing::debug!(term = leader.term(), %error, "{WRITE_BEFORE_KEY} not stored");
                    }
                }
            }
        }
    }
}

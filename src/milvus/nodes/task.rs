//! The leader task for worker sessions. It commits the configured session prefix and supported versions, drops the load
//! reports of departed workers, and publishes the coordinator's sessions if so configured.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use roost_cluster::call_error::CallError;
use roost_cluster::keyring::Keyring;
use roost_cluster::leader::{Leader, LeaderTask};
use roost_cluster::lessor::Lessor;
use roost_cluster::loads::WorkerLoads;
use roost_cluster::raft_node::StateChange;
use roost_config::{LiveConfig, WRITE_BEFORE_KEY};
use roost_state_machine::state::Event;
use roost_state_machine::state::cluster::worker::{self, ConfigureWorkers, SetWorkerPrefix};
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::auto_setting::MaterializationGate;
use super::proxy::SessionPrefix;
use super::publish::{PublishMode, Publisher};
use super::{VersionGate, untested_version, wal_kind};

/// Interval at which the leader renews its published sessions and cleans up the loads of workers.
const SESSIONS_INTERVAL: Duration = Duration::from_secs(5);
/// Delay after a failed attempt to commit the session prefix.
const SESSION_RETRY_DELAY: Duration = Duration::from_millis(200);

pub struct SessionTask {
    loads: Arc<WorkerLoads>,
    /// Milvus' etcd.rootPath.
    root: String,
    versions: VersionGate,
    config: LiveConfig,
    publisher: Option<Publisher>,
}

impl SessionTask {
    pub fn new(
        lessor: Arc<Lessor>,
        loads: Arc<WorkerLoads>,
        mode: PublishMode,
        ip: Option<IpAddr>,
        versions: VersionGate,
        config: LiveConfig,
        keyring: Arc<Keyring>,
    ) -> Arc<Self> {
        let root = config.get().etcd.root_path.clone();
        let keyring = config.get().internal_needs_secret().then_some(keyring);
        let publisher = match mode {
            PublishMode::Never => None,
            PublishMode::UnlessTaken | PublishMode::Always => {
                Some(Publisher::new(lessor, &root, mode, ip).with_secret_id(keyring))
            }
        };
        Arc::new(SessionTask { loads, root, versions, config, publisher })
    }

    /// Commits the session prefix and the allowed Milvus versions, unless the tables already hold them.
    async fn configure(&self, leader: &Leader) -> Result<(), CallError> {
        let registry = leader.view()?.worker_meta()?;
        let served = self.versions.allowed_versions(&leader.view()?)?;
        let root = self.root.clone();
        if registry.supported() != served {
            leader.propose(ConfigureWorkers { root, served }).await?;
        } else if registry.session_prefix != worker::session_prefix(&root) {
            leader.propose(SetWorkerPrefix { root }).await?;
        }
        Ok(())
    }

    /// Stores `mq.type`, so that processes started later use the same WAL as the current streaming nodes.
    async fn pin_wal_kind(&self, leader: &Leader) -> Result<(), CallError> {
        let command = wal_kind::pin_command(leader.view()?.as_ref(), &self.root)?;
        if let Some(command) = command {
            // If the key is not written, the next round finds that out.
            let _ = leader.propose(command).await?;
        }
        Ok(())
    }

    /// Turns on Milvus' `function.enableWriteBeforeMaterialization` (`WRITE_BEFORE_KEY`) once all nodes support it.
    async fn enable_materialization(&self, leader: &Leader, gate: &mut MaterializationGate) -> Result<(), CallError> {
        let command = gate.poll(leader.view()?.as_ref(), &self.root, Instant::now())?;
        if let Some(command) = command {
            // If the key is not written, the next round finds that out.
            let _ = leader.propose(command).await?;
            tracing::info!("all nodes of Milvus have {WRITE_BEFORE_KEY}, which is now on");
            self.configure(leader).await?;
        }
        Ok(())
    }

    /// Logs each node of an unsupported or untested version once. `logged` holds the live nodes already reported.
    fn log_unsupported(&self, leader: &Leader, logged: &mut BTreeSet<i64>) -> io::Result<()> {
        let view = leader.view()?;
        if SessionPrefix::new(&self.root).has_another_coordinator(view.as_ref())? {
            return Ok(());
        }
        let versions = self.versions.for_view(&view)?;
        let before = std::mem::take(logged);
        for worker in view.workers()? {
            let Some(warning) = versions.warning(&worker).or_else(|| untested_version(&worker)) else { continue };
            if logged.insert(worker.id) && !before.contains(&worker.id) {
                let role = worker::role_name(worker.role());
                tracing::warn!(server = worker.id, role, address = worker.address, "{warning}");
            }
        }
        Ok(())
    }

    /// Runs one maintenance round; the next retries any failure. `lease` holds the published coordinator sessions.
    async fn reconcile(&self, leader: &Leader, lease: &mut Option<i64>) {
        self.prune_loads(leader);
        if let Err(error) = self.configure(leader).await {
            tracing::debug!(term = leader.term(), %error, "settings of workers not committed");
        }
        if let Some(publisher) = &self.publisher {
            publisher.publish_or_renew(leader, lease).await;
        }
        if lease.is_some()
            && let Err(error) = self.pin_wal_kind(leader).await
        {
            tracing::debug!(term = leader.term(), %error, "mq.type not stored");
        }
    }

    /// Drops the loads of workers whose removal event was missed, or that reported once more after their removal.
    fn prune_loads(&self, leader: &Leader) {
        if self.loads.is_empty() {
            return;
        }
        let result = leader.view().and_then(|view| view.workers());
        // Read errors can be ignored here, because they stop the node.
        if let Ok(workers) = result {
            let ids: BTreeSet<i64> = workers.into_iter().map(|worker| worker.id).collect();
            self.loads.retain(|id| ids.contains(&id));
        }
    }

    /// Removes the load of a worker that no longer exists.
    fn handle_event(&self, leader: &Leader, event: &Event) {
        let Event::WorkerChanged { id } = event else { return };
        let result = leader.view().and_then(|view| view.worker(*id));
        if matches!(result, Ok(None)) {
            self.loads.remove(*id);
        }
    }
}

#[tonic::async_trait]
impl LeaderTask for SessionTask {
    fn name(&self) -> &'static str {
        "sessions"
    }

    async fn run(&self, leader: &Leader) {
        // Clears the reported loads when the term ends, for whatever reason.
        scopeguard::defer! { self.loads.clear(); }
        self.loads.clear();
        let mut changes = leader.changes();
        while let Err(error) = self.configure(leader).await {
            tracing::debug!(term = leader.term(), %error, "session prefix not committed yet; retrying");
            tokio::time::sleep(SESSION_RETRY_DELAY).await;
        }
        let mut lease = None;
        let mut logged = BTreeSet::new();
        let mut gate = MaterializationGate::default();
        let mut ticker = interval(SESSIONS_INTERVAL);
        ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                change = changes.next() => match change {
                    StateChange::Events(events) => {
                        for event in events.iter() {
                            self.handle_event(leader, event);
                        }
                        // A worker change may be a new node that is waiting for a coordinator, so publish right away.
                        let changed = events.iter().any(|event| matches!(event, Event::WorkerChanged { .. }));
                        if let Some(publisher) = self.publisher.as_ref().filter(|_| changed && lease.is_none()) {
                            publisher.publish_or_renew(leader, &mut lease).await;
                        }
                    }
                    StateChange::Reset => self.prune_loads(leader),
                },
                _ = ticker.tick() => {
                    // Read errors can be ignored here, because they stop the node.
                    let _ = self.log_unsupported(leader, &mut logged);
                    self.reconcile(leader, &mut lease).await;
                    if lease.is_none() || !self.config.get().milvus.write_before_materialization {
                        gate = MaterializationGate::default();
                    } else if let Err(error) = self.enable_materialization(leader, &mut gate).await {
                        tracing::debug!(term = leader.term(), %error, "{WRITE_BEFORE_KEY} not stored");
                    }
                }
            }
        }
    }
}

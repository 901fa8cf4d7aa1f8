//! Starts and stops a node.

use std::collections::BTreeSet;
use std::ops::Deref;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use parking_lot::Mutex;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::{Semaphore, broadcast, watch};
use tokio::time::Instant;

use super::barrier::LeaderChecks;
use super::batch::{self, Batches};
use super::clock::SuspendDetector;
use super::config::HostConfig;
use super::environment::Environment;
use super::failure::{DiskFault, watch_failure};
use super::leaders::{LeaderChanges, publish_leadership};
use super::opening::{self, OpenedDisk};
use super::read::FollowerChecks;
use super::shortage::{self, Shortage};
use super::succession::{self, Heard};
use super::sweep::{self, Sweeps};
use super::{arrival, bootstrap, housekeeping, roll_call, row_check};
use crate::apply::{AppliedEvents, StateShared, StateStore};
use crate::error::StartError;
use crate::join::calls::Caller;
use crate::join::{self, Founders};
use crate::log::LogStore;
use crate::machine::Machine;
use crate::network::proto::peer_server::PeerServer;
use crate::network::{AppendService, Dial, Identity, PeerService, Secret, Transport, append_service, dial_tcp};
use crate::storage::disk::DiskGuard;
use crate::storage::marker::ClusterId;
use crate::storage::wal::Wal;
use crate::system::Alarm;
use crate::types::{Leadership, Member, NodeId, TypeConfig, Vote};

/// Threads for Raft, its peers and apply; client load runs on other threads. These tasks mostly wait for each other's
/// results, so a second thread would mainly add the time to wake it. During a long apply, the other tasks move to
/// another thread.
const RAFT_THREADS: usize = 1;
/// How long a stopping node waits for its own tasks.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// The state that the host's parts share.
pub struct HostCore<M: Machine> {
    pub(crate) raft: openraft::Raft<TypeConfig, StateStore<M>>,
    pub(crate) shared: Arc<StateShared<M>>,
    pub(crate) identity: Arc<Identity>,
    pub(crate) leader_checks: LeaderChecks,
    pub(crate) snapshot_dir: PathBuf,
    pub(crate) config: HostConfig,
    pub(crate) transport: Transport,
    pub(super) log: LogStore,
    pub(super) wal: Wal,
    pub(crate) disk: DiskGuard,
    pub(super) shortage: Mutex<Shortage>,
    pub(super) leadership: watch::Receiver<Leadership>,
    pub(super) leader_changes: LeaderChanges,
    pub(super) follower_checks: FollowerChecks,
    pub(super) in_flight: Arc<Semaphore>,
    pub(super) batches: Batches,
    pub(super) retry_pause: Duration,
    /// Set while the space of a purged log is being reclaimed.
    pub(super) reclaiming: Arc<AtomicBool>,
    /// Allows one membership change at a time from this node.
    pub(super) changing: tokio::sync::Mutex<()>,
    pub(super) started: Instant,
    votes_after: Instant,
    /// Set when Raft is stopped on purpose, so that its end is not a failure.
    pub(super) stopping: AtomicBool,
    pub(super) failure: watch::Sender<Option<String>>,
    pub(super) disk_fault: OnceLock<DiskFault>,
    pub(super) rows_checked: AtomicBool,
    pub(super) has_called_roll: AtomicBool,
    pub(super) reached: Mutex<Vec<NodeId>>,
    /// Allows one incoming snapshot at a time: each is a file as large as the state.
    pub(crate) receiving: Semaphore,
    pub(super) joins: Caller,
    /// Allows one decision about a new node at a time. It is taken before `changing`.
    pub(super) admitting: tokio::sync::Mutex<()>,
    pub(super) heard: Mutex<Heard>,
    pub(super) sweeps: Sweeps,
}

/// A running node. Dropping it without [`Host::stop`] is a crash that the disk survives.
pub struct Host<M: Machine> {
    core: Arc<HostCore<M>>,
    runtime: Mutex<Option<Runtime>>,
    handle: Handle,
}

impl<M: Machine> Deref for Host<M> {
    type Target = HostCore<M>;

    fn deref(&self) -> &HostCore<M> {
        &self.core
    }
}

impl<M: Machine> Host<M> {
    /// Opens the node's disk and joins its cluster. Returns before a leader is known.
    pub async fn start(config: HostConfig, machine: M) -> Result<Arc<Self>, StartError> {
        Self::start_with(config, dial_tcp(), machine).await
    }

    /// Works as [`Host::start`], but connects to peers with `dial`.
    pub async fn start_with(config: HostConfig, dial: Dial, machine: M) -> Result<Arc<Self>, StartError> {
        let runtime =
            Builder::new_multi_thread().worker_threads(RAFT_THREADS).thread_name("raft").enable_all().build()?;
        let handle = runtime.handle().clone();
        let starting = handle.spawn(async move {
            std::fs::create_dir_all(&config.data_dir)?;
            let environment = Environment::of_machine(&config, dial)?;
            HostCore::start(config, environment, machine).await
        });
        match starting.await.unwrap_or_else(|panic| Err(StartError::Raft(panic.to_string()))) {
            Ok(core) => Ok(Arc::new(Host { core, runtime: Mutex::new(Some(runtime)), handle })),
            Err(error) => {
                end(runtime).await;
                Err(error)
            }
        }
    }

    /// Works as [`Host::start`], but in the given environment and on the caller's runtime. The runtime must outlive the
    /// host.
    pub async fn start_in(environment: Environment, config: HostConfig, machine: M) -> Result<Arc<Self>, StartError> {
        std::fs::create_dir_all(&config.data_dir)?;
        let core = HostCore::start(config, environment, machine).await?;
        Ok(Arc::new(Host { core, runtime: Mutex::new(None), handle: Handle::current() }))
    }

    /// Returns the service that peers call. It must be served on the peer listener, on [`Host::runtime`].
    pub fn peer_service(&self) -> PeerServer<PeerService<M>> {
        PeerService::server(self.core.clone())
    }

    /// Returns the service that leaders append to, for the same listener: see [`crate::network::demux`].
    pub fn append_service(&self) -> AppendService {
        append_service(self.core.clone())
    }

    pub(super) fn core(&self) -> Arc<HostCore<M>> {
        self.core.clone()
    }

    /// Returns a task for [`Host::runtime`] that logs when peers and the quorum go and return.
    pub fn log_contacts(&self) -> impl Future<Output = ()> + use<M> {
        self.core.clone().watch_contacts()
    }

    /// Returns the runtime that Raft runs on, which is separate from client load.
    pub fn runtime(&self) -> &Handle {
        &self.handle
    }

    /// Stops Raft and syncs the log. Transfer leadership first, so that clients do not notice the stop.
    pub async fn stop(&self) {
        self.stop_raft().await;
        let runtime = self.runtime.lock().take();
        if let Some(runtime) = runtime {
            end(runtime).await;
        }
    }

    /// Does the same, but keeps the runtime, whose timers the tasks of other runtimes may still use.
    pub async fn stop_raft(&self) {
        let core = self.core.clone();
        core.stopping.store(true, Ordering::Relaxed);
        let stopping = self.handle.spawn(async move {
            // A core that has already stopped returns an error.
            let _ = core.raft.shutdown().await;
            if let Err(error) = core.wal.barrier().await {
                tracing::warn!(%error, "could not sync the log while stopping");
            }
        });
        let _ = tokio::time::timeout(STOP_TIMEOUT, stopping).await;
    }
}

impl<M: Machine> Drop for Host<M> {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.lock().take() {
            // Use a separate thread, because a runtime must not be waited for on a thread of another one. Wait for it,
            // because RocksDB must not be in use when the process ends.
            let ending = std::thread::spawn(move || runtime.shutdown_timeout(STOP_TIMEOUT));
            let _ = ending.join();
        }
    }
}

impl<M: Machine> HostCore<M> {
    async fn start(mut config: HostConfig, environment: Environment, machine: M) -> Result<Arc<Self>, StartError> {
        let Environment { engine, syncing, dial, gaps } = environment;
        let OpenedDisk { marker, wal, log, store, rows } = OpenedDisk::open(&config, &engine, &syncing, machine)?;
        let founders = join::disk::founders(engine.as_ref())?;
        let pristine = log.is_pristine();
        if pristine {
            config.initial_members.extend(founders.numbered().map(|(id, node)| (id, node.profile.member.clone())));
        }
        let shared = store.shared();
        let lease = config.lease();
        let identity = Arc::new(Identity::new(marker, config.shared_secret.clone(), lease, engine.clone()));
        let transport = transport(&config, identity.clone(), dial.clone());
        let options = Arc::new(config.openraft(pristine)?);
        let granted = log.exchange_lease(lease)?;
        let raft = openraft::Raft::new(config.node_id, options, transport.clone(), log.clone(), store).await;
        let raft = raft.map_err(|error| opening::cause(engine.as_ref(), &error))?;
        let (leadership, leader_changes) = publish_leadership(&raft);
        let core = Arc::new(HostCore {
            leader_checks: LeaderChecks::start(raft.clone(), lease, SuspendDetector::new(lease, gaps)),
            joins: Caller { dial, secret: identity.secret().clone() },
            shared,
            identity,
            snapshot_dir: config.snapshot_dir(),
            transport,
            log,
            wal,
            disk: DiskGuard::new(&config.data_dir, config.min_free_bytes, config.ballast_bytes),
            shortage: Mutex::default(),
            leadership,
            leader_changes,
            follower_checks: FollowerChecks::default(),
            in_flight: Arc::new(Semaphore::new(config.max_proposal_bytes_in_flight)),
            batches: Batches::new(config.batches),
            retry_pause: Duration::from_millis(config.heartbeat_ms.clamp(5, 50)),
            reclaiming: Arc::new(AtomicBool::new(false)),
            changing: tokio::sync::Mutex::new(()),
            started: Instant::now(),
            votes_after: if pristine { Instant::now() } else { Instant::now() + lease.max(granted) },
            stopping: AtomicBool::new(false),
            failure: watch::Sender::new(None),
            disk_fault: OnceLock::new(),
            rows_checked: AtomicBool::new(false),
            has_called_roll: AtomicBool::new(pristine),
            reached: Mutex::default(),
            receiving: Semaphore::new(1),
            admitting: tokio::sync::Mutex::new(()),
            heard: Mutex::default(),
            sweeps: Sweeps::default(),
            raft,
            config,
        });
        core.spawn_tasks(founders);
        tokio::spawn(row_check::run(core.clone(), rows));
        Ok(core)
    }

    fn spawn_tasks(self: &Arc<Self>, founders: Founders) {
        // No task may run before the free space is known.
        self.measure_disk();
        tokio::spawn(watch_failure(self.clone()));
        tokio::spawn(batch::run(self.clone()));
        tokio::spawn(hold_elections(self.clone()));
        tokio::spawn(roll_call::run(self.clone()));
        tokio::spawn(bootstrap::run(self.clone()));
        tokio::spawn(housekeeping::run(self.clone()));
        tokio::spawn(shortage::run(self.clone()));
        tokio::spawn(arrival::run(self.clone()));
        tokio::spawn(sweep::run(self.clone()));
        tokio::spawn(succession::run(self.clone(), founders));
    }

    /// Returns whether the lease that this node may have granted before its restart has expired, and the members have
    /// had the chance to object to its disk.
    pub(crate) fn may_vote(&self) -> bool {
        let is_unopposed = self.has_called_roll.load(Ordering::Acquire) && self.disk_fault().is_none();
        is_unopposed && Instant::now() >= self.votes_after
    }

    pub(crate) fn stored_vote(&self) -> Option<Vote> {
        self.log.vote()
    }

    /// Lets this node campaign, or forbids it. A removed node would get no votes, and openraft logs each rejection.
    pub(super) fn allow_elections(&self) {
        let is_member = self.removal().borrow().is_none();
        self.raft.runtime_config().elect(self.may_vote() && is_member && self.withdrawal().is_none());
    }

    /// Returns how many new leaders this node has seen in the last 15 minutes.
    pub fn recent_elections(&self) -> usize {
        self.leader_changes.recent()
    }

    /// Returns the leader as this node sees it.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.clone()
    }

    /// Returns the events from now on, except entries that only have common ones (see [`Machine::is_common`]). A
    /// receiver that falls behind gets `Lagged` and must read the state again. It must also do so after an empty batch,
    /// which means that a snapshot was installed.
    pub fn events(&self) -> broadcast::Receiver<Arc<AppliedEvents<M::Event>>> {
        self.shared.events.subscribe()
    }

    /// Does the same, but with all entries that have events.
    pub fn all_events(&self) -> broadcast::Receiver<Arc<AppliedEvents<M::Event>>> {
        self.shared.all_events.subscribe()
    }

    /// Returns the alarms in force in the state that this node has applied.
    pub fn alarms(&self) -> Vec<Alarm> {
        self.shared.system().alarms.clone()
    }

    pub fn node_id(&self) -> NodeId {
        self.identity.node_id
    }

    /// Returns the cluster that this disk belongs to, if any.
    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.identity.cluster_id()
    }

    /// Returns the secret that calls between members carry.
    pub fn secret(&self) -> &Secret {
        self.identity.secret()
    }

    /// Returns a member's addresses in the effective membership.
    pub fn member(&self, node: NodeId) -> Option<Member> {
        self.raft.metrics().borrow_watched().membership_config.get_node(&node).cloned()
    }

    /// Returns the voters and learners of the effective membership.
    pub fn members(&self) -> Vec<(NodeId, Member)> {
        let membership = self.raft.metrics().borrow_watched().membership_config.clone();
        membership.nodes().map(|(id, member)| (*id, member.clone())).collect()
    }

    /// Returns the voters of the effective membership.
    pub fn voters(&self) -> BTreeSet<NodeId> {
        self.raft.metrics().borrow_watched().membership_config.voter_ids().collect()
    }
}

/// Shuts down Raft's runtime and waits for it, so that the disk is not in use when the process ends.
async fn end(runtime: Runtime) {
    let _ = tokio::task::spawn_blocking(move || runtime.shutdown_timeout(STOP_TIMEOUT)).await;
}

fn transport(config: &HostConfig, identity: Arc<Identity>, dial: Dial) -> Transport {
    let no_progress = config.lease().max(Duration::from_millis(500)) * 2;
    Transport::new(identity, dial, no_progress, config.lease())
}

/// Enables elections once the lease that a restarted node may have granted has expired. Until then it neither campaigns
/// nor votes.
async fn hold_elections<M: Machine>(core: Arc<HostCore<M>>) {
    if core.may_vote() {
        return;
    }
    tokio::time::sleep_until(core.votes_after).await;
    core.allow_elections();
}

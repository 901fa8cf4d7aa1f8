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
use super::batch::{self, ProposalBatcher};
use super::clock::SuspendDetector;
use super::config::HostConfig;
use super::disk_pressure::{self, DiskPressure};
use super::environment::HostEnvironment;
use super::failure::{DiskFault, watch_failure};
use super::leaders::{LeaderChanges, publish_leadership};
use super::open_disk::{self, OpenedDisk};
use super::promotion::{self, LastContact};
use super::read::ReadIndexBatcher;
use super::sweep::{self, SweepProgress};
use super::{blocked, bootstrap, catch_up, housekeeping, peer_check, row_check};
use crate::apply::{AppliedEvents, SharedState, StateStore};
use crate::error::HostStartError;
use crate::join::rpc::JoinRpcClient;
use crate::join::{self, Founders};
use crate::log::LogStore;
use crate::machine::Machine;
use crate::network::proto::peer_server::PeerServer;
use crate::network::{
    AppendService, Dialer, NodeIdentity, PeerService, PeerTransport, SharedSecret, append_service, dial_tcp,
};
use crate::storage::disk::DiskGuard;
use crate::storage::marker::ClusterId;
use crate::storage::wal::WalSyncer;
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
    pub(crate) shared: Arc<SharedState<M>>,
    pub(crate) identity: Arc<NodeIdentity>,
    pub(crate) leader_checks: LeaderChecks,
    pub(crate) snapshot_dir: PathBuf,
    pub(crate) config: HostConfig,
    pub(crate) transport: PeerTransport,
    pub(super) log: LogStore,
    pub(super) wal: WalSyncer,
    pub(crate) disk: DiskGuard,
    pub(super) disk_pressure: Mutex<DiskPressure>,
    pub(super) leadership: watch::Receiver<Leadership>,
    pub(super) leader_changes: LeaderChanges,
    pub(super) read_batcher: ReadIndexBatcher,
    pub(super) in_flight: Arc<Semaphore>,
    pub(super) batcher: ProposalBatcher,
    pub(super) retry_delay: Duration,
    /// Set while the space of a purged log is being reclaimed.
    pub(super) reclaiming: Arc<AtomicBool>,
    /// Allows one membership change at a time from this node.
    pub(super) membership_lock: tokio::sync::Mutex<()>,
    pub(super) started: Instant,
    vote_not_before: Instant,
    /// Set when Raft is stopped on purpose, so that its end is not a failure.
    pub(super) stopping: AtomicBool,
    pub(super) failure: watch::Sender<Option<String>>,
    pub(super) disk_fault: OnceLock<DiskFault>,
    pub(super) rows_checked: AtomicBool,
    pub(super) peers_checked: AtomicBool,
    pub(super) reachable: Mutex<Vec<NodeId>>,
    /// Allows one incoming snapshot at a time: each is a file as large as the state.
    pub(crate) snapshot_slot: Semaphore,
    pub(super) join_client: JoinRpcClient,
    /// Serializes admissions and promotions. It must be acquired before `membership_lock`.
    pub(super) admission_lock: tokio::sync::Mutex<()>,
    pub(super) last_contact: Mutex<LastContact>,
    pub(super) sweeps: SweepProgress,
    /// Set by the application's watchdog.
    pub(super) blocked: watch::Sender<bool>,
    /// Whether the node leaves elections to the others, because it is blocked.
    pub(super) is_abstaining: AtomicBool,
}

/// A running node. Dropping it without [`Host::stop`] is equivalent to a crash, which leaves the disk consistent.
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
    pub async fn start(config: HostConfig, machine: M) -> Result<Arc<Self>, HostStartError> {
        Self::start_with(config, dial_tcp(), machine).await
    }

    /// Like [`Host::start`], but connects to peers with `dial`.
    pub async fn start_with(config: HostConfig, dial: Dialer, machine: M) -> Result<Arc<Self>, HostStartError> {
        let runtime =
            Builder::new_multi_thread().worker_threads(RAFT_THREADS).thread_name("raft").enable_all().build()?;
        let handle = runtime.handle().clone();
        let task = handle.spawn(async move {
            std::fs::create_dir_all(&config.data_dir)?;
            let environment = HostEnvironment::system(&config, dial)?;
            HostCore::start(config, environment, machine).await
        });
        match task.await.unwrap_or_else(|panic| Err(HostStartError::Raft(panic.to_string()))) {
            Ok(core) => Ok(Arc::new(Host { core, runtime: Mutex::new(Some(runtime)), handle })),
            Err(error) => {
                shutdown_runtime(runtime).await;
                Err(error)
            }
        }
    }

    /// Like [`Host::start`], but uses the given environment and the caller's runtime, which must outlive the host.
    pub async fn start_in(
        environment: HostEnvironment,
        config: HostConfig,
        machine: M,
    ) -> Result<Arc<Self>, HostStartError> {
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

    /// Returns a task for [`Host::runtime`] that logs when a peer or the quorum is lost or regained.
    pub fn log_reachability(&self) -> impl Future<Output = ()> + use<M> {
        self.core.clone().probe_peers()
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
            shutdown_runtime(runtime).await;
        }
    }

    /// Like [`Host::stop`], but keeps the runtime alive, because tasks on other runtimes may still use its timers.
    pub async fn stop_raft(&self) {
        let core = self.core.clone();
        core.stopping.store(true, Ordering::Relaxed);
        let task = self.handle.spawn(async move {
            // A core that has already stopped returns an error.
            let _ = core.raft.shutdown().await;
            if let Err(error) = core.wal.barrier().await {
                tracing::warn!(%error, "could not sync the Raft log while stopping");
            }
        });
        let _ = tokio::time::timeout(STOP_TIMEOUT, task).await;
    }
}

impl<M: Machine> Drop for Host<M> {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.lock().take() {
            // Shut down on a separate thread, because blocking inside another runtime is not allowed. Join the thread,
            // because RocksDB must not be in use when the process exits.
            let thread = std::thread::spawn(move || runtime.shutdown_timeout(STOP_TIMEOUT));
            let _ = thread.join();
        }
    }
}

impl<M: Machine> HostCore<M> {
    async fn start(
        mut config: HostConfig,
        environment: HostEnvironment,
        machine: M,
    ) -> Result<Arc<Self>, HostStartError> {
        let HostEnvironment { engine, sync_mode, dial, offsets } = environment;
        let OpenedDisk { marker, wal, log, store, row_check } =
            OpenedDisk::open(&config, &engine, &sync_mode, machine)?;
        let founders = join::disk::founders(engine.as_ref())?;
        let pristine = log.is_pristine();
        if pristine {
            config.initial_members.extend(founders.with_ids().map(|(id, node)| (id, node.profile.member.clone())));
        }
        let shared = store.shared();
        let lease = config.lease();
        let identity = Arc::new(NodeIdentity::new(marker, config.shared_secret.clone(), lease, engine.clone()));
        let transport = build_transport(&config, identity.clone(), dial.clone());
        let options = Arc::new(config.to_openraft(pristine)?);
        let last_lease = log.swap_lease(lease)?;
        let raft = openraft::Raft::new(config.node_id, options, transport.clone(), log.clone(), store).await;
        let raft = raft.map_err(|error| open_disk::start_error(engine.as_ref(), &error))?;
        let (leadership, leader_changes) = publish_leadership(&raft);
        let detector = SuspendDetector::new(lease, config.trust_clock.then_some(offsets));
        let core = Arc::new(HostCore {
            leader_checks: LeaderChecks::start(raft.clone(), lease, detector),
            join_client: JoinRpcClient { dial, secret: identity.secret().clone() },
            shared,
            identity,
            snapshot_dir: config.snapshot_dir(),
            transport,
            log,
            wal,
            disk: DiskGuard::new(&config.data_dir, config.min_free_bytes, config.ballast_bytes),
            disk_pressure: Mutex::default(),
            leadership,
            leader_changes,
            read_batcher: ReadIndexBatcher::default(),
            in_flight: Arc::new(Semaphore::new(config.max_proposal_bytes_in_flight)),
            batcher: ProposalBatcher::new(config.batches),
            retry_delay: Duration::from_millis(config.heartbeat_ms.clamp(5, 50)),
            reclaiming: Arc::new(AtomicBool::new(false)),
            membership_lock: tokio::sync::Mutex::new(()),
            started: Instant::now(),
            vote_not_before: if pristine { Instant::now() } else { Instant::now() + lease.max(last_lease) },
            stopping: AtomicBool::new(false),
            failure: watch::Sender::new(None),
            disk_fault: OnceLock::new(),
            rows_checked: AtomicBool::new(false),
            peers_checked: AtomicBool::new(pristine),
            reachable: Mutex::default(),
            snapshot_slot: Semaphore::new(1),
            admission_lock: tokio::sync::Mutex::new(()),
            last_contact: Mutex::default(),
            sweeps: SweepProgress::default(),
            blocked: watch::Sender::new(false),
            is_abstaining: AtomicBool::new(false),
            raft,
            config,
        });
        core.spawn_tasks(founders);
        tokio::spawn(row_check::run(core.clone(), row_check));
        Ok(core)
    }

    fn spawn_tasks(self: &Arc<Self>, founders: Founders) {
        // No task may run before the free space is known.
        self.measure_disk();
        tokio::spawn(watch_failure(self.clone()));
        tokio::spawn(batch::run(self.clone()));
        tokio::spawn(enable_elections_after_lease(self.clone()));
        tokio::spawn(peer_check::run(self.clone()));
        tokio::spawn(bootstrap::run(self.clone()));
        tokio::spawn(housekeeping::run(self.clone()));
        tokio::spawn(disk_pressure::run(self.clone()));
        tokio::spawn(blocked::run(self.clone()));
        tokio::spawn(catch_up::run(self.clone()));
        tokio::spawn(sweep::run(self.clone()));
        tokio::spawn(promotion::run(self.clone(), founders));
    }

    /// Returns whether any lease that this node granted before its restart has expired, and the first peer check has
    /// found nothing wrong with its disk.
    pub(crate) fn may_vote(&self) -> bool {
        let is_checked = self.peers_checked.load(Ordering::Acquire) && self.disk_fault().is_none();
        is_checked && Instant::now() >= self.vote_not_before
    }

    pub(crate) fn stored_vote(&self) -> Option<Vote> {
        self.log.vote()
    }

    /// Enables or disables campaigning. A removed node would get no votes, and openraft logs each rejection.
    pub(super) fn update_electability(&self) {
        let is_member = self.removal().borrow().is_none();
        let is_fit = self.low_disk_mode().is_none() && !self.is_abstaining.load(Ordering::Relaxed);
        self.raft.runtime_config().elect(self.may_vote() && is_member && is_fit);
    }

    /// Returns how many new leaders this node has seen in the last 15 minutes.
    pub fn recent_elections(&self) -> usize {
        self.leader_changes.recent()
    }

    /// Returns the leader as this node sees it.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.clone()
    }

    /// Subscribes to events, skipping entries that have only routine ones (see [`Machine::is_routine`]). A receiver
    /// must reread the state after `Lagged`, and after an empty batch, which means that a snapshot was installed.
    pub fn events(&self) -> broadcast::Receiver<Arc<AppliedEvents<M::Event>>> {
        self.shared.events.subscribe()
    }

    /// Like [`Self::events`], but includes the entries that have only routine events.
    pub fn all_events(&self) -> broadcast::Receiver<Arc<AppliedEvents<M::Event>>> {
        self.shared.all_events.subscribe()
    }

    /// Returns the active alarms in this node's applied state.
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

    /// Returns the secret that authenticates calls between members.
    pub fn secret(&self) -> &SharedSecret {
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
async fn shutdown_runtime(runtime: Runtime) {
    let _ = tokio::task::spawn_blocking(move || runtime.shutdown_timeout(STOP_TIMEOUT)).await;
}

fn build_transport(config: &HostConfig, identity: Arc<NodeIdentity>, dial: Dialer) -> PeerTransport {
    let stall_timeout = config.lease().max(Duration::from_millis(500)) * 2;
    PeerTransport::new(identity, dial, stall_timeout, config.lease())
}

/// Enables elections once the lease that a restarted node may have granted has expired. Until then it neither campaigns
/// nor votes.
async fn enable_elections_after_lease<M: Machine>(core: Arc<HostCore<M>>) {
    if core.may_vote() {
        return;
    }
    tokio::time::sleep_until(core.vote_not_before).await;
    core.update_electability();
}

//! Starts and stops a node. This is the only file that knows all parts of the host, and which of them needs which.

use std::ops::Deref;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;

use super::admit::Admission;
use super::apply_versions::{self, VersionMonitor};
use super::barrier::LeaderChecks;
use super::bootstrap::{self, Bootstrap};
use super::catch_up::{self, Joiner};
use super::clock::SuspendDetector;
use super::config::HostConfig;
use super::disk_pressure::{self, DiskMonitor};
use super::elections::{self, Elections};
use super::environment::HostEnvironment;
use super::failure::watch_failure;
use super::housekeeping::{self, Housekeeping};
use super::leaders::publish_leadership;
use super::membership::Members;
use super::node::RaftNode;
use super::open_disk::{self, OpenedDisk};
use super::peer_check::{self, PeerCheck};
use super::propose::Proposer;
use super::reachability::Reachability;
use super::read::Reader;
use super::row_check::{self, RowCheck, Scrubber};
use super::sweep::{self, Sweeps};
use super::{batch, promotion};
use crate::error::HostStartError;
use crate::join::rpc::JoinRpcClient;
use crate::join::{self, Founders};
use crate::machine::Machine;
use crate::network::{Dialer, NodeIdentity, PeerTransport, dial_tcp};

/// Threads for Raft, its peers and apply; client load runs on other threads. These tasks mostly wait for each other's
/// results, so a second thread would mainly add the time to wake it. During a long apply, the other tasks move to
/// another thread.
const RAFT_THREADS: usize = 1;
/// How long a stopping node waits for its own tasks.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// A running node. Dropping it without [`Host::stop`] is equivalent to a crash, which leaves the disk consistent.
pub struct Host<M: Machine> {
    pub(super) node: Arc<RaftNode<M>>,
    pub(super) disk: DiskMonitor<M>,
    pub(super) reader: Reader<M>,
    pub(super) proposer: Proposer<M>,
    pub(super) members: Arc<Members<M>>,
    pub(super) elections: Arc<Elections<M>>,
    pub(super) admission: Arc<Admission<M>>,
    pub(super) joiner: Arc<Joiner<M>>,
    pub(super) reachability: Arc<Reachability<M>>,
    pub(super) scrubber: Arc<Scrubber<M>>,
    pub(super) sweeps: Arc<Sweeps<M>>,
    pub(super) snapshot_slot: Arc<Semaphore>,
    runtime: Mutex<Option<Runtime>>,
    handle: Handle,
}

impl<M: Machine> Deref for Host<M> {
    type Target = RaftNode<M>;

    fn deref(&self) -> &RaftNode<M> {
        &self.node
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
        let task = runtime.spawn(async move {
            std::fs::create_dir_all(&config.data_dir)?;
            let environment = HostEnvironment::system(&config, dial)?;
            Self::open(config, environment, machine).await
        });
        match task.await.unwrap_or_else(|panic| Err(HostStartError::Raft(panic.to_string()))) {
            Ok(host) => {
                *host.runtime.lock() = Some(runtime);
                Ok(Arc::new(host))
            }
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
        Ok(Arc::new(Self::open(config, environment, machine).await?))
    }

    /// Opens the disk, and starts Raft and the host's tasks on the current runtime.
    async fn open(mut config: HostConfig, environment: HostEnvironment, machine: M) -> Result<Self, HostStartError> {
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
        let raft = raft.map_err(|error| open_disk::start_error(&log, &error))?;
        let (leadership, leader_changes) = publish_leadership(&raft);
        let detector = SuspendDetector::new(lease, config.trust_clock.then_some(offsets));
        let node = Arc::new(RaftNode {
            leader_checks: LeaderChecks::start(raft.clone(), lease, detector),
            join_client: JoinRpcClient { dial, secret: identity.secret().clone() },
            shared,
            identity,
            transport,
            log,
            wal,
            leadership,
            leader_changes,
            retry_delay: Duration::from_millis(config.heartbeat_ms.clamp(5, 50)),
            started: Instant::now(),
            stopping: AtomicBool::new(false),
            failure: watch::Sender::new(None),
            disk_fault: OnceLock::new(),
            raft,
            config,
        });
        let host = Self::assemble(node, pristine, lease.max(last_lease));
        host.spawn_tasks(founders, row_check);
        Ok(host)
    }

    /// Builds the parts, each after those that it uses.
    fn assemble(node: Arc<RaftNode<M>>, is_pristine: bool, granted_lease: Duration) -> Self {
        let disk = DiskMonitor::new(&node);
        let reader = Reader::new(&node, &disk);
        let proposer = Proposer::new(&node, &disk);
        let members = Arc::new(Members::new(&node, &disk, &reader, &proposer));
        Host {
            elections: Arc::new(Elections::new(&node, &disk, is_pristine, granted_lease)),
            admission: Arc::new(Admission::new(&node, &reader, &proposer, &members)),
            joiner: Arc::new(Joiner::new(&node, &reader, &proposer)),
            reachability: Arc::new(Reachability::new(&node)),
            scrubber: Arc::new(Scrubber::new(&node)),
            sweeps: Arc::new(Sweeps::new(&node)),
            snapshot_slot: Arc::new(Semaphore::new(1)),
            runtime: Mutex::new(None),
            handle: Handle::current(),
            node,
            disk,
            reader,
            proposer,
            members,
        }
    }

    fn spawn_tasks(&self, founders: Founders, first_check: RowCheck) {
        let Host { node, disk, reader, proposer, members, elections, .. } = self;
        // No task may run before the free space is known.
        disk.measure_disk();
        tokio::spawn(watch_failure(node.clone()));
        tokio::spawn(batch::run(node.clone(), proposer.batcher().clone()));
        tokio::spawn(elections::enable_after_lease(elections.clone()));
        tokio::spawn(peer_check::run(PeerCheck::new(node, elections)));
        tokio::spawn(bootstrap::run(Bootstrap::new(node, disk, proposer)));
        tokio::spawn(apply_versions::run(VersionMonitor::new(node, reader, proposer, members)));
        tokio::spawn(housekeeping::run(Housekeeping::new(node, disk, proposer, members)));
        tokio::spawn(disk_pressure::run(disk.clone(), {
            let elections = elections.clone();
            move || elections.update_electability()
        }));
        tokio::spawn(elections::abstain_while_blocked(elections.clone()));
        tokio::spawn(catch_up::run(self.joiner.clone()));
        tokio::spawn(sweep::run(self.sweeps.clone()));
        tokio::spawn(promotion::run(self.admission.clone(), founders));
        tokio::spawn(row_check::run(self.scrubber.clone(), first_check));
    }

    /// Returns the runtime that Raft runs on, which is separate from client load.
    pub fn runtime(&self) -> &Handle {
        &self.handle
    }

    /// Stops Raft and syncs the disk. Transfer leadership first, so that clients do not notice the stop.
    pub async fn stop(&self) {
        self.stop_raft().await;
        let runtime = self.runtime.lock().take();
        if let Some(runtime) = runtime {
            shutdown_runtime(runtime).await;
        }
    }

    /// Like [`Host::stop`], but keeps the runtime alive, because tasks on other runtimes may still use its timers.
    pub async fn stop_raft(&self) {
        let node = self.node.clone();
        node.stopping.store(true, Ordering::Relaxed);
        let task = self.handle.spawn(async move {
            // A core that has already stopped returns an error.
            let _ = node.raft.shutdown().await;
            // A failed sync aborts the process.
            let _ = node.wal.barrier().await;
            if let Err(error) = node.shared.flush().await {
                tracing::warn!(%error, "could not flush the state; the next start executes its entries again");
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

/// Shuts down Raft's runtime and waits for it, so that the disk is not in use when the process ends.
async fn shutdown_runtime(runtime: Runtime) {
    let _ = tokio::task::spawn_blocking(move || runtime.shutdown_timeout(STOP_TIMEOUT)).await;
}

fn build_transport(config: &HostConfig, identity: Arc<NodeIdentity>, dial: Dialer) -> PeerTransport {
    let stall_timeout = config.lease().max(Duration::from_millis(500)) * 2;
    PeerTransport::new(identity, dial, stall_timeout, config.lease())
}

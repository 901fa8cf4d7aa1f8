//! The workload: clients that continuously call every node, and record their requests and responses.
//!
//! Time is divided into epochs, one per fault. Each epoch uses its own keys and collection names, which keeps its
//! histories short enough for the linearizability search. An epoch is closed when its last call has ended.

mod allocators;
mod appends;
mod broadcasts;
mod collections;
mod imports;
mod keys;
mod leases;
mod maintenance;
mod owners;
pub mod rows;
mod watchers;

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};
use std::time::Duration;

use roost_state_machine::pb::etcd::api::kv_client::KvClient;
use roost_state_machine::pb::sim::sim_client::SimClient;
use tokio::task::JoinSet;
use tonic::transport::Channel;
use tonic::{Response, Status};

use crate::check::append::Append;
use crate::check::broadcast::AckedBroadcast;
use crate::check::order::Allocation;
use crate::check::rows::RowModel;
use crate::check::{collection, ddl, key, watch};
use crate::cluster::Cluster;
use crate::history::{Call, Clock, Violation};
use crate::support::client::{Client, channel};
use crate::support::ports::Addresses;
use crate::work::{WorkKind, WorkStats};

pub use keys::{read_key, write_key};
pub use watchers::Watcher;

/// Timeout after which a call counts as open.
const CALL_TIMEOUT: Duration = Duration::from_secs(4);
/// The delay after a failed call, so that a dead node is not called in a tight loop.
const RETRY_DELAY: Duration = Duration::from_millis(100);
const KEY_CLIENTS: usize = 6;
const PROBES_PER_KEY: usize = 3;
const WATCHERS: usize = 3;
const PRODUCERS: usize = 3;
const BROADCASTERS: usize = 3;
pub const WATCH_PREFIX: &str = "e";

/// The history that clients recorded during one epoch.
#[derive(Default)]
pub struct Epoch {
    pub number: u64,
    pub keys: Mutex<HashMap<String, Vec<Call<key::Input, key::Output>>>>,
    pub collections: Mutex<HashMap<String, Vec<Call<collection::Input, collection::Output>>>>,
    pub ddl: Mutex<ddl::CreateOutcomes>,
    /// Revisions of writes and reads, encoded for the order check: see [`keys::revision_of_write`].
    pub revisions: Mutex<Vec<Allocation>>,
    pub writes: Mutex<Vec<watch::Write>>,
    pub timestamps: Mutex<Vec<Allocation>>,
    pub ids: Mutex<Vec<Allocation>>,
    pub appends: Mutex<Vec<Append>>,
    pub broadcasts: Mutex<Vec<AckedBroadcast>>,
    /// Number of calls that got a response. `open` counts the calls with an unknown outcome.
    pub completed: AtomicU64,
    pub open: AtomicU64,
}

/// Locks a mutex. A thread that holds a lock never panics, so a poisoned lock is usable.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Connections to one node.
#[derive(Clone)]
pub struct NodeConn {
    pub slot: usize,
    pub kv: KvClient<Channel>,
    /// The connection for the other services of the etcd API.
    pub etcd: Channel,
    pub milvus: Client,
    pub internal: String,
}

/// The state that all clients share.
pub struct LoadContext {
    pub clock: Clock,
    pub searches: Mutex<rows::SearchStats>,
    /// The rows that the loaded collection must have.
    pub rows: Mutex<RowModel>,
    pub work_stats: Mutex<WorkStats>,
    /// Held while requesting or verifying a backup. Otherwise a large backup would be rotated out before it is
    /// verified.
    pub backups: tokio::sync::Mutex<()>,
    conns: Vec<NodeConn>,
    /// The slots that hold a cluster member.
    active_slots: RwLock<Vec<usize>>,
    epoch: RwLock<Arc<Epoch>>,
    next_value: AtomicU64,
    stop: AtomicBool,
    /// Violations that clients detected themselves.
    violations: Mutex<Vec<Violation>>,
}

impl LoadContext {
    pub fn epoch(&self) -> Arc<Epoch> {
        self.epoch.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns a value that was never written before.
    fn unique_value(&self) -> u64 {
        self.next_value.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns the connections that client `number` uses at the moment.
    fn conn(&self, number: usize) -> NodeConn {
        let active_slots = self.active_slots.read().unwrap_or_else(PoisonError::into_inner);
        self.conns[active_slots[number % active_slots.len()]].clone()
    }

    fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    /// Records a success count or a failure reason.
    fn record_work(&self, work: WorkKind, outcome: Result<u64, String>) {
        lock(&self.work_stats).record(work, outcome);
    }

    fn report(&self, violations: impl IntoIterator<Item = Violation>) {
        lock(&self.violations).extend(violations);
    }
}

pub enum CallOutcome<T> {
    Completed(T),
    /// The connection failed, so the call had no effect.
    NotSent,
    /// The call may have been executed, or may be executed later.
    Unknown(Status),
}

/// Waits for the outcome of a call.
pub async fn call_outcome<T>(call: impl Future<Output = Result<Response<T>, Status>>) -> CallOutcome<T> {
    match tokio::time::timeout(CALL_TIMEOUT, call).await {
        Ok(Ok(response)) => CallOutcome::Completed(response.into_inner()),
        Ok(Err(status)) if format!("{status:?}").contains("ConnectError") => CallOutcome::NotSent,
        Ok(Err(status)) => CallOutcome::Unknown(status),
        Err(_) => CallOutcome::Unknown(Status::deadline_exceeded("the client timed out")),
    }
}

pub struct Workload {
    pub ctx: Arc<LoadContext>,
    pub watchers: Vec<Arc<Watcher>>,
    clients: JoinSet<()>,
}

impl Workload {
    /// Starts all clients except those for streaming.
    pub fn start(clock: Clock, addresses: &[Addresses], active_slots: Vec<usize>) -> Self {
        let connect = |(slot, addrs): (usize, &Addresses)| {
            let etcd = channel(&addrs.client);
            let kv = KvClient::new(etcd.clone());
            NodeConn { slot, kv, etcd, milvus: Client::new(addrs), internal: addrs.internal.clone() }
        };
        let ctx = Arc::new(LoadContext {
            clock,
            searches: Mutex::default(),
            rows: Mutex::default(),
            work_stats: Mutex::default(),
            backups: tokio::sync::Mutex::default(),
            conns: addresses.iter().enumerate().map(connect).collect(),
            active_slots: RwLock::new(active_slots),
            epoch: RwLock::default(),
            next_value: AtomicU64::new(1),
            stop: AtomicBool::new(false),
            violations: Mutex::default(),
        });
        let mut clients = JoinSet::new();
        for number in 0..KEY_CLIENTS {
            clients.spawn(keys::run(ctx.clone(), number));
        }
        for number in 0..3 {
            clients.spawn(collections::run_random_ddl(ctx.clone(), number));
            clients.spawn(collections::run_unique_creates(ctx.clone(), number));
            clients.spawn(allocators::milvus_timestamps(ctx.clone(), number));
            clients.spawn(allocators::batch_timestamps(ctx.clone(), number));
            clients.spawn(allocators::streamed_timestamps(ctx.clone(), number));
            clients.spawn(allocators::ids(ctx.clone(), number));
            clients.spawn(leases::run(ctx.clone(), number));
        }
        clients.spawn(allocators::library_timestamps(
            ctx.clone(),
            addresses.iter().map(|addrs| addrs.internal.clone()).collect(),
        ));
        let watchers: Vec<Arc<Watcher>> = (0..WATCHERS).map(|number| Arc::new(Watcher::new(number))).collect();
        for watcher in &watchers {
            clients.spawn(watchers::run(ctx.clone(), watcher.clone()));
        }
        Workload { ctx, watchers, clients }
    }

    /// Starts the clients for streaming and rows, if there are simulated nodes now.
    pub fn start_worker_clients(&mut self, sim: Option<SimClient<Channel>>, cluster: &Cluster) {
        let Some(sim) = sim else { return };
        for number in 0..PRODUCERS {
            self.clients.spawn(appends::run(self.ctx.clone(), number));
        }
        for number in 0..BROADCASTERS {
            self.clients.spawn(broadcasts::run(self.ctx.clone(), number));
        }
        self.clients.spawn(rows::run(self.ctx.clone(), sim.clone()));
        self.clients.spawn(owners::run(self.ctx.clone(), sim, cluster.wal.has_fencing()));
        self.clients.spawn(maintenance::run_compactions(self.ctx.clone()));
        self.clients.spawn(maintenance::count_deleted_files(self.ctx.clone()));
        self.clients.spawn(maintenance::run_backups(self.ctx.clone(), cluster.roostctl()));
    }

    /// Starts a new epoch and returns the previous one, whose calls may still be in flight: see [`wait_closed`].
    pub fn next_epoch(&self) -> Arc<Epoch> {
        let mut current = self.ctx.epoch.write().unwrap_or_else(PoisonError::into_inner);
        let next = Arc::new(Epoch { number: current.number + 1, ..Epoch::default() });
        std::mem::replace(&mut current, next)
    }

    pub fn set_active_slots(&self, active_slots: Vec<usize>) {
        *self.ctx.active_slots.write().unwrap_or_else(PoisonError::into_inner) = active_slots;
    }

    pub fn conn(&self, slot: usize) -> NodeConn {
        self.ctx.conns[slot].clone()
    }

    /// Reads the epoch's keys and allocates timestamps through one node, concurrently and several times each. The
    /// results are recorded in the history like any client's.
    pub fn probe(&self, slot: usize) -> JoinSet<()> {
        let epoch = self.ctx.epoch();
        let mut probes = JoinSet::new();
        let mut keys: Vec<Option<String>> = lock(&epoch.keys).keys().cloned().map(Some).collect();
        // `None` stands for a timestamp.
        keys.push(None);
        for key in std::iter::repeat_n(keys, PROBES_PER_KEY).flatten() {
            let ctx = self.ctx.clone();
            let epoch = epoch.clone();
            let conn = self.conn(slot);
            probes.spawn(async move {
                match key {
                    Some(key) => drop(read_key(&ctx, &epoch, &conn, &key).await),
                    None => allocators::probe_timestamp(&ctx, &epoch, &conn).await,
                }
            });
        }
        probes
    }

    pub fn take_violations(&self) -> Vec<Violation> {
        std::mem::take(&mut lock(&self.ctx.violations))
    }

    pub async fn stop(mut self) {
        self.ctx.stop.store(true, Ordering::Relaxed);
        // Watchers and long waits do not check the flag.
        let _ = tokio::time::timeout(CALL_TIMEOUT, async { while self.clients.join_next().await.is_some() {} }).await;
        self.clients.shutdown().await;
    }
}

/// Waits for the epoch's last call to end. Every in-flight call holds a reference to the epoch.
pub async fn wait_closed(mut epoch: Arc<Epoch>) -> Epoch {
    loop {
        match Arc::try_unwrap(epoch) {
            Ok(epoch) => return epoch,
            Err(in_use) => epoch = in_use,
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

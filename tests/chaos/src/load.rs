//! The load: clients that call every node without a pause, and record their requests and answers.
//!
//! Time is divided into epochs, one for each fault. An epoch has its own keys and names, so that its histories are
//! short enough to be searched. Its record is closed when the last of its calls has ended.

mod appends;
mod broadcasts;
mod imports;
mod keys;
mod leases;
mod names;
mod numbers;
mod owners;
pub mod rows;
mod upkeep;
mod watchers;

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};
use std::time::Duration;

use roost_core::pb::etcd::api::kv_client::KvClient;
use roost_core::pb::sim::sim_client::SimClient;
use tokio::task::JoinSet;
use tonic::transport::Channel;
use tonic::{Response, Status};

use crate::check::append::Append;
use crate::check::broadcast::Acknowledged;
use crate::check::order::Given;
use crate::check::rows::Rows;
use crate::check::{ddl, key, name, watch};
use crate::cluster::Cluster;
use crate::history::{Call, Clock, Violation};
use crate::support::client::{Client, channel};
use crate::support::ports::Addresses;
use crate::work::{Done, Work};

pub use keys::{read, write};
pub use watchers::Watcher;

/// Timeout after which a call counts as open.
const CALL: Duration = Duration::from_secs(4);
/// The pause after a failed call, so that a dead node is not called in a tight loop.
const PAUSE: Duration = Duration::from_millis(100);
const KEY_CLIENTS: usize = 6;
/// See [`Load::ask`].
const ASKED: usize = 3;
const WATCHERS: usize = 3;
const PRODUCERS: usize = 3;
const BROADCASTERS: usize = 3;
/// The prefix of all watched keys.
pub const WATCHED: &str = "e";

/// The observations of clients in one epoch.
#[derive(Default)]
pub struct Epoch {
    pub number: u64,
    pub keys: Mutex<HashMap<String, Vec<Call<key::Input, key::Output>>>>,
    pub names: Mutex<HashMap<String, Vec<Call<name::Input, name::Output>>>>,
    pub ddl: Mutex<ddl::Names>,
    /// Revisions of writes and reads, so that they can be compared: see [`keys::revision_of_write`].
    pub revisions: Mutex<Vec<Given>>,
    pub written: Mutex<Vec<watch::Write>>,
    pub timestamps: Mutex<Vec<Given>>,
    pub ids: Mutex<Vec<Given>>,
    pub appends: Mutex<Vec<Append>>,
    pub broadcasts: Mutex<Vec<Acknowledged>>,
    /// Number of answered calls, and number of calls with an unknown outcome.
    pub answered: AtomicU64,
    pub open: AtomicU64,
}

/// Locks a mutex. A thread that holds a lock never panics, so a poisoned lock is usable.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Connections to one node.
#[derive(Clone)]
pub struct Through {
    pub place: usize,
    pub kv: KvClient<Channel>,
    /// The connection for the other services of the etcd API.
    pub etcd: Channel,
    pub milvus: Client,
    pub internal: String,
}

/// The state that all clients share.
pub struct Shared {
    pub clock: Clock,
    pub searches: Mutex<rows::Searches>,
    /// The rows that the loaded collection must have.
    pub rows: Mutex<Rows>,
    pub done: Mutex<Done>,
    /// Held to request a backup or to verify one. Requests would replace a large backup faster than it is verified.
    pub backups: tokio::sync::Mutex<()>,
    places: Vec<Through>,
    /// The places that have a member.
    active: RwLock<Vec<usize>>,
    epoch: RwLock<Arc<Epoch>>,
    next_value: AtomicU64,
    stop: AtomicBool,
    /// Violations that clients detected themselves.
    found: Mutex<Vec<Violation>>,
}

impl Shared {
    pub fn epoch(&self) -> Arc<Epoch> {
        self.epoch.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns a value that was never written before.
    fn value(&self) -> u64 {
        self.next_value.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns the connections that client `number` uses at the moment.
    fn through(&self, number: usize) -> Through {
        let active = self.active.read().unwrap_or_else(PoisonError::into_inner);
        self.places[active[number % active.len()]].clone()
    }

    fn stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    /// Counts work that has succeeded, or notes why it has not.
    fn worked(&self, work: Work, outcome: Result<u64, String>) {
        lock(&self.done).record(work, outcome);
    }

    fn found(&self, found: impl IntoIterator<Item = Violation>) {
        lock(&self.found).extend(found);
    }
}

/// The outcome of a call.
pub enum Fate<T> {
    Answered(T),
    /// The call was never sent, because no node listens there.
    Unsent,
    /// The call may have been executed, or may be executed later.
    Unknown(Status),
}

/// Waits for the outcome of a call.
pub async fn fate<T>(call: impl Future<Output = Result<Response<T>, Status>>) -> Fate<T> {
    match tokio::time::timeout(CALL, call).await {
        Ok(Ok(response)) => Fate::Answered(response.into_inner()),
        Ok(Err(status)) if format!("{status:?}").contains("ConnectError") => Fate::Unsent,
        Ok(Err(status)) => Fate::Unknown(status),
        Err(_) => Fate::Unknown(Status::deadline_exceeded("the client timed out")),
    }
}

pub struct Load {
    pub shared: Arc<Shared>,
    pub watchers: Vec<Arc<Watcher>>,
    clients: JoinSet<()>,
}

impl Load {
    /// Starts all clients except those for streaming.
    pub fn start(clock: Clock, addresses: &[Addresses], active: Vec<usize>) -> Self {
        let through = |(place, at): (usize, &Addresses)| {
            let etcd = channel(&at.client);
            let kv = KvClient::new(etcd.clone());
            Through { place, kv, etcd, milvus: Client::new(at), internal: at.internal.clone() }
        };
        let shared = Arc::new(Shared {
            clock,
            searches: Mutex::default(),
            rows: Mutex::default(),
            done: Mutex::default(),
            backups: tokio::sync::Mutex::default(),
            places: addresses.iter().enumerate().map(through).collect(),
            active: RwLock::new(active),
            epoch: RwLock::default(),
            next_value: AtomicU64::new(1),
            stop: AtomicBool::new(false),
            found: Mutex::default(),
        });
        let mut clients = JoinSet::new();
        for number in 0..KEY_CLIENTS {
            clients.spawn(keys::client(shared.clone(), number));
        }
        for number in 0..3 {
            clients.spawn(names::existence(shared.clone(), number));
            clients.spawn(names::creations(shared.clone(), number));
            clients.spawn(numbers::milvus_timestamps(shared.clone(), number));
            clients.spawn(numbers::counted_timestamps(shared.clone(), number));
            clients.spawn(numbers::streamed_timestamps(shared.clone(), number));
            clients.spawn(numbers::ids(shared.clone(), number));
            clients.spawn(leases::client(shared.clone(), number));
        }
        clients.spawn(numbers::shared_timestamps(
            shared.clone(),
            addresses.iter().map(|at| at.internal.clone()).collect(),
        ));
        let watchers: Vec<Arc<Watcher>> = (0..WATCHERS).map(|number| Arc::new(Watcher::new(number))).collect();
        for watcher in &watchers {
            clients.spawn(watchers::client(shared.clone(), watcher.clone()));
        }
        Load { shared, watchers, clients }
    }

    /// Starts the clients for streaming and rows, if there are simulated nodes now.
    pub fn use_workers(&mut self, sim: Option<SimClient<Channel>>, cluster: &Cluster) {
        let Some(sim) = sim else { return };
        for number in 0..PRODUCERS {
            self.clients.spawn(appends::client(self.shared.clone(), number));
        }
        for number in 0..BROADCASTERS {
            self.clients.spawn(broadcasts::client(self.shared.clone(), number));
        }
        self.clients.spawn(rows::client(self.shared.clone(), sim.clone()));
        self.clients.spawn(owners::client(self.shared.clone(), sim, cluster.wal.fences()));
        self.clients.spawn(upkeep::compactions(self.shared.clone()));
        self.clients.spawn(upkeep::garbage(self.shared.clone()));
        self.clients.spawn(upkeep::backups(self.shared.clone(), cluster.roostctl()));
    }

    /// Begins an epoch and returns the previous one. Its calls may still be in flight: see [`closed`].
    pub fn next_epoch(&self) -> Arc<Epoch> {
        let mut current = self.shared.epoch.write().unwrap_or_else(PoisonError::into_inner);
        let next = Arc::new(Epoch { number: current.number + 1, ..Epoch::default() });
        std::mem::replace(&mut current, next)
    }

    /// From now on, clients use these places.
    pub fn use_places(&self, active: Vec<usize>) {
        *self.shared.active.write().unwrap_or_else(PoisonError::into_inner) = active;
    }

    pub fn through(&self, place: usize) -> Through {
        self.shared.places[place].clone()
    }

    /// Reads the epoch's keys and takes timestamps through one place, all concurrently and several times each. The
    /// results are recorded like those of clients.
    pub fn ask(&self, place: usize) -> JoinSet<()> {
        let (epoch, mut asked) = (self.shared.epoch(), JoinSet::new());
        let mut keys: Vec<Option<String>> = lock(&epoch.keys).keys().cloned().map(Some).collect();
        // `None` stands for a timestamp.
        keys.push(None);
        for key in std::iter::repeat_n(keys, ASKED).flatten() {
            let (shared, epoch, through) = (self.shared.clone(), epoch.clone(), self.through(place));
            asked.spawn(async move {
                match key {
                    Some(key) => drop(read(&shared, &epoch, &through, &key).await),
                    None => numbers::take(&shared, &epoch, &through).await,
                }
            });
        }
        asked
    }

    pub fn take_found(&self) -> Vec<Violation> {
        std::mem::take(&mut lock(&self.shared.found))
    }

    /// Ends all clients.
    pub async fn stop(mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
        // Watchers and long waits do not check the flag.
        let _ = tokio::time::timeout(CALL, async { while self.clients.join_next().await.is_some() {} }).await;
        self.clients.shutdown().await;
    }
}

/// Returns the epoch's record once its last call has ended: every call holds the epoch while it is in flight.
pub async fn closed(mut epoch: Arc<Epoch>) -> Epoch {
    loop {
        match Arc::try_unwrap(epoch) {
            Ok(epoch) => return epoch,
            Err(shared) => epoch = shared,
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

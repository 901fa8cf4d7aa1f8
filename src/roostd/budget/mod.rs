//! The one budget for all the memory that callers can make a node hold.
//!
//! Each connection has an [`Account`], and belongs to a [`Group`] by what its caller has proved. What cannot be
//! refused, such as a connection's buffers or an unread reply, is counted. If a group then holds too much, its heaviest
//! connections are closed. Large buffers are refused instead, while there is still room for small calls.
//!
//! A call only adds to counters. Locks are taken when a connection opens or ends, and when room must be made.

mod account;
pub mod body;
mod eviction;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::sync::atomic::{AtomicIsize, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::Instant;

use parking_lot::Mutex;
use roost_core::config::Config;
use roost_core::process::host_stats::Machine;
use roost_core::process::series::Series;
use roost_core::process::supervisor::open_files_limit;

pub use account::{Account, Activity, Charge, OpenChange};

/// The least fits the largest request of Milvus' processes. More than the most would only serve abuse.
const BYTES_MIN: u64 = 128 << 20;
const BYTES_MAX: u64 = 2 << 30;
/// Connections of one group of strangers, and of another group.
const STRANGERS_MAX: u64 = 4096;
const CONNECTIONS_MAX: u64 = 16_384;

/// Callers that share a part of the budget. A connection only ever moves to a later group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Group {
    /// Strangers have shown no password. Those of one listener cannot crowd out the newcomers of another.
    ClientStrangers,
    InternalStrangers,
    PeerStrangers,
    HttpStrangers,
    /// Milvus' clients, and operators with a password.
    Clients,
    /// Milvus' processes, and the other callers of the etcd API and of the internal listener.
    Milvus,
    /// They are never refused. What they pass on is within their own budgets.
    Peers,
    /// Connections that are being closed. Their memory counts as free, or further ones would be closed for it.
    Evicted,
}

impl Group {
    const ALL: [Group; 8] = {
        use Group::*;
        [ClientStrangers, InternalStrangers, PeerStrangers, HttpStrangers, Clients, Milvus, Peers, Evicted]
    };

    pub fn is_strangers(self) -> bool {
        self < Group::Clients
    }

    fn name(self) -> &'static str {
        match self {
            Group::ClientStrangers => "client_strangers",
            Group::InternalStrangers => "internal_strangers",
            Group::PeerStrangers => "peer_strangers",
            Group::HttpStrangers => "http",
            Group::Clients => "clients",
            Group::Milvus => "milvus",
            Group::Peers => "peers",
            Group::Evicted => "evicted",
        }
    }
}

/// The part of one group. Counters may be below zero for a moment, while a connection changes its group.
#[derive(Default)]
struct Pool {
    /// No other group can take these bytes.
    reserved: isize,
    connections_max: isize,
    held: AtomicIsize,
    connections: AtomicIsize,
    evictions: AtomicU64,
}

pub struct Budget {
    pools: [Pool; Group::ALL.len()],
    /// Bytes that clients and Milvus may borrow. Milvus gets them back from clients when it needs them.
    common: isize,
    /// The most that the open changes of clients can come to hold.
    promised_to_changes: AtomicIsize,
    /// By their place in memory.
    accounts: Mutex<HashMap<usize, Weak<Account>>>,
    /// Held while connections are evicted. It has the time of the last search after a refusal.
    evicting: Mutex<Option<Instant>>,
}

/// Returns the size of a node's budget: half of the memory that its caches leave. The other half is for the
/// coordinators, for Raft, and for the copies that handlers make.
pub fn bytes_for_callers(config: &Config) -> usize {
    let memory = match config.node.memory_bytes {
        0 => Machine::default().memory_bytes(),
        set => set,
    };
    let caches = [config.storage.block_cache_bytes, config.storage.write_buffer_bytes, config.cache.capacity_bytes];
    (caches.into_iter().fold(memory, u64::saturating_sub) / 2).clamp(BYTES_MIN, BYTES_MAX) as usize
}

impl Budget {
    pub fn of(config: &Config) -> Arc<Self> {
        Self::new(bytes_for_callers(config), open_files_limit())
    }

    /// Strangers and clients get three quarters of the `open_files`, so that the database can open its files.
    pub fn new(bytes: usize, open_files: u64) -> Arc<Self> {
        let (part, strangers) = (bytes.cast_signed() / 32, STRANGERS_MAX.min(open_files / 16));
        let pools = Group::ALL.map(|group| {
            let (reserved, connections_max) = match group {
                Group::ClientStrangers | Group::HttpStrangers => (3 * part, strangers),
                Group::InternalStrangers | Group::PeerStrangers => (part, strangers),
                Group::Clients => (4 * part, CONNECTIONS_MAX.min(open_files / 2)),
                Group::Milvus => (8 * part, CONNECTIONS_MAX),
                Group::Peers | Group::Evicted => (isize::MAX / 4, u32::MAX.into()),
            };
            Pool { reserved, connections_max: connections_max as isize, ..Pool::default() }
        });
        let (promised_to_changes, accounts, evicting) = Default::default();
        Arc::new(Budget { pools, common: 12 * part, promised_to_changes, accounts, evicting })
    }

    fn pool(&self, group: Group) -> &Pool {
        &self.pools[group as usize]
    }

    fn held(&self, group: Group) -> isize {
        self.pool(group).held.load(Relaxed)
    }

    fn borrowed(&self, group: Group) -> isize {
        (self.held(group) - self.pool(group).reserved).clamp(0, self.common)
    }

    /// Returns how much the group may hold now.
    fn capacity(&self, group: Group) -> isize {
        let common = match group {
            Group::Clients => self.common - self.borrowed(Group::Milvus),
            Group::Milvus => self.common - self.borrowed(Group::Clients),
            _ => 0,
        };
        self.pool(group).reserved + common
    }

    fn free(&self, group: Group) -> isize {
        self.capacity(group) - self.held(group)
    }

    /// Counts more in a group, and makes room if that is too much.
    fn enter(&self, group: Group, bytes: isize, connections: isize) {
        let pool = self.pool(group);
        let is_over = pool.held.fetch_add(bytes, Relaxed) + bytes > pool.reserved && self.free(group) < 0;
        let is_crowded = connections > 0 && pool.connections.fetch_add(connections, Relaxed) >= pool.connections_max;
        if is_over || is_crowded {
            self.make_room(group);
        }
    }

    pub fn series(&self) -> Vec<Series> {
        let by_group = |name, help, value: &dyn Fn(Group) -> f64| {
            let limited = Group::ALL.into_iter().filter(|group| *group < Group::Peers);
            Series::by(name, help, "callers", limited.map(|group| (group.name(), value(group))))
        };
        let evictions = |group| self.pool(group).evictions.load(Relaxed) as f64;
        vec![
            by_group("budget_used_bytes", "Memory that callers hold", &|group| self.held(group).max(0) as f64),
            by_group("budget_limit_bytes", "Memory that callers may hold now", &|group| self.capacity(group) as f64),
            by_group("budget_evictions", "Connections that were closed to make room", &evictions).counter(),
        ]
    }
}

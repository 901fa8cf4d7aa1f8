//! The node-wide budget for all memory that is allocated on behalf of callers.
//!
//! Each connection has a [`MemoryAccount`], and its authentication determines its [`CallerGroup`]. Unavoidable memory,
//! such as connection buffers and unread replies, is always charged; if a group then exceeds its limit, its idle
//! and then its largest connections are evicted. Large buffers are rejected instead, early enough to leave capacity
//! for small calls.
//!
//! A call only updates atomic counters. Locks are taken when a connection opens or closes, and for eviction.

mod account;
pub mod body;
mod eviction;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::sync::atomic::{AtomicIsize, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use roost_config::Config;
use roost_platform::process::host_stats::HostStats;
use roost_platform::process::series::Series;
use roost_platform::process::supervisor::open_files_limit;
use tokio::time::Instant;

pub use account::{CallGuard, MemoryAccount, MemoryCharge, WriteGuard};

/// The minimum fits the largest request from a Milvus process. Only abusive callers would need more than the maximum.
const BYTES_MIN: u64 = 128 << 20;
const BYTES_MAX: u64 = 2 << 30;
/// Connection limits of an anonymous group and of an authenticated group.
const ANON_CONNECTIONS_MAX: u64 = 4096;
const CONNECTIONS_MAX: u64 = 16_384;
/// The reserved and the shared parts of the budget add up to this many shares.
const SHARES: isize = 32;

/// Callers that share a part of the budget. A connection only ever moves to a variant further down this list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CallerGroup {
    /// Unauthenticated callers. Each listener has its own group, so a flood on one cannot starve another.
    AnonClient,
    AnonInternal,
    AnonPeer,
    AnonHttp,
    /// Milvus' clients, and operators with a password.
    Clients,
    /// Milvus' processes, and the other callers of the etcd API and of the internal listener.
    Milvus,
    /// Other Roost nodes. They are unlimited, because the calls they forward are charged to their own budgets.
    Peers,
    /// Connections that are being closed. Their memory counts as free, or it would trigger further evictions.
    Evicted,
}

impl CallerGroup {
    const ALL: [CallerGroup; 8] = {
        use CallerGroup::*;
        [AnonClient, AnonInternal, AnonPeer, AnonHttp, Clients, Milvus, Peers, Evicted]
    };

    pub fn is_anonymous(self) -> bool {
        self < CallerGroup::Clients
    }

    fn name(self) -> &'static str {
        match self {
            CallerGroup::AnonClient => "client_strangers",
            CallerGroup::AnonInternal => "internal_strangers",
            CallerGroup::AnonPeer => "peer_strangers",
            CallerGroup::AnonHttp => "http",
            CallerGroup::Clients => "clients",
            CallerGroup::Milvus => "milvus",
            CallerGroup::Peers => "peers",
            CallerGroup::Evicted => "evicted",
        }
    }
}

/// One group's share of the budget. Counters may briefly be negative while a connection changes groups.
#[derive(Default)]
struct Pool {
    /// No other group can take these bytes.
    reserved: isize,
    connections_max: isize,
    used: AtomicIsize,
    connections: AtomicIsize,
    evictions: AtomicU64,
}

pub struct MemoryBudget {
    pools: [Pool; CallerGroup::ALL.len()],
    /// Bytes that clients and Milvus may borrow. Milvus gets them back from clients when it needs them.
    shared: isize,
    /// The worst-case size of all in-flight client writes, in bytes.
    write_reserve: AtomicIsize,
    /// Keyed by the account's pointer address.
    accounts: Mutex<HashMap<usize, Weak<MemoryAccount>>>,
    /// Locked during eviction. Holds the time of the last failed reclaim.
    evicting: Mutex<Option<Instant>>,
    /// The last time that too few idle clients could be closed to keep room for requests.
    last_crowded: Mutex<Option<Instant>>,
    /// The last time that an authenticated caller lost a call with its connection.
    last_interruption: Mutex<Option<Instant>>,
}

/// Returns the size of a node's budget: half of the memory that its caches leave. The other half is for the
/// coordinators, for Raft, and for the copies that handlers make.
pub fn bytes_for_callers(config: &Config) -> usize {
    let memory = match config.node.memory_bytes {
        0 => HostStats::default().memory_bytes(),
        configured => configured,
    };
    let caches = [config.storage.block_cache_bytes, config.storage.write_buffer_bytes, config.cache.capacity_bytes];
    (caches.into_iter().fold(memory, u64::saturating_sub) / 2).clamp(BYTES_MIN, BYTES_MAX) as usize
}

impl MemoryBudget {
    pub fn from_config(config: &Config) -> Arc<Self> {
        Self::new(bytes_for_callers(config), open_files_limit())
    }

    /// Anonymous callers and clients get at most three quarters of `open_files`, so the database can open its files.
    pub fn new(bytes: usize, open_files: u64) -> Arc<Self> {
        let share = bytes.cast_signed() / SHARES;
        let anon_max = ANON_CONNECTIONS_MAX.min(open_files / 16);
        let pools = CallerGroup::ALL.map(|group| {
            let (reserved, connections_max) = match group {
                CallerGroup::AnonClient | CallerGroup::AnonHttp => (3 * share, anon_max),
                CallerGroup::AnonInternal | CallerGroup::AnonPeer => (share, anon_max),
                CallerGroup::Clients => (4 * share, CONNECTIONS_MAX.min(open_files / 2)),
                CallerGroup::Milvus => (8 * share, CONNECTIONS_MAX),
                CallerGroup::Peers | CallerGroup::Evicted => (isize::MAX / 4, u32::MAX.into()),
            };
            Pool { reserved, connections_max: connections_max as isize, ..Pool::default() }
        });
        let shared = 12 * share;
        Arc::new(MemoryBudget {
            pools,
            shared,
            write_reserve: Default::default(),
            accounts: Default::default(),
            evicting: Default::default(),
            last_crowded: Default::default(),
            last_interruption: Default::default(),
        })
    }

    fn pool(&self, group: CallerGroup) -> &Pool {
        &self.pools[group as usize]
    }

    fn used(&self, group: CallerGroup) -> isize {
        self.pool(group).used.load(Relaxed)
    }

    fn borrowed(&self, group: CallerGroup) -> isize {
        (self.used(group) - self.pool(group).reserved).clamp(0, self.shared)
    }

    /// Returns how much the group may hold now.
    fn capacity(&self, group: CallerGroup) -> isize {
        let shared = match group {
            CallerGroup::Clients => self.shared - self.borrowed(CallerGroup::Milvus),
            CallerGroup::Milvus => self.shared - self.borrowed(CallerGroup::Clients),
            _ => 0,
        };
        self.pool(group).reserved + shared
    }

    fn free(&self, group: CallerGroup) -> isize {
        self.capacity(group) - self.used(group)
    }

    /// Adds usage to a group, and evicts connections if the group then exceeds a limit.
    fn add_usage(&self, group: CallerGroup, bytes: isize, connections: isize) {
        let pool = self.pool(group);
        let is_over = pool.used.fetch_add(bytes, Relaxed) + bytes > pool.reserved && self.free(group) < 0;
        let has_too_many = connections > 0 && pool.connections.fetch_add(connections, Relaxed) >= pool.connections_max;
        if is_over || has_too_many {
            self.enforce_limits(group);
        } else if connections > 0 && group == CallerGroup::Clients {
            self.keep_room();
        }
    }

    pub fn series(&self) -> Vec<Series> {
        let by_group = |name, help, value: &dyn Fn(CallerGroup) -> f64| {
            let limited = CallerGroup::ALL.into_iter().filter(|group| *group < CallerGroup::Peers);
            Series::by_label(name, help, "callers", limited.map(|group| (group.name(), value(group))))
        };
        let evictions = |group| self.pool(group).evictions.load(Relaxed) as f64;
        vec![
            by_group("budget_used_bytes", "Memory that callers hold", &|group| self.used(group).max(0) as f64),
            by_group("budget_limit_bytes", "Memory that callers may hold now", &|group| self.capacity(group) as f64),
            by_group("budget_evictions", "Connections that were closed to make room", &evictions).counter(),
        ]
    }
}

//! Closes connections when a caller group exceeds its memory budget. Idle ones go first, because they lose no call.
//! Among equals, the IP address that uses the most goes first.
//!
//! Rejecting new connections instead would let idle callers lock everybody out.

use std::collections::{BinaryHeap, HashMap};
use std::net::IpAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::time::Instant;

use super::{CallerGroup, MemoryAccount, MemoryBudget};

/// An eviction pass scans all connections, so it frees an extra 1/16 of the limit.
const HEADROOM_DIVISOR: isize = 16;
/// Minimum delay after a failed reclaim, because rejected requests could trigger scans at any rate.
const RECLAIM_COOLDOWN: Duration = Duration::from_millis(100);
/// An idle connection above this size retains the buffer of a large request, which only closing it frees.
const IDLE_BYTES_MAX: isize = 128 << 10;
/// A client that has paused for less may be about to send its next call, so it is closed only to hold a limit.
const UNUSED_MIN: Duration = Duration::from_secs(1);
/// Unused connections of clients leave a quarter of the capacity to requests.
const ROOM_DIVISOR: isize = 4;

type AccountsByAddress = HashMap<Option<IpAddr>, Vec<Arc<MemoryAccount>>>;
/// Selects the connections that may be evicted.
type EvictionFilter = fn(&MemoryAccount) -> bool;

const IDLE_AND_LARGE: EvictionFilter = |account| account.is_idle() && account.used() > IDLE_BYTES_MAX;
const UNUSED: EvictionFilter = |account| account.idle_time().is_some_and(|time| time >= UNUSED_MIN);
const IDLE: EvictionFilter = MemoryAccount::is_idle;
const NOT_WRITING: EvictionFilter = |account| !account.has_open_write();
const ANY: EvictionFilter = |_| true;
const UNLESS_WRITING: [EvictionFilter; 4] = [IDLE_AND_LARGE, UNUSED, IDLE, NOT_WRITING];

impl MemoryBudget {
    /// Brings a group back within its limits.
    pub(super) fn enforce_limits(&self, group: CallerGroup) {
        // If another thread is already evicting, the next charge handles any remaining excess.
        let Some(_evicting) = self.evicting.try_lock() else { return };
        let is_over = || self.free(group) < 0;
        let needs_headroom = || self.free(group) < self.capacity(group) / HEADROOM_DIVISOR;
        // Anonymous connections are idle until their first call, so they are evicted by age. An in-flight write does
        // not protect them, or they could lock out all new connections.
        let preferred: &[EvictionFilter] = if group.is_anonymous() { &[ANY] } else { &UNLESS_WRITING };
        if group == CallerGroup::Milvus && is_over() {
            self.evict_while(CallerGroup::Clients, preferred, || needs_headroom() && self.clients_use_shared());
            self.evict_while(CallerGroup::Clients, &[ANY], || is_over() && self.clients_use_shared());
        }
        if is_over() {
            self.evict_while(group, preferred, needs_headroom);
            self.evict_while(group, &[ANY], is_over);
        }
        let connections = &self.pool(group).connections;
        let limit = self.pool(group).connections_max;
        if connections.load(Relaxed) > limit {
            let filters: &[EvictionFilter] =
                if group.is_anonymous() { &[ANY] } else { &[UNUSED, IDLE, NOT_WRITING, ANY] };
            self.evict_while(group, filters, || connections.load(Relaxed) > limit - limit / HEADROOM_DIVISOR);
        }
    }

    /// Closes unused connections of clients before requests need their memory.
    pub(super) fn keep_room(&self) {
        let group = CallerGroup::Clients;
        let lacks = |bytes| self.free(group) < self.capacity(group) / ROOM_DIVISOR + bytes;
        if !lacks(0) {
            return;
        }
        let Some(mut last_crowded) = self.last_crowded.try_lock() else { return };
        if last_crowded.is_none_or(|time| time.elapsed() >= RECLAIM_COOLDOWN) {
            self.evict_while(group, &[UNUSED], || lacks(self.capacity(group) / HEADROOM_DIVISOR));
            *last_crowded = lacks(0).then(Instant::now);
        }
    }

    /// Returns how long ago an authenticated caller last lost a call with its connection.
    pub fn since_interruption(&self) -> Option<Duration> {
        self.last_interruption.lock().map(|time| time.elapsed())
    }

    /// Frees memory for `caller` by evicting clients that hold shared capacity that Milvus needs, idle connections, or
    /// connections of another address that uses most of the group's capacity. Never interrupts a write.
    pub(super) fn reclaim(&self, caller: &MemoryAccount, shortfall: isize) {
        let Some(mut last_failure) = self.evicting.try_lock() else { return };
        let group = caller.group();
        let target = self.free(group) + shortfall;
        if group == CallerGroup::Milvus && self.borrowed(CallerGroup::Clients) >= shortfall {
            let is_needed = || self.free(group) < target && self.clients_use_shared();
            return self.evict_while(CallerGroup::Clients, &UNLESS_WRITING, is_needed);
        }
        if last_failure.is_some_and(|last_failure| last_failure.elapsed() < RECLAIM_COOLDOWN) {
            return;
        }
        // Free extra headroom, or each chunk of a growing request would trigger a scan.
        let is_needed = || self.free(group) < target + self.capacity(group) / HEADROOM_DIVISOR;
        self.evict_while(group, &[IDLE_AND_LARGE, UNUSED], is_needed);
        let used = |accounts: &[Arc<MemoryAccount>]| accounts.iter().map(|account| account.used()).sum::<isize>();
        let half = self.capacity(group) / 2;
        let mut others = self.candidates(group, NOT_WRITING);
        others.retain(|address, accounts| *address != caller.address && used(accounts) > half);
        if let Some(floor) = others.values().next().map(|accounts| self.used(group) - used(accounts) + half) {
            self.evict(group, others, || self.free(group) < target && self.used(group) > floor);
        }
        *last_failure = (self.free(group) < target).then(Instant::now);
    }

    fn evict_while(&self, group: CallerGroup, filters: &[EvictionFilter], is_needed: impl Fn() -> bool) {
        for filter in filters.iter().take_while(|_| is_needed()) {
            self.evict(group, self.candidates(group, *filter), &is_needed);
        }
    }

    fn clients_use_shared(&self) -> bool {
        self.borrowed(CallerGroup::Clients) > 0
    }

    fn candidates(&self, group: CallerGroup, filter: EvictionFilter) -> AccountsByAddress {
        // Collect first, because dropping an account takes the same lock.
        let all: Vec<_> = self.accounts.lock().values().filter_map(Weak::upgrade).collect();
        let mut candidates = AccountsByAddress::new();
        for account in all.into_iter().filter(|account| account.group() == group && filter(account)) {
            candidates.entry(account.address).or_default().push(account);
        }
        candidates
    }

    fn evict(&self, group: CallerGroup, candidates: AccountsByAddress, is_needed: impl Fn() -> bool) {
        let now = Instant::now();
        let sort_by_weight = |accounts: Vec<Arc<MemoryAccount>>| {
            let mut accounts: Vec<_> = accounts.into_iter().map(|account| (weight(&account, now), account)).collect();
            accounts.sort_by_key(|(weight, _)| *weight);
            accounts
        };
        let mut addresses: Vec<_> = candidates.into_values().map(sort_by_weight).collect();
        let totals = addresses.iter().map(|accounts| accounts.iter().map(|(weight, _)| weight).sum::<u128>());
        let mut heaviest: BinaryHeap<_> = totals.zip(0..addresses.len()).collect();
        let mut has_evicted = false;
        let mut has_interrupted = false;
        while is_needed()
            && let Some((total, index)) = heaviest.pop()
        {
            let Some((weight, account)) = addresses[index].pop() else { continue };
            heaviest.push((total - weight, index));
            // The caller may have authenticated in the meantime.
            if account.group() == group {
                account.move_to(CallerGroup::Evicted);
                self.pool(group).evictions.fetch_add(1, Relaxed);
                has_evicted = true;
                has_interrupted |= !account.is_idle();
            }
        }
        if has_evicted && !group.is_anonymous() {
            self.report(group, has_interrupted);
        }
    }

    /// The line has no numbers, so that the log drops its repetitions.
    fn report(&self, group: CallerGroup, has_interrupted: bool) {
        if has_interrupted {
            *self.last_interruption.lock() = Some(Instant::now());
        }
        let connections = if has_interrupted { "with calls in progress" } else { "idle" };
        tracing::warn!(callers = group.name(), connections, "callers hold too much memory; closing connections");
    }
}

/// Anonymous connections are also weighted by age, because a legitimate caller authenticates quickly. Others are
/// weighted by how long they have been idle.
fn weight(account: &MemoryAccount, now: Instant) -> u128 {
    let (group, used) = account.state();
    let age = if group.is_anonymous() {
        now.saturating_duration_since(account.opened_at)
    } else {
        account.idle_time().unwrap_or_default()
    };
    (used.unsigned_abs() as u128 + 1) * age.as_micros().max(1)
}

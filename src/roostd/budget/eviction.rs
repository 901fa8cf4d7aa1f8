//! Chooses the connections that are closed when a group holds too much: the heaviest of the heaviest address.
//!
//! Refusing newcomers instead would let idle callers lock out everybody.

use std::collections::{BinaryHeap, HashMap};
use std::net::IpAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use super::{Account, Budget, Group};

/// A search visits all connections, so it frees this fraction more than it must.
const SLACK: isize = 16;
/// Refusals may come at any rate. After a search in vain, there is none for this time.
const RECLAIM_PAUSE: Duration = Duration::from_millis(100);
/// An idle connection that holds more keeps the buffer of a large request, which only its end frees.
const IDLE_BYTES_MAX: isize = 128 << 10;

type Members = HashMap<Option<IpAddr>, Vec<Arc<Account>>>;
/// Says whether a connection may be closed.
type Choice = fn(&Account) -> bool;

const IDLE: Choice = |account| account.is_idle() && account.state().1 > IDLE_BYTES_MAX;
const WITHOUT_CHANGE: Choice = |account| !account.has_change();
const ANY: Choice = |_| true;

impl Budget {
    /// Brings a group back within its limits.
    pub(super) fn make_room(&self, group: Group) {
        // If another thread is at it, the next charge finds out what is left to do.
        let Some(_evicting) = self.evicting.try_lock() else { return };
        let is_over = || self.free(group) < 0;
        let lacks_bytes = || self.free(group) < self.capacity(group) / SLACK;
        // A stranger is idle until its first call, and goes by its age. If its change protected it, it could keep
        // every newcomer out.
        let harmless: &[Choice] = if group.is_strangers() { &[ANY] } else { &[IDLE, WITHOUT_CHANGE] };
        if group == Group::Milvus && is_over() {
            self.evict_in_turn(Group::Clients, harmless, || lacks_bytes() && self.is_lending());
            self.evict_in_turn(Group::Clients, &[ANY], || is_over() && self.is_lending());
        }
        if is_over() {
            self.evict_in_turn(group, harmless, lacks_bytes);
            self.evict_in_turn(group, &[ANY], is_over);
        }
        let (connections, most) = (&self.pool(group).connections, self.pool(group).connections_max);
        if connections.load(Relaxed) > most {
            let choices: &[Choice] = if group.is_strangers() { &[ANY] } else { &[WITHOUT_CHANGE, ANY] };
            self.evict_in_turn(group, choices, || connections.load(Relaxed) > most - most / SLACK);
        }
    }

    /// Frees bytes that `caller` lacks, if others have more than their due: clients what Milvus needs, idle connections
    /// their buffers, or another address most of the group's room. No change is cut off for that.
    pub(super) fn reclaim(&self, caller: &Account, lacking: isize) {
        let Some(mut last) = self.evicting.try_lock() else { return };
        let group = caller.group();
        let wanted = self.free(group) + lacking;
        if group == Group::Milvus && self.borrowed(Group::Clients) >= lacking {
            let is_needed = || self.free(group) < wanted && self.is_lending();
            return self.evict_in_turn(Group::Clients, &[IDLE, WITHOUT_CHANGE], is_needed);
        }
        if last.is_some_and(|last| last.elapsed() < RECLAIM_PAUSE) {
            return;
        }
        // A request grows in pieces, and would need a search for each.
        self.evict_in_turn(group, &[IDLE], || self.free(group) < wanted + self.capacity(group) / SLACK);
        let held = |accounts: &[Arc<Account>]| accounts.iter().map(|account| account.state().1).sum::<isize>();
        let half = self.capacity(group) / 2;
        let mut others = self.members(group, WITHOUT_CHANGE);
        others.retain(|address, accounts| *address != caller.address && held(accounts) > half);
        if let Some(floor) = others.values().next().map(|accounts| self.held(group) - held(accounts) + half) {
            self.evict(group, others, || self.free(group) < wanted && self.held(group) > floor);
        }
        *last = (self.free(group) < wanted).then(Instant::now);
    }

    fn evict_in_turn(&self, group: Group, choices: &[Choice], is_needed: impl Fn() -> bool) {
        for choice in choices.iter().take_while(|_| is_needed()) {
            self.evict(group, self.members(group, *choice), &is_needed);
        }
    }

    fn is_lending(&self) -> bool {
        self.borrowed(Group::Clients) > 0
    }

    fn members(&self, group: Group, choice: Choice) -> Members {
        // An account takes the lock when it is dropped.
        let all: Vec<_> = self.accounts.lock().values().filter_map(Weak::upgrade).collect();
        let mut members = Members::new();
        for account in all.into_iter().filter(|account| account.group() == group && choice(account)) {
            members.entry(account.address).or_default().push(account);
        }
        members
    }

    fn evict(&self, group: Group, members: Members, is_needed: impl Fn() -> bool) {
        let now = Instant::now();
        let weighed = |accounts: Vec<Arc<Account>>| {
            let mut accounts: Vec<_> = accounts.into_iter().map(|account| (weight(&account, now), account)).collect();
            accounts.sort_by_key(|(weight, _)| *weight);
            accounts
        };
        let mut addresses: Vec<_> = members.into_values().map(weighed).collect();
        let totals = addresses.iter().map(|accounts| accounts.iter().map(|(weight, _)| weight).sum::<u128>());
        let mut heaviest: BinaryHeap<_> = totals.zip(0..addresses.len()).collect();
        while is_needed()
            && let Some((total, place)) = heaviest.pop()
        {
            let Some((weight, account)) = addresses[place].pop() else { continue };
            heaviest.push((total - weight, place));
            // Its caller may have shown a password meanwhile.
            if account.group() == group {
                account.move_to(Group::Evicted);
                self.pool(group).evictions.fetch_add(1, Relaxed);
            }
        }
    }
}

/// A stranger's age counts too, because a caller with a password is one only for a moment.
fn weight(account: &Account, now: Instant) -> u128 {
    let (group, held) = account.state();
    let age = if group.is_strangers() { now.saturating_duration_since(account.opened).as_micros() } else { 1 };
    (held.unsigned_abs() as u128 + 1) * age
}

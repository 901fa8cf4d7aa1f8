//! Per-connection memory accounting, and the guards that charge memory and in-flight calls to a connection.

use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, LazyLock};
use std::task::Waker;
use std::time::Duration;

use futures::task::AtomicWaker;
use http::Extensions;
use tokio::time::Instant;

use super::{CallerGroup, MemoryBudget};

/// An account's state packs the group above this bit and the byte count below it.
const GROUP_SHIFT: u32 = 56;
/// Buffers up to this size are never rejected, so that ordinary calls succeed while the budget is exhausted.
const SMALL_BYTES_MAX: usize = 64 << 10;
const SMALL_REPLY_BYTES_MAX: usize = 256 << 10;

/// One connection's share of the budget. Every request on the connection carries it as an extension.
pub struct MemoryAccount {
    budget: Arc<MemoryBudget>,
    /// The group and the used bytes in one atomic, so that bytes are always charged to the current group.
    state: AtomicU64,
    pub(super) address: Option<IpAddr>,
    pub(super) opened_at: Instant,
    /// When the last call ended, in microseconds after `opened_at`.
    last_used_us: AtomicU64,
    waker: AtomicWaker,
    /// The number of live [`CallGuard`]s and [`WriteGuard`]s.
    calls: AtomicUsize,
    writes: AtomicUsize,
}

fn unpack_state(state: u64) -> (CallerGroup, isize) {
    let group = CallerGroup::ALL.get((state >> GROUP_SHIFT) as usize).copied().unwrap_or(CallerGroup::Evicted);
    (group, (state & ((1 << GROUP_SHIFT) - 1)) as isize)
}

impl MemoryBudget {
    pub fn open_account(self: &Arc<Self>, group: CallerGroup, address: Option<IpAddr>) -> Arc<MemoryAccount> {
        let account = Arc::new(MemoryAccount {
            budget: self.clone(),
            state: AtomicU64::new((group as u64) << GROUP_SHIFT),
            address: address.map(|address| address.to_canonical()),
            opened_at: Instant::now(),
            last_used_us: AtomicU64::new(0),
            waker: AtomicWaker::new(),
            calls: AtomicUsize::new(0),
            writes: AtomicUsize::new(0),
        });
        self.accounts.lock().insert(Arc::as_ptr(&account).addr(), Arc::downgrade(&account));
        self.add_usage(group, 0, 1);
        account
    }
}

impl MemoryAccount {
    /// In-process calls have no connection, so they share one unlimited account.
    pub fn for_request(extensions: &Extensions) -> &Arc<MemoryAccount> {
        static IN_PROCESS: LazyLock<Arc<MemoryAccount>> =
            LazyLock::new(|| MemoryBudget::new(0, 0).open_account(CallerGroup::Peers, None));
        extensions.get::<Arc<MemoryAccount>>().unwrap_or_else(|| &IN_PROCESS)
    }

    pub fn group(&self) -> CallerGroup {
        self.state().0
    }

    pub(super) fn state(&self) -> (CallerGroup, isize) {
        unpack_state(self.state.load(Relaxed))
    }

    pub(super) fn used(&self) -> isize {
        self.state().1
    }

    pub(super) fn is_idle(&self) -> bool {
        self.calls.load(Relaxed) == 0 && !self.has_open_write()
    }

    /// Returns `None` during a call.
    pub(super) fn idle_time(&self) -> Option<Duration> {
        let last_used = Duration::from_micros(self.last_used_us.load(Relaxed));
        self.is_idle().then(|| self.opened_at.elapsed().saturating_sub(last_used))
    }

    pub(super) fn has_open_write(&self) -> bool {
        self.writes.load(Relaxed) > 0
    }

    /// Wakes the connection's task when the group changes.
    pub fn register_waker(&self, waker: &Waker) {
        self.waker.register(waker);
    }

    /// Moves the connection and its charged bytes to `group`. Moves only go forward: anonymous, authenticated, evicted.
    pub fn move_to(&self, group: CallerGroup) {
        let update = |state| {
            let (from, used) = unpack_state(state);
            (from < group).then_some((group as u64) << GROUP_SHIFT | used as u64)
        };
        let Ok((from, used)) = self.state.try_update(Relaxed, Relaxed, update).map(unpack_state) else { return };
        self.budget.pool(from).used.fetch_sub(used, Relaxed);
        self.budget.pool(from).connections.fetch_sub(1, Relaxed);
        self.budget.add_usage(group, used, 1);
        self.waker.wake();
    }

    /// Whether a reply of this size may be buffered for the caller. Rejecting a small reply would gain nothing.
    pub fn fits_reply(&self, bytes: usize) -> bool {
        bytes <= SMALL_REPLY_BYTES_MAX || self.can_grow(bytes)
    }

    /// Whether a buffer may grow by `bytes`. A caller may use twice as much as it leaves free, so a single caller gets
    /// at most two thirds of the group's capacity, and some is always left for the next caller.
    fn can_grow(&self, bytes: usize) -> bool {
        let (group, used) = self.state();
        let budget = &self.budget;
        let bytes = bytes.cast_signed();
        let shortfall = |free: isize| (used + bytes) / 2 - (free - bytes);
        match group {
            CallerGroup::Evicted => false,
            // Ignore other anonymous connections' usage: they get evicted, so that they cannot lock out new ones.
            _ if group.is_anonymous() => shortfall(budget.capacity(group) - used) <= 0,
            _ if shortfall(budget.free(group)) <= 0 => true,
            _ => {
                budget.reclaim(self, shortfall(budget.free(group)));
                shortfall(budget.free(group)) <= 0
            }
        }
    }

    fn add(&self, bytes: usize) {
        let (group, _) = unpack_state(self.state.fetch_add(bytes as u64, Relaxed));
        self.budget.add_usage(group, bytes.cast_signed(), 0);
    }

    fn subtract(&self, bytes: usize) {
        let (group, _) = unpack_state(self.state.fetch_sub(bytes as u64, Relaxed));
        self.budget.pool(group).used.fetch_sub(bytes.cast_signed(), Relaxed);
    }
}

impl Drop for MemoryAccount {
    fn drop(&mut self) {
        self.budget.pool(self.group()).connections.fetch_sub(1, Relaxed);
        self.budget.accounts.lock().remove(&std::ptr::from_ref(self).addr());
    }
}

/// Marks a connection as busy until dropped. Idle connections are evicted first.
pub struct CallGuard(Arc<MemoryAccount>);

impl CallGuard {
    /// Covers an in-flight call or an unsent reply chunk.
    pub fn new(account: &Arc<MemoryAccount>) -> Self {
        account.calls.fetch_add(1, Relaxed);
        CallGuard(account.clone())
    }
}

impl Drop for CallGuard {
    fn drop(&mut self) {
        self.0.last_used_us.store(self.0.opened_at.elapsed().as_micros() as u64, Relaxed);
        self.0.calls.fetch_sub(1, Relaxed);
    }
}

/// Tracks a write forwarded to a proxy. If its connection is closed, the SDK retries and duplicates the rows.
pub struct WriteGuard {
    account: Arc<MemoryAccount>,
    reserved: isize,
}

impl WriteGuard {
    /// Rejects the write if in-flight writes could exceed three quarters of the clients' capacity, as happens when a
    /// proxy is slow. The backlog would otherwise evict search connections, and then the writers' own connections.
    pub fn admit(account: &Arc<MemoryAccount>, bytes_max: usize) -> Option<Self> {
        let budget = &account.budget;
        let reserved = if account.group() == CallerGroup::Clients { bytes_max.cast_signed() } else { 0 };
        let already_reserved = budget.write_reserve.fetch_add(reserved, Relaxed);
        account.writes.fetch_add(1, Relaxed);
        let guard = WriteGuard { account: account.clone(), reserved };
        (reserved == 0 || already_reserved + reserved <= budget.capacity(CallerGroup::Clients) / 4 * 3).then_some(guard)
    }
}

impl Drop for WriteGuard {
    fn drop(&mut self) {
        self.account.writes.fetch_sub(1, Relaxed);
        self.account.budget.write_reserve.fetch_sub(self.reserved, Relaxed);
    }
}

/// Bytes charged to an account until this guard is dropped. Only one task at a time may resize it.
pub struct MemoryCharge {
    account: Arc<MemoryAccount>,
    bytes: AtomicUsize,
}

impl MemoryCharge {
    pub fn new(account: &Arc<MemoryAccount>, bytes: usize) -> Self {
        let charge = MemoryCharge { account: account.clone(), bytes: AtomicUsize::new(0) };
        charge.set(bytes);
        charge
    }

    pub fn bytes(&self) -> usize {
        self.bytes.load(Relaxed)
    }

    /// Charges memory that is already allocated. This may evict connections, including this one.
    pub fn set(&self, bytes: usize) {
        let before = self.bytes();
        self.bytes.store(bytes, Relaxed);
        match bytes.checked_sub(before) {
            Some(0) => {}
            Some(added) => self.account.add(added),
            None => self.account.subtract(before - bytes),
        }
    }

    /// Charges an optional buffer. Returns false and changes nothing if the buffer does not fit.
    #[must_use]
    pub fn try_set(&self, bytes: usize) -> bool {
        let fits = bytes <= self.bytes().max(SMALL_BYTES_MAX) || self.account.can_grow(bytes - self.bytes());
        if fits {
            self.set(bytes);
        }
        fits
    }
}

impl Drop for MemoryCharge {
    fn drop(&mut self) {
        self.set(0);
    }
}

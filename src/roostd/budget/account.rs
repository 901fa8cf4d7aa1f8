//! What one connection holds.

use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, LazyLock};
use std::task::Waker;
use std::time::Instant;

use futures::task::AtomicWaker;
use http::Extensions;

use super::{Budget, Group};

/// The group is above these bits of an account's state, and its bytes are in them.
const GROUP_SHIFT: u32 = 56;
/// A buffer of this size is never refused, so that ordinary calls pass while the budget is full.
const SMALL_BYTES_MAX: usize = 64 << 10;
const SMALL_REPLY_BYTES_MAX: usize = 256 << 10;

/// One connection's part of the budget. It is an extension of each of its requests.
pub struct Account {
    budget: Arc<Budget>,
    /// One word, so that every byte is counted in the group that the account has at that moment.
    state: AtomicU64,
    pub(super) address: Option<IpAddr>,
    pub(super) opened: Instant,
    connection: AtomicWaker,
    /// The numbers of each [`Activity`] and [`OpenChange`].
    calls: AtomicUsize,
    changes: AtomicUsize,
}

fn split(state: u64) -> (Group, isize) {
    let group = Group::ALL.get((state >> GROUP_SHIFT) as usize).copied().unwrap_or(Group::Evicted);
    (group, (state & ((1 << GROUP_SHIFT) - 1)) as isize)
}

impl Budget {
    pub fn open(self: &Arc<Self>, group: Group, address: Option<IpAddr>) -> Arc<Account> {
        let account = Arc::new(Account {
            budget: self.clone(),
            state: AtomicU64::new((group as u64) << GROUP_SHIFT),
            address: address.map(|address| address.to_canonical()),
            opened: Instant::now(),
            connection: AtomicWaker::new(),
            calls: AtomicUsize::new(0),
            changes: AtomicUsize::new(0),
        });
        self.accounts.lock().insert(Arc::as_ptr(&account).addr(), Arc::downgrade(&account));
        self.enter(group, 0, 1);
        account
    }
}

impl Account {
    /// Returns the account of a request. A call that the node makes to itself has no connection, and no limit here.
    pub fn of(extensions: &Extensions) -> &Arc<Account> {
        static OWN: LazyLock<Arc<Account>> = LazyLock::new(|| Budget::new(0, 0).open(Group::Peers, None));
        extensions.get::<Arc<Account>>().unwrap_or_else(|| &OWN)
    }

    pub fn group(&self) -> Group {
        self.state().0
    }

    pub(super) fn state(&self) -> (Group, isize) {
        split(self.state.load(Relaxed))
    }

    pub(super) fn is_idle(&self) -> bool {
        self.calls.load(Relaxed) == 0 && !self.has_change()
    }

    pub(super) fn has_change(&self) -> bool {
        self.changes.load(Relaxed) > 0
    }

    /// Wakes the connection's task when the group changes.
    pub fn watch(&self, waker: &Waker) {
        self.connection.register(waker);
    }

    /// Moves the connection with all that it holds, unless it is in a later group already.
    pub fn move_to(&self, group: Group) {
        let moved = |state| {
            let (from, held) = split(state);
            (from < group).then_some((group as u64) << GROUP_SHIFT | held as u64)
        };
        let Ok((from, held)) = self.state.try_update(Relaxed, Relaxed, moved).map(split) else { return };
        self.budget.pool(from).held.fetch_sub(held, Relaxed);
        self.budget.pool(from).connections.fetch_sub(1, Relaxed);
        self.budget.enter(group, held, 1);
        self.connection.wake();
    }

    /// Whether a reply of this size may wait for its reader. Nothing would be gained by refusing a small one.
    pub fn has_room_for_reply(&self, bytes: usize) -> bool {
        bytes <= SMALL_REPLY_BYTES_MAX || self.has_room(bytes)
    }

    /// Whether a buffer may grow by `bytes`. A caller may hold twice of what it leaves free, so a lone one gets two
    /// thirds of its group's room, and the next one always finds some.
    fn has_room(&self, bytes: usize) -> bool {
        let (group, held) = self.state();
        let (budget, bytes) = (&self.budget, bytes.cast_signed());
        let lacking = |free: isize| (held + bytes) / 2 - (free - bytes);
        match group {
            Group::Evicted => false,
            // Older strangers give way, or they could keep every newcomer out.
            _ if group.is_strangers() => lacking(budget.capacity(group) - held) <= 0,
            _ if lacking(budget.free(group)) <= 0 => true,
            _ => {
                budget.reclaim(self, lacking(budget.free(group)));
                lacking(budget.free(group)) <= 0
            }
        }
    }

    fn add(&self, bytes: usize) {
        let (group, _) = split(self.state.fetch_add(bytes as u64, Relaxed));
        self.budget.enter(group, bytes.cast_signed(), 0);
    }

    fn subtract(&self, bytes: usize) {
        let (group, _) = split(self.state.fetch_sub(bytes as u64, Relaxed));
        self.budget.pool(group).held.fetch_sub(bytes.cast_signed(), Relaxed);
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        self.budget.pool(self.group()).connections.fetch_sub(1, Relaxed);
        self.budget.accounts.lock().remove(&std::ptr::from_ref(self).addr());
    }
}

/// Work on a connection, until this is dropped. It decides which connections are closed first.
pub struct Activity(Arc<Account>);

impl Activity {
    /// An open call, or a piece of a reply that is not sent yet.
    pub fn call(account: &Arc<Account>) -> Self {
        account.calls.fetch_add(1, Relaxed);
        Activity(account.clone())
    }
}

impl Drop for Activity {
    fn drop(&mut self) {
        self.0.calls.fetch_sub(1, Relaxed);
    }
}

/// A change that a proxy may execute. If its connection ends, an SDK repeats it, and rows are doubled.
pub struct OpenChange {
    account: Arc<Account>,
    promised: isize,
}

impl OpenChange {
    /// Refuses a change if all of them could outgrow three quarters of the clients' room, as they do when a proxy is
    /// slow. The connections of searches would be closed for them, and then their own.
    pub fn admit(account: &Arc<Account>, bytes_max: usize) -> Option<Self> {
        let budget = &account.budget;
        let promised = if account.group() == Group::Clients { bytes_max.cast_signed() } else { 0 };
        let others = budget.promised_to_changes.fetch_add(promised, Relaxed);
        account.changes.fetch_add(1, Relaxed);
        let change = OpenChange { account: account.clone(), promised };
        (promised == 0 || others + promised <= budget.capacity(Group::Clients) / 4 * 3).then_some(change)
    }
}

impl Drop for OpenChange {
    fn drop(&mut self) {
        self.account.changes.fetch_sub(1, Relaxed);
        self.account.budget.promised_to_changes.fetch_sub(self.promised, Relaxed);
    }
}

/// Bytes that count in an account until this is dropped. Only one task at a time may change it.
pub struct Charge {
    account: Arc<Account>,
    bytes: AtomicUsize,
}

impl Charge {
    pub fn new(account: &Arc<Account>, bytes: usize) -> Self {
        let charge = Charge { account: account.clone(), bytes: AtomicUsize::new(0) };
        charge.set(bytes);
        charge
    }

    pub fn bytes(&self) -> usize {
        self.bytes.load(Relaxed)
    }

    /// Counts memory that is in use already. Connections may be closed for it, this one too.
    pub fn set(&self, bytes: usize) {
        let before = self.bytes();
        self.bytes.store(bytes, Relaxed);
        match bytes.checked_sub(before) {
            Some(0) => {}
            Some(more) => self.account.add(more),
            None => self.account.subtract(before - bytes),
        }
    }

    /// Counts a buffer that its owner can do without. Returns false, and changes nothing, if there is no room.
    #[must_use]
    pub fn try_set(&self, bytes: usize) -> bool {
        let fits = bytes <= self.bytes().max(SMALL_BYTES_MAX) || self.account.has_room(bytes - self.bytes());
        if fits {
            self.set(bytes);
        }
        fits
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(0);
    }
}

//! The range of timestamps that a leader may serve in its term. Every timestamp is reserved from this window.

use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use roost_state_machine::pb::store::TsoLead;
use roost_state_machine::state::data::history::LEAD_TIMESTAMPS_PER_MS;

use super::{compose, physical_ms};

/// Serves [first, bound) in ascending order, each timestamp once.
#[derive(Debug)]
pub struct TsoWindow {
    term: u64,
    /// The smallest timestamp not yet served.
    next: AtomicU64,
    /// One past the largest timestamp that may be served. The bound only grows.
    bound: AtomicU64,
    /// What the latest lead would have given at time 0, or 0 without one.
    lead_base: AtomicU64,
    lead: Mutex<Option<TsoLead>>,
}

/// The committed bound is used up, or the clock has passed it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WindowExhausted;

impl TsoWindow {
    /// Creates the window of `term`, from `start_ms` up to the bound that its leader has committed.
    pub fn new(term: u64, start_ms: u64, committed_ms: u64) -> Self {
        let next = AtomicU64::new(compose(start_ms));
        let bound = AtomicU64::new(compose(committed_ms));
        TsoWindow { term, next, bound, lead_base: AtomicU64::new(0), lead: Mutex::new(None) }
    }

    pub fn term(&self) -> u64 {
        self.term
    }

    pub fn bound_ms(&self) -> u64 {
        physical_ms(self.bound.load(Ordering::Acquire))
    }

    /// Returns the smallest timestamp that [`TsoWindow::reserve`] could return at `now_ms`.
    pub fn peek_next(&self, now_ms: u64) -> u64 {
        self.next.load(Ordering::Acquire).max(self.floor(now_ms))
    }

    fn floor(&self, now_ms: u64) -> u64 {
        let elapsed = now_ms.saturating_mul(LEAD_TIMESTAMPS_PER_MS);
        compose(now_ms).max(self.lead_base.load(Ordering::Acquire).saturating_add(elapsed))
    }

    /// Reserves `count` consecutive timestamps and returns the first. Timestamps follow the clock but never go back.
    /// While the clock stands still or goes back, the logical part overflows into the physical part.
    pub fn reserve(&self, now_ms: u64, count: u32) -> Result<u64, WindowExhausted> {
        let mut next = self.next.load(Ordering::Acquire);
        loop {
            let first = next.max(self.floor(now_ms));
            let end = first.checked_add(u64::from(count)).ok_or(WindowExhausted)?;
            if end > self.bound.load(Ordering::Acquire) {
                return Err(WindowExhausted);
            }
            match self.next.compare_exchange_weak(next, end, Ordering::AcqRel, Ordering::Acquire) {
                Ok(_) => return Ok(first),
                Err(current) => next = current,
            }
        }
    }

    /// Gives up the timestamps before `start_ms`. While these are ahead of the clock, they advance slowly with it, so
    /// that a restore can tell the moments apart.
    pub fn skip_to(&self, start_ms: u64, now_ms: u64) {
        let mut lead = self.lead.lock();
        self.next.fetch_max(compose(start_ms), Ordering::AcqRel);
        if compose(start_ms) > self.floor(now_ms) {
            self.lead_base.store(compose(start_ms) - now_ms * LEAD_TIMESTAMPS_PER_MS, Ordering::Release);
            *lead = Some(TsoLead { since_ms: now_ms, start_ms });
        }
    }

    /// Returns the latest time at which timestamps have gone ahead of the clock.
    pub fn lead(&self) -> Option<TsoLead> {
        *self.lead.lock()
    }

    /// Raises the bound. Exactly this bound must have been committed in this window's term.
    pub fn raise_bound(&self, committed_ms: u64) {
        self.bound.fetch_max(compose(committed_ms), Ordering::AcqRel);
    }

    /// Returns whether less than half of `window_ms` is left, so that the window must be extended.
    pub fn is_half_used(&self, now_ms: u64, window_ms: u64) -> bool {
        let used = physical_ms(self.peek_next(now_ms));
        self.bound_ms().saturating_sub(used) < window_ms.div_ceil(2)
    }
}

//! The range from which a leader may serve in its term. All timestamps are taken here.

use std::sync::atomic::{AtomicU64, Ordering};

use super::{compose, physical_ms};

/// Serves [first, bound) in ascending order, each timestamp once.
#[derive(Debug)]
pub struct Window {
    term: u64,
    /// The smallest timestamp not yet served.
    next: AtomicU64,
    /// One past the largest timestamp that may be served. The bound only grows.
    bound: AtomicU64,
}

/// The committed bound is used up, or the clock has passed it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Exhausted;

impl Window {
    /// Creates the window of `term`, from the bound that its leader found to the one that it committed, in
    /// milliseconds.
    pub fn new(term: u64, found_ms: u64, committed_ms: u64) -> Self {
        let (next, bound) = (AtomicU64::new(compose(found_ms)), AtomicU64::new(compose(committed_ms)));
        Window { term, next, bound }
    }

    pub fn term(&self) -> u64 {
        self.term
    }

    pub fn bound_ms(&self) -> u64 {
        physical_ms(self.bound.load(Ordering::Acquire))
    }

    /// Returns the smallest timestamp that [`Window::take`] could return at `now_ms`.
    pub fn upcoming(&self, now_ms: u64) -> u64 {
        self.next.load(Ordering::Acquire).max(compose(now_ms))
    }

    /// Takes `count` consecutive timestamps and returns the first. Timestamps follow the clock but never go back. While
    /// the clock stands still or goes back, the logical part carries into the milliseconds.
    pub fn take(&self, now_ms: u64, count: u32) -> Result<u64, Exhausted> {
        let mut next = self.next.load(Ordering::Acquire);
        loop {
            let first = next.max(compose(now_ms));
            let after = first.checked_add(u64::from(count)).ok_or(Exhausted)?;
            if after > self.bound.load(Ordering::Acquire) {
                return Err(Exhausted);
            }
            match self.next.compare_exchange_weak(next, after, Ordering::AcqRel, Ordering::Acquire) {
                Ok(_) => return Ok(first),
                Err(current) => next = current,
            }
        }
    }

    /// Raises the bound. Exactly this bound must have been committed in this window's term.
    pub fn raise(&self, committed_ms: u64) {
        self.bound.fetch_max(compose(committed_ms), Ordering::AcqRel);
    }

    /// Returns whether less than half of `window_ms` is left, so that the window must be extended.
    pub fn half_used(&self, now_ms: u64, window_ms: u64) -> bool {
        let used = physical_ms(self.upcoming(now_ms));
        self.bound_ms().saturating_sub(used) < window_ms.div_ceil(2)
    }
}

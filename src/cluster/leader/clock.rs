//! A wall clock that protects the cluster against one node's clock jumping ahead.
//! The TSO follows the wall clock up to `max_ahead_ms` past trusted time: the TSO's replicated upper bound at the
//! election, plus elapsed monotonic time. A wall clock further ahead is suspect, and the median of the voters' clocks
//! decides. A new leader verifies its clock in this way before using it, because timestamps can never go back.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use tokio::sync::watch;

/// A source of time, which tests can replace.
pub trait Clock: Send + Sync + 'static {
    /// Returns the milliseconds since the Unix epoch.
    fn wall_ms(&self) -> u64;
    /// Returns the milliseconds since some fixed moment. The value never decreases.
    fn monotonic_ms(&self) -> u64;
}

#[derive(Debug)]
pub struct SystemClock {
    started: Instant,
}

impl Default for SystemClock {
    fn default() -> Self {
        SystemClock { started: Instant::now() }
    }
}

impl Clock for SystemClock {
    fn wall_ms(&self) -> u64 {
        // A clock before 1970 reads as 0. The oracle then relies on its stored bound alone.
        SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| millis(since.as_millis()))
    }

    fn monotonic_ms(&self) -> u64 {
        millis(self.started.elapsed().as_millis())
    }
}

fn millis(value: u128) -> u64 {
    u64::try_from(value).unwrap_or(u64::MAX)
}

/// The wall clock, limited to a margin past trusted time.
pub struct GuardedClock {
    clock: Arc<dyn Clock>,
    /// Trusted wall time minus monotonic time, in milliseconds.
    trusted_offset: AtomicI64,
    max_ahead_ms: u64,
    /// The last term in which this clock was verified, and so may timestamp Raft log entries; 0 if there is none. Terms
    /// never repeat, so the value need not be reset when a term ends.
    verified: watch::Sender<u64>,
}

impl GuardedClock {
    pub fn new(clock: Arc<dyn Clock>, max_ahead_ms: u64) -> Self {
        let verified = watch::Sender::new(0);
        let guarded = GuardedClock { clock, trusted_offset: AtomicI64::new(0), max_ahead_ms, verified };
        guarded.trust(guarded.wall_ms());
        guarded
    }

    pub fn wall_ms(&self) -> u64 {
        self.clock.wall_ms()
    }

    /// Declares `wall_ms` to be the current time.
    pub fn trust(&self, wall_ms: u64) {
        let offset = to_i64(wall_ms).saturating_sub(to_i64(self.clock.monotonic_ms()));
        self.trusted_offset.store(offset, Ordering::Release);
    }

    pub fn trusted_ms(&self) -> u64 {
        let now = to_i64(self.clock.monotonic_ms()).saturating_add(self.trusted_offset.load(Ordering::Acquire));
        u64::try_from(now).unwrap_or(0)
    }

    /// Returns whether the wall clock is too far ahead of trusted time. The other voters must then confirm it.
    pub fn is_suspect(&self) -> bool {
        self.wall_ms() > self.trusted_ms().saturating_add(self.max_ahead_ms)
    }

    /// Returns whether `time_ms` is ahead of `other_ms` by more than the tolerated clock skew.
    pub fn is_far_ahead(&self, time_ms: u64, other_ms: u64) -> bool {
        time_ms > other_ms.saturating_add(self.max_ahead_ms)
    }

    /// Returns wall time, or trusted time while the wall clock is suspect.
    pub fn now_ms(&self) -> u64 {
        let wall = self.wall_ms();
        let trusted = self.trusted_ms();
        if wall > trusted.saturating_add(self.max_ahead_ms) { trusted } else { wall }
    }

    /// Marks the clock as verified for `term`: the replicated time is trusted, and any suspected jump is resolved.
    pub fn mark_verified(&self, term: u64) {
        self.verified.send_replace(term);
    }

    pub fn verified_term(&self) -> u64 {
        *self.verified.borrow()
    }

    pub async fn wait_verified(&self, term: u64) {
        // `wait_for` fails only without a sender, and `self` owns the sender.
        let _ = self.verified.subscribe().wait_for(|verified| *verified == term).await;
    }

    /// Compares a suspect clock with the other voters' clocks, and returns whether it is trusted. It may be at most
    /// `max_ahead_ms` ahead of the lower median of all clocks, including itself.
    pub fn verify(&self, others_ms: &[u64]) -> bool {
        let local = self.wall_ms();
        let mut clocks: Vec<u64> = others_ms.iter().copied().chain([local]).collect();
        clocks.sort_unstable();
        let median = clocks.get((clocks.len() - 1) / 2).copied().unwrap_or(local);
        let trusted = local <= median.saturating_add(self.max_ahead_ms);
        self.trust(if trusted { local } else { median.max(self.trusted_ms()) });
        trusted
    }
}

fn to_i64(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}

#[cfg(any(test, feature = "testing"))]
pub mod fake {
    use std::sync::atomic::AtomicU64;

    use super::*;

    /// A clock that the test sets.
    #[derive(Debug, Default)]
    pub struct FakeClock {
        pub wall: AtomicU64,
        pub monotonic: AtomicU64,
    }

    impl FakeClock {
        pub fn at(wall_ms: u64) -> Arc<Self> {
            Arc::new(FakeClock { wall: AtomicU64::new(wall_ms), monotonic: AtomicU64::new(1) })
        }

        /// Advances both clocks.
        pub fn advance(&self, ms: u64) {
            self.wall.fetch_add(ms, Ordering::Relaxed);
            self.monotonic.fetch_add(ms, Ordering::Relaxed);
        }

        pub fn set_wall(&self, wall_ms: u64) {
            self.wall.store(wall_ms, Ordering::Relaxed);
        }
    }

    impl Clock for FakeClock {
        fn wall_ms(&self) -> u64 {
            self.wall.load(Ordering::Relaxed)
        }

        fn monotonic_ms(&self) -> u64 {
            self.monotonic.load(Ordering::Relaxed)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::fake::FakeClock;
    use super::*;

    #[test]
    fn a_jump_past_trusted_time_is_ignored_until_the_other_voters_agree() {
        let clock = FakeClock::at(1_000_000);
        let guarded = GuardedClock::new(clock.clone(), 60_000);
        clock.advance(500);
        assert_eq!((guarded.now_ms(), guarded.is_suspect()), (1_000_500, false));
        clock.set_wall(1_030_000);
        assert_eq!(guarded.now_ms(), 1_030_000, "within the allowance");
        clock.set_wall(9_000_000);
        assert!(guarded.is_suspect());
        assert_eq!(guarded.now_ms(), 1_000_500, "trusted time goes on");
        assert!(!guarded.verify(&[1_000_400, 1_000_600]));
        clock.advance(100);
        assert_eq!(guarded.now_ms(), 1_000_700);
        assert!(guarded.verify(&[9_000_050, 1_000_600]), "two of three agree");
        assert_eq!(guarded.now_ms(), 9_000_100);
    }

    #[test]
    fn a_clock_that_is_behind_or_alone_is_trusted() {
        let clock = FakeClock::at(5_000);
        let guarded = GuardedClock::new(clock.clone(), 1_000);
        assert!(guarded.verify(&[900_000, 900_001]));
        assert_eq!(guarded.now_ms(), 5_000);
        clock.set_wall(800_000);
        assert!(guarded.verify(&[]));
        assert_eq!(guarded.now_ms(), 800_000);
        clock.set_wall(10);
        assert_eq!(guarded.now_ms(), 10, "going back is the window's business");
    }
}

//! Estimates the number of concurrent proposers. Closed-loop callers get their replies together, but send their next
//! proposals one by one. If the first were sent immediately, a small entry would follow each large one, so the next
//! entry waits briefly for nearly all of them. Waiting only hurts open-loop callers, which propose at their own pace,
//! so the estimator backs off when a wait turns out to be useless.

use std::sync::atomic::{AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::{Registry, Unit};

/// The percentage of callers that the next entry waits for, since some never propose again.
const EXPECTED_PERCENT: usize = 90;
/// How long an entry may wait, as a multiple of the last entry's latency.
pub(super) const WAIT_FACTOR: u32 = 2;

/// Waiting is useless if more commands arrive while an entry is in flight than this percentage of its own commands.
/// Closed-loop callers would propose again only after their reply.
const OPEN_LOOP_PERCENT: usize = 25;
/// Maximum number of consecutive entries that skip the wait. Each useless wait doubles the backoff.
pub(super) const BACKOFF_MAX: u32 = 64;

/// An estimate of the number of concurrent callers, updated whenever an entry completes.
#[derive(Default)]
pub(super) struct BatchEstimator {
    /// Commands that wait for an entry.
    pub queued: AtomicUsize,
    /// The number of commands in the last entry, plus those that were queued when it completed.
    pub callers: AtomicUsize,
    /// The last entry's time in flight.
    latency_us: AtomicU64,
    /// How many entries skip the wait after the last useless one.
    pub backoff: AtomicU32,
    backoff_remaining: AtomicU32,
    metrics: EntryMetrics,
}

/// How an entry's wait for more commands ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WaitOutcome {
    Skipped,
    /// The entry waited, and the expected commands arrived.
    Filled,
    /// The entry waited for the maximum time.
    TimedOut,
}

struct EntryMetrics {
    commands: Histogram,
    seconds: Histogram,
    failed: Counter,
}

impl Default for EntryMetrics {
    fn default() -> Self {
        EntryMetrics {
            commands: Histogram::new(exponential_buckets(1.0, 2.0, 11)),
            seconds: Histogram::new(exponential_buckets(0.000_25, 2.0, 16)),
            failed: Counter::default(),
        }
    }
}

impl BatchEstimator {
    /// Returns how many commands the next entry waits for, and how long it may wait.
    pub fn next_target(&self) -> (usize, Duration) {
        let remaining = self.backoff_remaining.load(Ordering::Relaxed);
        if remaining > 0 {
            self.backoff_remaining.store(remaining - 1, Ordering::Relaxed);
            return (0, Duration::ZERO);
        }
        let callers = self.callers.load(Ordering::Relaxed);
        let latency = Duration::from_micros(self.latency_us.load(Ordering::Relaxed));
        (callers * EXPECTED_PERCENT / 100, latency * WAIT_FACTOR)
    }

    /// Adapts the backoff to the outcome of a wait. `arrivals` commands were queued while the entry was in flight.
    fn update_backoff(&self, wait: WaitOutcome, commands: usize, arrivals: usize) {
        let backoff = match wait {
            WaitOutcome::Skipped => return,
            WaitOutcome::Filled if arrivals * 100 <= commands * OPEN_LOOP_PERCENT => 0,
            WaitOutcome::Filled | WaitOutcome::TimedOut => {
                (self.backoff.load(Ordering::Relaxed) * 2).clamp(1, BACKOFF_MAX)
            }
        };
        self.backoff.store(backoff, Ordering::Relaxed);
        self.backoff_remaining.store(backoff, Ordering::Relaxed);
    }

    pub fn record_entry(&self, wait: WaitOutcome, commands: usize, elapsed: Duration) {
        self.metrics.commands.observe(commands as f64);
        self.metrics.seconds.observe(elapsed.as_secs_f64());
        self.latency_us.store(u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX), Ordering::Relaxed);
        let arrivals = self.queued.load(Ordering::Relaxed);
        self.callers.store(commands + arrivals, Ordering::Relaxed);
        self.update_backoff(wait, commands, arrivals);
    }

    pub fn record_failure(&self) {
        self.metrics.failed.inc();
    }

    pub fn register_metrics(&self, registry: &mut Registry) {
        let EntryMetrics { commands, seconds, failed } = &self.metrics;
        registry.register("raft_entry_commands", "Commands that shared an entry", commands.clone());
        let help = "Time from sending an entry to its execution on this node";
        registry.register_with_unit("raft_entry", help, Unit::Seconds, seconds.clone());
        registry.register(
            "raft_entries_failed",
            "Entries that were rejected or whose outcome is unknown",
            failed.clone(),
        );
    }
}

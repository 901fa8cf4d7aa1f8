//! Tracks recent sync latencies, to detect a slow disk.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

/// The number of syncs that the p99 covers.
const WINDOW: usize = 1024;
/// An idle node needs hours to fill the window, so a disk counts as healthy again after this long without a slow sync.
const RECOVERY_TIME: Duration = Duration::from_secs(30);

#[derive(Clone, Copy)]
struct Sample {
    ended_at: Instant,
    elapsed: Duration,
}

#[derive(Clone, Default)]
pub(super) struct SyncLatency(VecDeque<Sample>);

impl SyncLatency {
    pub fn record(&mut self, started: Instant, elapsed: Duration) {
        if self.0.len() == WINDOW {
            self.0.pop_front();
        }
        self.0.push_back(Sample { ended_at: started + elapsed, elapsed });
    }

    /// Returns the 99th percentile, capped at the slowest recent sync. The last sync always counts as recent.
    pub fn p99(&self, now: Instant) -> Duration {
        let Some(last) = self.0.back() else { return Duration::ZERO };
        let recent = self.0.iter().filter(|sync| now.duration_since(sync.ended_at) < RECOVERY_TIME);
        let slowest_recent = recent.map(|sync| sync.elapsed).fold(last.elapsed, Duration::max);
        let mut durations: Vec<Duration> = self.0.iter().map(|sync| sync.elapsed).collect();
        let (_, p99, _) = durations.select_nth_unstable(self.0.len() * 99 / 100);
        slowest_recent.min(*p99)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUICK: Duration = Duration::from_millis(1);
    const SLOW: Duration = Duration::from_secs(1);

    #[test]
    fn a_quiet_node_forgets_a_slow_sync_once_a_quick_one_has_followed() {
        let mut latency = SyncLatency::default();
        let start = Instant::now();
        let later = start + SLOW + RECOVERY_TIME;
        latency.record(start, SLOW);
        assert_eq!(latency.p99(later), SLOW);
        latency.record(start + SLOW, QUICK);
        assert_eq!(latency.p99(later - QUICK), SLOW);
        assert_eq!(latency.p99(later), QUICK);
    }

    #[test]
    fn one_slow_sync_among_many_does_not_count() {
        let mut latency = SyncLatency::default();
        let start = Instant::now();
        for _ in 0..200 {
            latency.record(start, QUICK);
        }
        latency.record(start, SLOW);
        assert_eq!(latency.p99(start + SLOW), QUICK);
    }
}

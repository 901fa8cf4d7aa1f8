//! Limits the rate of log lines that callers can cause.

use std::collections::HashMap;
use std::hash::Hash;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Limits the log lines per period, both in total and per key, so that one caller cannot crowd out the others.
pub struct LogThrottle<K> {
    period: Duration,
    per_key: u32,
    total: u32,
    counts: Mutex<Counts<K>>,
}

struct Counts<K> {
    since: Instant,
    by_key: HashMap<K, u32>,
    written: u32,
    omitted: u64,
}

impl<K: Eq + Hash> LogThrottle<K> {
    pub fn new(period: Duration, per_key: u32, total: u32) -> Self {
        let counts = Counts { since: Instant::now(), by_key: HashMap::new(), written: 0, omitted: 0 };
        LogThrottle { period, per_key, total, counts: Mutex::new(counts) }
    }

    /// Returns how many lines were omitted since the last one, or `None` if this line must be omitted too.
    pub fn allow(&self, key: K, now: Instant) -> Option<u64> {
        let mut counts = self.counts.lock();
        if now.saturating_duration_since(counts.since) >= self.period {
            counts.since = now;
            counts.written = 0;
            counts.by_key.clear();
        }
        if counts.written >= self.total || counts.by_key.get(&key).is_some_and(|count| *count >= self.per_key) {
            counts.omitted += 1;
            return None;
        }
        counts.written += 1;
        *counts.by_key.entry(key).or_default() += 1;
        Some(std::mem::take(&mut counts.omitted))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_limited_for_each_key_and_in_all() {
        let throttle = LogThrottle::new(Duration::from_secs(3600), 2, 4);
        let now = Instant::now();
        let allowed = ["a", "a", "a", "a", "b", "c", "d"].map(|key| throttle.allow(key, now));
        assert_eq!(allowed, [Some(0), Some(0), None, None, Some(2), Some(0), None]);
        assert_eq!(throttle.allow("a", now + Duration::from_secs(3600)), Some(1));
    }
}

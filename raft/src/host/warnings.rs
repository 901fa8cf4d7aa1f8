//! Rate-limits warnings about persistent conditions. Housekeeping checks every second, but logs a condition when it
//! first occurs and only rarely after that.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

/// The time between two reports of the same condition.
const REPEAT_INTERVAL: Duration = Duration::from_secs(600);

#[derive(Debug, Default)]
pub(super) struct WarningLimiter {
    by_condition: BTreeMap<&'static str, LastWarning>,
}

#[derive(Debug)]
struct LastWarning {
    logged_at: Instant,
    count: u64,
}

impl WarningLimiter {
    /// Counts an occurrence. If a warning is due, returns the number of occurrences since the last warning.
    pub(super) fn record(&mut self, condition: &'static str) -> Option<u64> {
        let now = Instant::now();
        let Some(warning) = self.by_condition.get_mut(condition) else {
            self.by_condition.insert(condition, LastWarning { logged_at: now, count: 0 });
            return Some(1);
        };
        warning.count += 1;
        if now.duration_since(warning.logged_at) < REPEAT_INTERVAL {
            return None;
        }
        warning.logged_at = now;
        Some(std::mem::take(&mut warning.count))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_lasting_condition_is_reported_once_and_then_rarely_with_a_count() {
        let mut warnings = WarningLimiter::default();
        assert_eq!(warnings.record("slow"), Some(1));
        assert_eq!(warnings.record("full"), Some(1), "another condition");
        let mut reports = Vec::new();
        for _ in 0..1500 {
            tokio::time::advance(Duration::from_secs(1)).await;
            reports.extend(warnings.record("slow"));
        }
        assert_eq!(reports, [600, 600]);
        // The condition clears, and recurs later.
        tokio::time::advance(Duration::from_secs(86_400)).await;
        assert_eq!(warnings.record("slow"), Some(301));
    }
}

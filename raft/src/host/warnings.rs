//! Limits the warnings about lasting conditions. Housekeeping checks every second, but logs a condition only once, and
//! then rarely.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

/// The time between two reports of the same condition.
const REMINDER: Duration = Duration::from_secs(600);

#[derive(Debug, Default)]
pub(super) struct Warnings {
    reported: BTreeMap<&'static str, Reported>,
}

#[derive(Debug)]
struct Reported {
    last: Instant,
    since: u64,
}

impl Warnings {
    /// Counts a condition. If it is to be logged now, returns how often it was found since the last time.
    pub(super) fn due(&mut self, condition: &'static str) -> Option<u64> {
        let now = Instant::now();
        let Some(reported) = self.reported.get_mut(condition) else {
            self.reported.insert(condition, Reported { last: now, since: 0 });
            return Some(1);
        };
        reported.since += 1;
        if now.duration_since(reported.last) < REMINDER {
            return None;
        }
        reported.last = now;
        Some(std::mem::take(&mut reported.since))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_lasting_condition_is_reported_once_and_then_rarely_with_a_count() {
        let mut warnings = Warnings::default();
        assert_eq!(warnings.due("slow"), Some(1));
        assert_eq!(warnings.due("full"), Some(1), "another condition");
        let mut reports = Vec::new();
        for _ in 0..1500 {
            tokio::time::advance(Duration::from_secs(1)).await;
            reports.extend(warnings.due("slow"));
        }
        assert_eq!(reports, [600, 600]);
        // It ended, and comes back later.
        tokio::time::advance(Duration::from_secs(86_400)).await;
        assert_eq!(warnings.due("slow"), Some(301));
    }
}

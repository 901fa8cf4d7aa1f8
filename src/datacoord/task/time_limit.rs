//! The time that a data node gets for one attempt. A task that a node reports as running for ever would hold back the
//! sorts and the deletes of its partition.

use std::time::Duration;

use roost_core::config::Compaction;

use crate::data_nodes::poll::Stopped;

/// A compaction's third attempt is its last. It gets this multiple of the configured time, so that a slow one can end.
const FACTOR_MAX: u32 = 8;

pub(crate) struct TimeLimit {
    allowed: Duration,
    used: Duration,
}

impl TimeLimit {
    /// `used` is the time for which the attempt has run already.
    pub(crate) fn new(settings: &Compaction, attempt: i64, used: Duration) -> Self {
        let factor = u32::try_from(attempt).unwrap_or(FACTOR_MAX).saturating_pow(2).clamp(1, FACTOR_MAX);
        let allowed = Duration::from_millis(settings.task_timeout_ms).saturating_mul(factor);
        TimeLimit { allowed, used }
    }

    pub(crate) fn is_exceeded(&self) -> bool {
        !self.allowed.is_zero() && self.used >= self.allowed
    }

    pub(crate) fn failure(&self) -> Stopped {
        Stopped::Retry(format!("it was still running after {:?} (compaction.task_timeout_ms)", self.allowed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_attempts_get_more_time_and_that_under_another_leader_counts() {
        let is_exceeded = |task_timeout_ms, attempt, hours: u64| {
            let settings = Compaction { task_timeout_ms, ..Compaction::default() };
            TimeLimit::new(&settings, attempt, Duration::from_secs(hours * 3600)).is_exceeded()
        };
        const HOUR: u64 = 3_600_000;
        assert!(!is_exceeded(HOUR, 1, 0) && is_exceeded(HOUR, 1, 1));
        assert!(!is_exceeded(HOUR, 2, 3) && is_exceeded(HOUR, 2, 4) && !is_exceeded(HOUR, 3, 7));
        assert!(!is_exceeded(HOUR, i64::MAX, 7) && is_exceeded(HOUR, 1000, 8));
        assert!(!is_exceeded(0, 1, 1000) && !is_exceeded(u64::MAX, 8, 1000));
    }
}

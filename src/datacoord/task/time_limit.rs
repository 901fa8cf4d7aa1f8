//! The timeout for one attempt on a data node. Without it, a task that a node reports as running forever would block
//! the sorts and L0 compactions of its partition.

use std::time::Duration;

use roost_config::CompactionConfig;

use crate::data_nodes::poll::AttemptError;

/// The timeout is multiplied by the square of the attempt number, up to this cap, so that slow tasks can finish.
const FACTOR_MAX: u32 = 8;

pub(crate) struct TimeLimit {
    timeout: Duration,
    elapsed: Duration,
}

impl TimeLimit {
    /// `elapsed` is how long the attempt has been running.
    pub(crate) fn new(settings: &CompactionConfig, attempt: i64, elapsed: Duration) -> Self {
        let factor = u32::try_from(attempt).unwrap_or(FACTOR_MAX).saturating_pow(2).clamp(1, FACTOR_MAX);
        let timeout = Duration::from_millis(settings.task_timeout_ms).saturating_mul(factor);
        TimeLimit { timeout, elapsed }
    }

    pub(crate) fn is_exceeded(&self) -> bool {
        !self.timeout.is_zero() && self.elapsed >= self.timeout
    }

    pub(crate) fn to_error(&self) -> AttemptError {
        AttemptError::Retry(format!("it was still running after {:?} (compaction.task_timeout_ms)", self.timeout))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_attempts_get_more_time() {
        let is_exceeded = |task_timeout_ms, attempt, hours: u64| {
            let settings = CompactionConfig { task_timeout_ms, ..CompactionConfig::default() };
            TimeLimit::new(&settings, attempt, Duration::from_secs(hours * 3600)).is_exceeded()
        };
        const HOUR: u64 = 3_600_000;
        assert!(!is_exceeded(HOUR, 1, 0) && is_exceeded(HOUR, 1, 1));
        assert!(!is_exceeded(HOUR, 2, 3) && is_exceeded(HOUR, 2, 4) && !is_exceeded(HOUR, 3, 7));
        assert!(!is_exceeded(HOUR, i64::MAX, 7) && is_exceeded(HOUR, 1000, 8));
        assert!(!is_exceeded(0, 1, 1000) && !is_exceeded(u64::MAX, 8, 1000));
    }
}

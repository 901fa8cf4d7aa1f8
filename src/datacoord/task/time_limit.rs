//! The timeout for one attempt on a data node. Without it, a task that a node reports as running forever would block
//! the sorts and L0 compactions of its partition.

use std::time::Duration;

use roost_config::CompactionConfig;

use crate::data_nodes::poll::AttemptError;

/// The timeout is multiplied by the square of the attempt number, up to this cap, so that slow tasks can finish.
const FACTOR_MAX: u32 = 8;

/// Fails if the attempt, which has been running for `elapsed`, must be given up.
pub(crate) fn check(settings: &CompactionConfig, attempt: i64, elapsed: Duration) -> Result<(), AttemptError> {
    let factor = u32::try_from(attempt).unwrap_or(FACTOR_MAX).saturating_pow(2).clamp(1, FACTOR_MAX);
    let timeout = Duration::from_millis(settings.task_timeout_ms).saturating_mul(factor);
    if !timeout.is_zero() && elapsed >= timeout {
        return Err(AttemptError::Retry(format!(
            "it was still running after {timeout:?} (compaction.task_timeout_ms)"
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_attempts_get_more_time() {
        let is_exceeded = |task_timeout_ms, attempt, hours: u64| {
            let settings = CompactionConfig { task_timeout_ms, ..CompactionConfig::default() };
            check(&settings, attempt, Duration::from_secs(hours * 3600)).is_err()
        };
        const HOUR: u64 = 3_600_000;
        assert!(!is_exceeded(HOUR, 1, 0) && is_exceeded(HOUR, 1, 1));
        assert!(!is_exceeded(HOUR, 2, 3) && is_exceeded(HOUR, 2, 4) && !is_exceeded(HOUR, 3, 7));
        assert!(!is_exceeded(HOUR, i64::MAX, 7) && is_exceeded(HOUR, 1000, 8));
        assert!(!is_exceeded(0, 1, 1000) && !is_exceeded(u64::MAX, 8, 1000));
    }
}

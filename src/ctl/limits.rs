//! Timeouts and retry delays of `roostctl`.

use std::time::Duration;

use tokio::time::Instant;

pub use roost_state_machine::limits::*;

/// Maximum time for an endpoint to answer a probe before the next one is tried.
pub const CTL_PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// Delay before `roostctl` tries the endpoints again. It allows several retries during one election.
pub const CTL_RETRY_DELAY: Duration = Duration::from_millis(100);
/// Interval of `roostctl`'s HTTP/2 pings, so that a stream from a stopped node ends (`log tail --follow`).
pub const CTL_KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum wait for the reply to an HTTP/2 ping.
pub const CTL_KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(5);

/// Whether a delay and a full retry fit before `deadline`. A retry that times out would hide the earlier errors.
pub fn may_retry(deadline: Instant) -> bool {
    const ATTEMPT_TIME_MIN: Duration = Duration::from_millis(400);
    Instant::now() + CTL_RETRY_DELAY + ATTEMPT_TIME_MIN < deadline
}

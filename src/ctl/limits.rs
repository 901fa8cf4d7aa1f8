//! How long `roostctl` waits, with the reasons.

use std::time::Duration;

use tokio::time::Instant;

// Those that several crates share.
pub use roost_core::limits::*;

/// Maximum time for an endpoint to answer a probe before the next one is tried.
pub const CTL_PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause before `roostctl` tries the endpoints again. Several rounds fit in an election.
pub const CTL_RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Interval of `roostctl`'s HTTP/2 pings, so that a stream from a stopped node ends (`log tail --follow`).
pub const CTL_KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum time for the reply to such a ping.
pub const CTL_KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(5);

/// Whether a pause and another attempt fit in before `deadline`. One that is cut off would hide why the others failed.
pub fn may_retry(deadline: Instant) -> bool {
    const ATTEMPT: Duration = Duration::from_millis(400);
    Instant::now() + CTL_RETRY_PAUSE + ATTEMPT < deadline
}

//! Waits for conditions instead of fixed times.

use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The limit is generous, because these tests share two cores with each other and with three to six servers.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);

/// Calls `check` until it returns a value. Panics with `what` on timeout.
#[track_caller]
pub fn eventually<T>(
    what: &str,
    timeout: Duration,
    mut check: impl AsyncFnMut() -> Option<T>,
) -> impl Future<Output = T> {
    let caller = std::panic::Location::caller();
    async move {
        let deadline = Instant::now() + timeout;
        loop {
            if let Some(value) = check().await {
                return value;
            }
            assert!(Instant::now() < deadline, "{caller}: not within {timeout:?}: {what}");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Like [`eventually`], with the default time limit.
#[track_caller]
pub fn soon<T>(what: &str, check: impl AsyncFnMut() -> Option<T>) -> impl Future<Output = T> {
    eventually(what, DEFAULT_TIMEOUT, check)
}

//! Allocates timestamps above a given one, for callers that must not act before a moment has passed.

use std::time::Instant;

use roost_core::cluster::call::Call;
use roost_core::cluster::call_error::CallError;
use roost_core::cluster::leader::tso::{self, Oracle};
use roost_core::error::Rejection;

use std::time::Duration;

/// Maximum time that AllocTimestamp waits for the oracle to pass `blockTimestamp`.
const BLOCK_TIMESTAMP_WAIT_MAX: Duration = Duration::from_secs(5);

/// Allocates `count` timestamps that are all above `blocked`, and blocks for a limited time until this is possible. 0
/// means no lower bound.
pub async fn allocate_after(oracle: &Oracle, call: &Call, count: u32, blocked: u64) -> Result<u64, CallError> {
    let deadline = call.deadline.min(Instant::now() + BLOCK_TIMESTAMP_WAIT_MAX);
    loop {
        if blocked > 0 {
            oracle.pass(blocked, deadline).await.map_err(|error| match error {
                tso::Error::Stalled => Rejection::TimestampRefused {
                    detail: format!("the oracle does not pass {blocked} within the time of this call"),
                }
                .into(),
                other => CallError::from(other),
            })?;
        }
        let first = oracle.allocate(count, call.deadline).await?;
        if first > blocked {
            return Ok(first);
        }
    }
}

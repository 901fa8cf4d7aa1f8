//! Implements `blockTimestamp` of AllocTimestamp: allocates timestamps only after the oracle has passed a given one.

use std::time::Duration;
use std::time::Instant;

use roost_cluster::call::Call;
use roost_cluster::call_error::CallError;
use roost_cluster::leader::tso::{TsoAllocator, TsoError};
use roost_state_machine::error::Rejection;

/// Maximum time that AllocTimestamp waits for the oracle to pass `blockTimestamp`.
const BLOCK_TIMESTAMP_TIMEOUT: Duration = Duration::from_secs(5);

/// Allocates `count` timestamps above `block_ts`, waiting a limited time for the oracle to pass it. 0 means no bound.
pub async fn allocate_after(oracle: &TsoAllocator, call: &Call, count: u32, block_ts: u64) -> Result<u64, CallError> {
    let deadline = call.deadline.min(Instant::now() + BLOCK_TIMESTAMP_TIMEOUT);
    loop {
        if block_ts > 0 {
            oracle.wait_past(block_ts, deadline).await.map_err(|error| match error {
                TsoError::Stalled => Rejection::TimestampRefused {
                    detail: format!("the oracle does not pass {block_ts} within the time of this call"),
                }
                .into(),
                other => CallError::from(other),
            })?;
        }
        let first = oracle.allocate(count, call.deadline).await?;
        if first > block_ts {
            return Ok(first);
        }
    }
}

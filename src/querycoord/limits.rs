//! Timeouts and intervals that QueryCoord uses with query nodes.

use std::time::Duration;

// Limits shared with other crates.
pub use roost_state_machine::limits::*;

/// How often a query node's data distribution is polled while a change is expected.
pub const FAST_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Timeout of RPCs that load data. They block until the data is loaded or the node fails.
pub const QUERY_LOAD_TIMEOUT: Duration = Duration::from_secs(1800);
/// Timeout of all other RPCs to query nodes (Milvus: 5 seconds).
pub const QUERY_RPC_TIMEOUT: Duration = Duration::from_secs(10);
/// Backoff after a query node fails a request. It doubles from the minimum to the maximum.
pub const SERVING_RETRY_MIN: Duration = Duration::from_millis(200);
pub const SERVING_RETRY_MAX: Duration = Duration::from_secs(10);
/// Interval between checks of all loaded collections, in case an event was missed.
pub const FULL_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// Minimum interval between checkpoint updates. Checkpoints change constantly; delegators use them to drop old deletes.
pub const CHECKPOINT_SYNC_INTERVAL: Duration = Duration::from_secs(30);
/// How long a release waits without progress, and a new partition waits for delegators (Milvus: 30 seconds).
pub const SERVING_CHANGE_TIMEOUT: Duration = Duration::from_secs(30);

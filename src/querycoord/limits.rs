//! Limits of the work for query nodes, with their reasons.

use std::time::Duration;

// Those that several crates share.
pub use roost_core::limits::*;

/// Interval between requests for a query node's data while a change is expected.
pub const DISTRIBUTION_INTERVAL_AWAITED: Duration = Duration::from_millis(50);
/// Maximum time for calls that load data, which last until the data is loaded. They end earlier if the node fails.
pub const QUERY_NODE_LOAD_WAIT: Duration = Duration::from_secs(1800);
/// Maximum time for all other calls to query nodes (Milvus: 5 seconds).
pub const QUERY_NODE_CALL_WAIT: Duration = Duration::from_secs(10);
/// Pause after a query node failed to execute a request. It doubles from the minimum to the maximum.
pub const SERVING_RETRY_MIN: Duration = Duration::from_millis(200);
pub const SERVING_RETRY_MAX: Duration = Duration::from_secs(10);
/// Interval between checks of all loaded collections, in case an event was missed.
pub const SERVING_ROUND: Duration = Duration::from_secs(60);
/// Minimum interval between updates of checkpoints, which change all the time. Readers need them to remove old deletes.
pub const SERVING_POSITIONS_INTERVAL: Duration = Duration::from_secs(30);
/// Maximum time that a release waits without progress, and a new partition for delegators (Milvus: 30 seconds).
pub const SERVING_CHANGE_WAIT: Duration = Duration::from_secs(30);

//! Limits and retry intervals of StreamingCoord.

use std::time::Duration;

// Re-export the limits that several crates share.
pub use roost_state_machine::limits::*;

/// Concurrent appends of one broadcast, and concurrent appends on one stream.
pub const APPEND_CONCURRENCY: usize = 64;
/// Exponential backoff after a broadcast made no progress. An assignment change ends it early.
pub const BROADCAST_RETRY_MIN: Duration = Duration::from_millis(10);
pub const BROADCAST_RETRY_MAX: Duration = Duration::from_secs(10);
/// Total size of messages in flight to nodes. A larger message is sent alone.
pub const IN_FLIGHT_BYTES_MAX: usize = 64 << 20;

/// AssignmentDiscover streams on one node. Each Milvus process has one.
pub const ASSIGNMENT_LISTENERS_MAX: usize = 10_000;
/// Exponential backoff before a channel is reassigned after a node failed to open it (Milvus:
/// streaming.walBalancer.backoffInitialInterval, .backoffMaxInterval).
pub const ASSIGN_RETRY_MIN: Duration = Duration::from_millis(10);
pub const ASSIGN_RETRY_MAX: Duration = Duration::from_secs(5);
/// How long a failed node is avoided. The time doubles from the minimum to the maximum with each further failure.
pub const NODE_BACKOFF_MIN: Duration = Duration::from_secs(1);
pub const NODE_BACKOFF_MAX: Duration = Duration::from_secs(60);
/// Delay before the balancer restarts after a Raft or storage error.
pub const BALANCER_RESTART_DELAY: Duration = Duration::from_millis(100);

//! Limits of the work for streaming nodes, with their reasons.

use std::time::Duration;

// Those that several crates share.
pub use roost_core::limits::*;

/// Concurrent appends of one broadcast, and concurrent appends on one stream.
pub const APPENDS_AT_ONCE: usize = 64;
/// Pause after a broadcast made no progress. It doubles from the minimum to the maximum, and a change of assignments
/// ends it early.
pub const BROADCAST_RETRY_MIN: Duration = Duration::from_millis(10);
pub const BROADCAST_RETRY_MAX: Duration = Duration::from_secs(10);
/// Total size of messages in flight to nodes. A larger message is sent alone.
pub const BROADCAST_COPY_BYTES_AT_ONCE: usize = 64 << 20;

/// AssignmentDiscover streams on one node. Each Milvus process has one.
pub const ASSIGNMENT_LISTENERS_MAX: usize = 10_000;
/// Pause before a channel is assigned again after a node failed to open it. It doubles from the minimum to the maximum
/// (Milvus: streaming.walBalancer.backoffInitialInterval, .backoffMaxInterval).
pub const ASSIGN_RETRY_MIN: Duration = Duration::from_millis(10);
pub const ASSIGN_RETRY_MAX: Duration = Duration::from_secs(5);
/// How long a failed node is avoided. The time doubles from the minimum to the maximum with each further failure.
pub const NODE_AVOIDED_MIN: Duration = Duration::from_secs(1);
pub const NODE_AVOIDED_MAX: Duration = Duration::from_secs(60);
/// Pause of the balancer after an error of the log or the tables.
pub const BALANCER_RETRY: Duration = Duration::from_millis(100);

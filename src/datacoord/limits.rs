//! Limits of the work for data nodes, with their reasons.

use std::time::Duration;

// Those that several crates share.
pub use roost_core::limits::*;

/// Pause of the leader after an error of the log or the tables.
pub const TASKS_RETRY: Duration = Duration::from_millis(500);
/// Maximum time for a data node to connect and to answer. Milvus allows ten minutes, because it tries only once.
pub const DATA_NODE_WAIT: Duration = Duration::from_secs(20);

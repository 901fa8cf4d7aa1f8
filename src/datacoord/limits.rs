//! Limits of the work for data nodes, with their reasons.

use std::time::Duration;

// Those that several crates share.
pub use roost_core::limits::*;

/// Pause of the leader after an error of the log or the tables.
pub const TASKS_RETRY: Duration = Duration::from_millis(500);
/// Maximum time for a data node to connect and to answer. Milvus allows ten minutes, because it tries only once.
pub const DATA_NODE_WAIT: Duration = Duration::from_secs(20);
/// A task that is tried again counts as failing from this many failures on. A node that leaves causes one.
pub(crate) const TASK_FAILURES_MIN: u32 = 3;

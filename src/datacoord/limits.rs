//! Timeouts and limits for data node tasks.

use std::time::Duration;

pub use roost_state_machine::limits::*;

/// How long the leader waits after a Raft log or storage error.
pub const TASK_RETRY_DELAY: Duration = Duration::from_millis(500);
/// Timeout for connecting to a data node and getting its response. Milvus allows ten minutes, as it tries only once.
pub const DATA_NODE_TIMEOUT: Duration = Duration::from_secs(20);
/// Failure count at which a task is reported as failing. More than 1, because a departing node causes one failure.
pub(crate) const TASK_FAILURES_MIN: u32 = 3;

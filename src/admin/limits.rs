//! Limits of the admin API, with their reasons.

use std::time::Duration;

// Limits that several crates share.
pub use roost_state_machine::limits::*;

/// Timeout for a member's status request, after which the member counts as unreachable.
pub const MEMBER_STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// How often a member replacement reports progress. The reports also serve as a heartbeat for the caller.
pub const REPLACE_REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// How often a waiting admin call polls the node's status.
pub const ADMIN_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Maximum time that a node waits for the latest writes before it saves a snapshot.
pub const SNAPSHOT_BARRIER_TIMEOUT: Duration = Duration::from_secs(3);

/// Number of responses that a stream buffers for a slow reader.
pub const ADMIN_STREAM_BUFFER: usize = 4;

/// Chunk size for saving a snapshot: large enough for full disk throughput, small enough for one message.
pub const SNAPSHOT_CHUNK_BYTES: usize = 1024 * 1024;

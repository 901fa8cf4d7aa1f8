//! Limits and timeouts of `roost-sim`. It is only a test tool, but a long chaos run must not exhaust memory.

use std::time::Duration;

/// The maximum number of nodes per process.
pub const NODES_MAX: u32 = 256;
/// The maximum number of WALs per process.
pub const WALS_MAX: usize = 16_384;
/// The maximum length of a pchannel name.
pub const NAME_BYTES_MAX: usize = 512;
/// The maximum number of violations recorded per node, and for all WALs together.
pub const VIOLATIONS_MAX: usize = 64;
/// The capacity of a stream's response queue.
pub const STREAM_QUEUE_LEN: usize = 64;
/// How long a node waits for a response from the coordinator.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a stopping node waits for its pchannels to be moved away.
pub const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a graceful stop may take, with its calls before and after the drain.
pub const STOP_TIMEOUT: Duration = Duration::from_secs(7);
/// The interval at which a proxy retries a read or asks for the state of a flush.
pub const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The bounds of the exponential backoff after a failed call to the coordinator.
pub const RETRY_MIN: Duration = Duration::from_millis(50);
pub const RETRY_MAX: Duration = Duration::from_secs(1);
/// The row counts at which a growing segment is saved and sealed, respectively.
pub const BUFFER_ROWS: usize = 200;
pub const SEGMENT_ROWS: usize = 1200;

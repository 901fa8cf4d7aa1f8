//! Bounds of `roost-sim`. It is a tool for tests, but a long run of faults must not fill the machine.

use std::time::Duration;

/// Nodes of one process.
pub const NODES_MAX: u32 = 256;
/// Logs of one process.
pub const WALS_MAX: usize = 16_384;
/// Bytes of a pchannel's name.
pub const NAME_BYTES_MAX: usize = 512;
/// Violations that are kept in words, of all logs and of each node.
pub const VIOLATIONS_MAX: usize = 64;
/// Answers that wait on one stream to be sent.
pub const STREAM_QUEUE: usize = 64;
/// How long a node waits for the coordinator's answer.
pub const CALL_WAIT: Duration = Duration::from_secs(2);
/// How long a node that leaves waits until its channels were taken from it.
pub const DRAIN_WAIT: Duration = Duration::from_secs(3);
/// How often it looks.
pub const DRAIN_LOOK: Duration = Duration::from_millis(20);
/// Pause after the coordinator could not be reached; doubles from the first to the second.
pub const RETRY_MIN: Duration = Duration::from_millis(50);
pub const RETRY_MAX: Duration = Duration::from_secs(1);
/// Rows after which a growing segment is saved, and after which it is sealed.
pub const BUFFER_ROWS: usize = 200;
pub const SEGMENT_ROWS: usize = 1200;

//! Limits of the admin API.

use std::time::Duration;

/// Maximum size of a message of the admin API in either direction. The largest is a chunk of a snapshot.
pub const ADMIN_MESSAGE_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Payload of one chunk of a saved snapshot. Large enough to use the disk's speed, small enough for a single message.
pub const SNAPSHOT_CHUNK_BYTES: usize = 1024 * 1024;

/// Maximum time for a member to return its status; later it counts as unreachable.
pub const MEMBER_STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// Interval between checks of a new member's progress during a replacement.
pub const REPLACE_POLL: Duration = Duration::from_millis(200);

/// Interval between progress reports of a replacement, which also show the caller that it is still running.
pub const REPLACE_REPORT: Duration = Duration::from_secs(1);

/// Interval between checks of the node's status by waiting calls.
pub const ADMIN_POLL: Duration = Duration::from_millis(20);

/// Snapshots that are streamed at once. Each one pins a view of the database and reads all of it.
pub const SNAPSHOT_SAVES_MAX: usize = 2;

/// Maximum time that a node waits for the latest writes before it saves a snapshot.
pub const SNAPSHOT_BARRIER_WAIT: Duration = Duration::from_secs(3);

/// Replies of a stream that wait for a slow reader.
pub const ADMIN_STREAM_BUFFER: usize = 4;

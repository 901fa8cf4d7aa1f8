//! Limits of the admin API that several crates share.

use std::time::Duration;

/// Maximum size of an admin API message in either direction. The largest message is a snapshot chunk.
pub const ADMIN_MESSAGE_BYTES_MAX: usize = 4 * 1024 * 1024;

/// How often a member replacement polls the new member's progress.
pub const REPLACE_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Maximum number of concurrent snapshot saves. Each pins a view of the database and reads all of it.
pub const SNAPSHOT_SAVES_MAX: usize = 2;

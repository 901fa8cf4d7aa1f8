//! Size, concurrency and time limits of the listeners.

use std::time::Duration;

// The etcd API's limits, and those that several crates share.
pub use roost_etcd::limits::*;

/// Maximum size of the headers of one call.
pub const HEADER_BYTES_MAX: u32 = 16 << 10;
/// Concurrent health and reflection calls on one node, and the size of each. They are small and answered immediately.
pub const OTHER_CALLS_IN_FLIGHT_MAX: usize = 1024;
pub const OTHER_CALL_BYTES_MAX: usize = 64 << 10;
/// Maximum number of open health watches. A reflection stream counts as several, because its replies are large.
pub const HEALTH_WATCHES_MAX: usize = 4096;
pub const WATCHES_PER_REFLECTION: u32 = 64;
/// Maximum number of concurrent list calls, each reading up to [`REPLY_BYTES_MAX`]. Further calls wait.
pub const LISTINGS_IN_PROGRESS_MAX: usize = 4;
/// Time that a stopping node gives open calls to finish.
pub const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

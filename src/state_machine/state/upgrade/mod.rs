//! All that the state machine knows of apply versions.
//!
//! A cluster serves only at [`OLDEST_SERVED_VERSION`] or above. But the disks of an older release may hold acknowledged
//! entries that no node has applied. These are replayed with the results that their callers were told, and [`Rules`]
//! says what differed then. Code that only the replay needs belongs here too.

pub(crate) mod catalog;
pub(crate) mod change_replicas;
pub(crate) mod collection_snapshot;
pub(crate) mod reclaim_history;
mod rules;
pub(crate) mod segment;
pub(crate) mod task;

pub use rules::Rules;

/// The apply version of the first release.
pub const OLDEST_REPLAYED_VERSION: u32 = 8;
/// The apply version of the last release, whose nodes may run beside these during an upgrade.
pub const OLDEST_SERVED_VERSION: u32 = 12;

//! Reads the apply version, the cluster-wide feature version, from the system rows that the Raft host writes.

use std::io;

use crate::codec;
use crate::kv::{Read, Space};

/// The apply version of a cluster before it is raised for the first time.
pub const FIRST_APPLY_VERSION: u32 = 1;
pub const VERSION_KEY: &[u8] = b"apply-version";
pub const INITIAL_VERSION_KEY: &[u8] = b"founding-version";

/// Returns the version with which entries are executed.
pub fn apply_version(read: &dyn Read) -> io::Result<u32> {
    match read.get(Space::SYSTEM, VERSION_KEY)? {
        Some(bytes) => codec::decode(&bytes),
        None => Ok(FIRST_APPLY_VERSION),
    }
}

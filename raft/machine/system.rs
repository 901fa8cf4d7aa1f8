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

/// Whether the cluster was created with this apply version or a later one, rather than upgraded to it. A cluster that
/// has not raised its version yet is still being created, and so counts too.
pub fn is_created_since(read: &dyn Read, version: u32) -> io::Result<bool> {
    match read.get(Space::SYSTEM, INITIAL_VERSION_KEY)? {
        Some(bytes) => Ok(codec::decode::<u32>(&bytes)? >= version),
        None => Ok(apply_version(read)? == FIRST_APPLY_VERSION),
    }
}

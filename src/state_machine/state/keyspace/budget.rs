//! Limits on how much one etcd request may read and return.

use super::error::{KeyspaceError, MvccError};
use crate::state::engine::limits::{MAX_COPIED_BYTES, MAX_KEYSPACE_REPLY_BYTES, MAX_RANGE_BYTES, MAX_VISITED_KEYS};

/// The remaining budget of a request.
#[derive(Debug)]
pub(super) struct Budget {
    keys: usize,
    bytes: usize,
    copy_bytes: usize,
}

impl Budget {
    /// Returns the budget of a write: it blocks all later commands, and its reply is limited like a Raft entry.
    pub fn for_command() -> Self {
        Budget { keys: MAX_VISITED_KEYS, bytes: MAX_KEYSPACE_REPLY_BYTES, copy_bytes: MAX_COPIED_BYTES }
    }

    /// Returns the budget of a read, which delays no other request.
    pub fn for_read(bytes: usize) -> Self {
        Budget { keys: usize::MAX, bytes: bytes.min(MAX_RANGE_BYTES), copy_bytes: 0 }
    }

    pub fn charge_key(&mut self) -> Result<(), MvccError> {
        self.keys = self.keys.checked_sub(1).ok_or(KeyspaceError::TooManyKeys)?;
        Ok(())
    }

    pub fn charge_bytes(&mut self, bytes: usize) -> Result<(), MvccError> {
        self.bytes = self.bytes.checked_sub(bytes).ok_or(KeyspaceError::TooManyKeys)?;
        Ok(())
    }

    /// Charges for an existing value that a put with `ignore_value` rewrites.
    pub fn charge_copy(&mut self, bytes: usize) -> Result<(), MvccError> {
        self.copy_bytes = self.copy_bytes.checked_sub(bytes).ok_or(KeyspaceError::TooManyKeys)?;
        Ok(())
    }

    /// Refunds the bytes of a row that was dropped from the response.
    pub fn refund(&mut self, bytes: usize) {
        self.bytes = self.bytes.saturating_add(bytes);
    }
}

//! Limits on how much one request may read and return.

use super::error::KeyspaceError;
use super::query::QueryError;
use crate::state::limits::{MAX_COPIED_BYTES, MAX_KEYSPACE_REPLY_BYTES, MAX_RANGE_BYTES, MAX_VISITED_KEYS};

/// The remaining budget of a request.
#[derive(Debug)]
pub(super) struct Budget {
    keys: usize,
    bytes: usize,
    copied: usize,
}

impl Budget {
    /// Returns the budget of a command: all later commands wait for it, and its reply must fit into an entry.
    pub fn of_command() -> Self {
        Budget { keys: MAX_VISITED_KEYS, bytes: MAX_KEYSPACE_REPLY_BYTES, copied: MAX_COPIED_BYTES }
    }

    /// Returns the budget of a read, which delays no other request.
    pub fn of_read(bytes: usize) -> Self {
        Budget { keys: usize::MAX, bytes: bytes.min(MAX_RANGE_BYTES), copied: 0 }
    }

    pub fn take_key(&mut self) -> Result<(), QueryError> {
        self.keys = self.keys.checked_sub(1).ok_or(KeyspaceError::TooManyKeys)?;
        Ok(())
    }

    pub fn take_bytes(&mut self, bytes: usize) -> Result<(), QueryError> {
        self.bytes = self.bytes.checked_sub(bytes).ok_or(KeyspaceError::TooManyKeys)?;
        Ok(())
    }

    /// Counts a value that is written again although the request does not contain it.
    pub fn take_copy(&mut self, bytes: usize) -> Result<(), QueryError> {
        self.copied = self.copied.checked_sub(bytes).ok_or(KeyspaceError::TooManyKeys)?;
        Ok(())
    }

    /// Returns the bytes of a row that was discarded.
    pub fn give_back(&mut self, bytes: usize) {
        self.bytes = self.bytes.saturating_add(bytes);
    }
}

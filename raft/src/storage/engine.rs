//! The storage engine that the host needs. One log orders all writes: if a write survives a crash, so do all earlier
//! ones. Only [`Engine::sync`] makes writes durable.

use std::io;
use std::sync::Arc;

use crate::kv::{Batch, Read, Space};

/// An ordered store of all spaces with atomic batches and consistent views.
pub trait Engine: Read + 'static {
    /// Writes a batch atomically, in order, without waiting for the disk.
    fn write(&self, batch: Batch) -> io::Result<()>;

    /// Makes everything written before this call durable.
    fn sync(&self) -> io::Result<()>;

    /// Returns a consistent view of this moment, which later writes do not change. Holding it delays compaction.
    fn pin(&self) -> Arc<dyn Read>;

    /// Frees the space of rows up to and including `to` that are no longer read. Rows that would cost more than next to
    /// nothing to delete stay until a later call. The deletion is not written to the log. The writes that make the rows
    /// obsolete are therefore synced first.
    fn reclaim(&self, space: Space, from: &[u8], to: &[u8]) -> io::Result<()>;

    /// Begins to write the space's buffer to a file. Deleted ranges free no room while they are only in the buffer.
    fn flush(&self, _space: Space) -> io::Result<()> {
        Ok(())
    }

    /// Returns the approximate size of a space, on disk and in memory.
    fn size(&self, space: Space) -> u64;

    /// Returns the first damage that a read has found, if any.
    fn damage(&self) -> Option<String> {
        None
    }

    /// Returns whether writes are being delayed because compaction is behind.
    fn stalled(&self) -> bool;
}

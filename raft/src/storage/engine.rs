//! The storage engine interface. A single write-ahead log orders all writes: if a write survives a crash, so do all
//! earlier ones. Only [`Engine::sync`] makes writes durable.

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

    /// Frees the disk space of obsolete rows in `from..=to`. Rows that cannot be dropped cheaply stay until a later
    /// call. The deletion bypasses the WAL, so the writes that made the rows obsolete are synced first.
    fn reclaim(&self, space: Space, from: &[u8], to: &[u8]) -> io::Result<()>;

    /// Starts flushing the space's memtable. Range deletions free no disk space until they are flushed.
    fn flush(&self, _space: Space) -> io::Result<()> {
        Ok(())
    }

    /// Returns the approximate size of a space, on disk and in memory.
    fn size(&self, space: Space) -> u64;

    /// Returns the first damage that a read has found, if any.
    fn damage(&self) -> Option<String> {
        None
    }

    /// Returns the first error of a read, whatever its cause.
    fn failed_read(&self) -> Option<String> {
        None
    }

    /// Returns whether writes are being delayed because compaction is behind.
    fn is_stalled(&self) -> bool;
}

//! The storage engine interface. It has two kinds of writes, and keeps the order within each: if a write survives a
//! crash, so do all earlier ones of its kind. An unlogged write also never outlives an earlier logged one.

use std::io;
use std::sync::Arc;

use crate::kv::{Batch, Read, Space};

/// An ordered store of all spaces with atomic batches and consistent views.
pub trait Engine: Read + 'static {
    /// Writes a batch atomically, through the write-ahead log, without waiting for the disk.
    fn write(&self, batch: Batch) -> io::Result<()>;

    /// Makes all earlier logged writes durable.
    fn sync(&self) -> io::Result<()>;

    /// Writes a batch atomically, to memory alone. This is for rows that a restart can compute again.
    fn write_unlogged(&self, batch: Batch) -> io::Result<()>;

    /// Makes all earlier writes durable. The engine also does so whenever its buffers are full.
    fn flush(&self) -> io::Result<()>;

    /// Returns a consistent view of this moment, which later writes do not change. Holding it delays compaction.
    fn pin(&self) -> Arc<dyn Read>;

    /// Frees the disk space of obsolete rows in `from..=to`. Rows that cannot be dropped cheaply stay until a later
    /// call. The deletion bypasses the WAL, so it syncs first.
    fn reclaim(&self, space: Space, from: &[u8], to: &[u8]) -> io::Result<()>;

    /// Returns the size of the Raft log's files beside this engine.
    fn log_segment_bytes(&self) -> u64;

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

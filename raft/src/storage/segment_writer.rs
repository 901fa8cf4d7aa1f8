//! Appends to the newest segment of the Raft log.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use super::segment::Record;
use crate::failpoint;

/// A sync of a file that has grown also waits for the file system's journal. So while all writes are small, one that
/// reaches the end of the file is followed by zeros, which the next replace. Under more load that would only write most
/// bytes twice.
const SMALL_WRITE_BYTES_MAX: usize = 4 << 10;
const SMALL_WRITES_BEFORE_PADDING: usize = 8;
const PADDING_BYTES: usize = 128 << 10;

pub(super) struct SegmentWriter {
    file: File,
    /// The end of the last record.
    end: u64,
    /// The end of the zeros.
    file_bytes: u64,
    /// The small writes since the last large one.
    small_writes: usize,
}

impl SegmentWriter {
    /// Opens or creates the file, and durably makes it end at `end`. Whatever followed must never be read as records.
    pub fn open(path: &Path, end: u64) -> io::Result<Self> {
        let file = OpenOptions::new().write(true).create(true).truncate(false).open(path)?;
        let mut writer = SegmentWriter { file, end, file_bytes: end, small_writes: 0 };
        writer.trim()?;
        path.parent().map_or(Ok(()), sync_dir)?;
        Ok(writer)
    }

    pub fn end(&self) -> u64 {
        self.end
    }

    /// Removes the zeros, durably.
    pub fn trim(&mut self) -> io::Result<()> {
        self.file.set_len(self.end)?;
        self.file_bytes = self.end;
        self.file.sync_all()
    }

    /// Writes and syncs bytes that the file already seems to have.
    pub fn rewrite(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all_at(bytes, offset)?;
        self.file.sync_data()
    }

    /// Writes and syncs the records. Returns where each of them ends.
    pub fn append(&mut self, records: &[Record]) -> io::Result<Vec<u64>> {
        let mut bytes = Vec::new();
        let mut ends = Vec::with_capacity(records.len());
        for record in records {
            record.encode_into(&mut bytes)?;
            ends.push(self.end + bytes.len() as u64);
        }
        let end = self.end + bytes.len() as u64;
        self.small_writes = if bytes.len() <= SMALL_WRITE_BYTES_MAX { self.small_writes + 1 } else { 0 };
        if end > self.file_bytes && self.small_writes >= SMALL_WRITES_BEFORE_PADDING {
            bytes.resize(bytes.len() + PADDING_BYTES, 0);
        }
        self.file.write_all_at(&bytes, self.end)?;
        self.file_bytes = self.file_bytes.max(self.end + bytes.len() as u64);
        self.end = end;
        failpoint::point("log.segment_written");
        self.file.sync_data()?;
        Ok(ends)
    }
}

pub(super) fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

//! Appends to the newest segment of the Raft log.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use super::segment::Record;
use crate::failpoint;

/// A sync of a file that has grown must also store its size, so the file grows ahead in steps. They are holes: written
/// zeros would fill large pages of the kernel's cache, which each small write then marks as dirty.
const GROWTH_BYTES: u64 = 128 << 10;

pub(super) struct SegmentWriter {
    file: File,
    /// The end of the last record.
    end: u64,
    /// The end of the zeros.
    file_bytes: u64,
}

impl SegmentWriter {
    /// Opens or creates the file, and durably makes it end at `end`. Whatever followed must never be read as records.
    pub fn open(path: &Path, end: u64) -> io::Result<Self> {
        let file = OpenOptions::new().write(true).create(true).truncate(false).open(path)?;
        let mut writer = SegmentWriter { file, end, file_bytes: end };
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
        if end > self.file_bytes {
            self.file_bytes = end.next_multiple_of(GROWTH_BYTES);
            self.file.set_len(self.file_bytes)?;
        }
        self.file.write_all_at(&bytes, self.end)?;
        self.end = end;
        failpoint::point("log.segment_written");
        self.file.sync_data()?;
        Ok(ends)
    }
}

pub(super) fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

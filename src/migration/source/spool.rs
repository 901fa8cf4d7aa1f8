//! A temporary file of keys and values. It has no name, because it holds password hashes: no other user can open it,
//! and it ends with the process.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;

/// The most that is written or read ahead at once.
const BUFFER_BYTES: usize = 256 << 10;
/// A row begins with the lengths of its key and its value.
const LENGTH_BYTES: usize = 4;
/// The length of the value of a deleted key.
const DELETED: u32 = u32::MAX;

#[derive(Clone, Copy)]
pub(super) struct Row<'a> {
    pub(super) key: &'a [u8],
    /// `None`: the key is deleted.
    pub(super) value: Option<&'a [u8]>,
}

pub(super) struct Spool {
    file: BufWriter<File>,
    bytes: u64,
}

impl Spool {
    pub(super) fn new() -> io::Result<Self> {
        Ok(Spool { file: BufWriter::with_capacity(BUFFER_BYTES, temporary_file()?), bytes: 0 })
    }

    /// Returns the position of the next row.
    pub(super) fn position(&self) -> u64 {
        self.bytes
    }

    pub(super) fn append(&mut self, row: Row<'_>) -> io::Result<()> {
        let key_bytes = length(row.key)?.to_le_bytes();
        let value_bytes = row.value.map_or(Ok(DELETED), length)?.to_le_bytes();
        for part in [&key_bytes, &value_bytes, row.key, row.value.unwrap_or_default()] {
            self.file.write_all(part).map_err(named)?;
            self.bytes += part.len() as u64;
        }
        Ok(())
    }

    pub(super) fn finish(self) -> io::Result<File> {
        self.file.into_inner().map_err(|error| named(error.into_error()))
    }
}

/// Returns a file without a name.
pub fn temporary_file() -> io::Result<File> {
    tempfile::tempfile().map_err(named)
}

fn length(bytes: &[u8]) -> io::Result<u32> {
    let length = u32::try_from(bytes.len()).ok().filter(|length| *length != DELETED);
    length.ok_or_else(|| io::Error::other("a key or a value has 4 GiB or more"))
}

/// The operator cannot see the file, so the error names its folder.
fn named(error: io::Error) -> io::Error {
    let folder = std::env::temp_dir();
    let text = format!("a temporary file in {}: {error}; TMPDIR chooses another folder", folder.display());
    io::Error::new(error.kind(), text)
}

/// Reads the rows in a part of a finished spool. Many can read one file at once.
pub(super) struct Cursor<'a> {
    file: &'a File,
    unread: Range<u64>,
    buffer: Vec<u8>,
    /// The position of the next row in the buffer.
    start: usize,
    /// Doubles with each read, so that a short scan reads little and a long one seldom.
    read_bytes: usize,
}

impl<'a> Cursor<'a> {
    pub(super) fn new(file: &'a File, part: Range<u64>, first_read_bytes: usize) -> Self {
        Cursor { file, unread: part, buffer: Vec::new(), start: 0, read_bytes: first_read_bytes }
    }

    pub(super) fn next_row(&mut self) -> io::Result<Option<Row<'_>>> {
        if self.start == self.buffer.len() && self.unread.is_empty() {
            return Ok(None);
        }
        let key_bytes = self.length()? as usize;
        let value_bytes = Some(self.length()?).filter(|length| *length != DELETED);
        let row = self.take(key_bytes + value_bytes.unwrap_or(0) as usize)?;
        let (key, value) = row.split_at_checked(key_bytes).ok_or_else(cut_short)?;
        Ok(Some(Row { key, value: value_bytes.map(|_| value) }))
    }

    fn length(&mut self) -> io::Result<u32> {
        let bytes = self.take(LENGTH_BYTES)?.first_chunk().ok_or_else(cut_short)?;
        Ok(u32::from_le_bytes(*bytes))
    }

    fn take(&mut self, bytes: usize) -> io::Result<&[u8]> {
        let missing = bytes.saturating_sub(self.buffer.len().saturating_sub(self.start));
        if missing > 0 {
            self.read(missing)?;
        }
        let taken = self.start..self.start + bytes;
        self.start = taken.end;
        self.buffer.get(taken).ok_or_else(cut_short)
    }

    fn read(&mut self, at_least: usize) -> io::Result<()> {
        self.buffer.drain(..self.start.min(self.buffer.len()));
        self.start = 0;
        let kept = self.buffer.len();
        let bytes = (self.unread.end - self.unread.start).min(at_least.max(self.read_bytes) as u64);
        self.buffer.resize(kept + bytes as usize, 0);
        let room = self.buffer.get_mut(kept..).unwrap_or_default();
        self.file.read_exact_at(room, self.unread.start).map_err(named)?;
        self.unread.start += bytes;
        self.read_bytes = (self.read_bytes * 2).min(BUFFER_BYTES);
        Ok(())
    }
}

fn cut_short() -> io::Error {
    named(io::ErrorKind::UnexpectedEof.into())
}

//! An append-only temporary file of keys and values. It is unnamed because it holds password hashes: no other user can
//! open it, and it disappears when the process exits.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;

/// The size of the write buffer, and the maximum read-ahead.
const BUFFER_BYTES: usize = 256 << 10;
/// A row begins with the lengths of its key and its value.
const LENGTH_BYTES: usize = 4;
/// The value length that marks a deleted key.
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
        let key_len = checked_len(row.key)?.to_le_bytes();
        let value_len = row.value.map_or(Ok(DELETED), checked_len)?.to_le_bytes();
        for part in [&key_len, &value_len, row.key, row.value.unwrap_or_default()] {
            self.file.write_all(part).map_err(add_context)?;
            self.bytes += part.len() as u64;
        }
        Ok(())
    }

    pub(super) fn finish(self) -> io::Result<File> {
        self.file.into_inner().map_err(|error| add_context(error.into_error()))
    }
}

pub fn temporary_file() -> io::Result<File> {
    tempfile::tempfile().map_err(add_context)
}

fn checked_len(bytes: &[u8]) -> io::Result<u32> {
    let length = u32::try_from(bytes.len()).ok().filter(|length| *length != DELETED);
    length.ok_or_else(|| io::Error::other("a key or a value has 4 GiB or more"))
}

/// Adds the temporary directory to an error, because the file has no name that the operator could look for.
fn add_context(error: io::Error) -> io::Error {
    let dir = std::env::temp_dir();
    let text = format!("a temporary file in {}: {error}; set TMPDIR to use another directory", dir.display());
    io::Error::new(error.kind(), text)
}

/// Reads the rows in a byte range of a finished spool. Several cursors can read the same file at once.
pub(super) struct Cursor<'a> {
    file: &'a File,
    unread: Range<u64>,
    buffer: Vec<u8>,
    /// The position of the next row in the buffer.
    start: usize,
    /// Doubles with each read, so that a short scan reads little and a long scan needs few reads.
    read_ahead: usize,
}

impl<'a> Cursor<'a> {
    pub(super) fn new(file: &'a File, range: Range<u64>, read_ahead: usize) -> Self {
        Cursor { file, unread: range, buffer: Vec::new(), start: 0, read_ahead }
    }

    pub(super) fn next_row(&mut self) -> io::Result<Option<Row<'_>>> {
        if self.start == self.buffer.len() && self.unread.is_empty() {
            return Ok(None);
        }
        let key_len = self.read_len()? as usize;
        let value_len = Some(self.read_len()?).filter(|length| *length != DELETED);
        let row = self.take(key_len + value_len.unwrap_or(0) as usize)?;
        let (key, value) = row.split_at_checked(key_len).ok_or_else(eof_error)?;
        Ok(Some(Row { key, value: value_len.map(|_| value) }))
    }

    fn read_len(&mut self) -> io::Result<u32> {
        let bytes = self.take(LENGTH_BYTES)?.first_chunk().ok_or_else(eof_error)?;
        Ok(u32::from_le_bytes(*bytes))
    }

    fn take(&mut self, len: usize) -> io::Result<&[u8]> {
        let missing = len.saturating_sub(self.buffer.len().saturating_sub(self.start));
        if missing > 0 {
            self.fill_buffer(missing)?;
        }
        let range = self.start..self.start + len;
        self.start = range.end;
        self.buffer.get(range).ok_or_else(eof_error)
    }

    fn fill_buffer(&mut self, at_least: usize) -> io::Result<()> {
        self.buffer.drain(..self.start.min(self.buffer.len()));
        self.start = 0;
        let buffered = self.buffer.len();
        let len = (self.unread.end - self.unread.start).min(at_least.max(self.read_ahead) as u64);
        self.buffer.resize(buffered + len as usize, 0);
        let spare = self.buffer.get_mut(buffered..).unwrap_or_default();
        self.file.read_exact_at(spare, self.unread.start).map_err(add_context)?;
        self.unread.start += len;
        self.read_ahead = (self.read_ahead * 2).min(BUFFER_BYTES);
        Ok(())
    }
}

fn eof_error() -> io::Error {
    add_context(io::ErrorKind::UnexpectedEof.into())
}

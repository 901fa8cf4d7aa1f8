//! Roost's state, loaded from a Raft snapshot into a temporary file. Keys are prefixed with their `Space` (table id).

use std::io;
use std::ops::{Bound, ControlFlow, RangeBounds};

use roost_raft::kv::{KeyRange, Read, Space, Visitor};
use roost_raft::snapshot::SnapshotReader;

use super::spool::Row;
use super::{SortedKeys, SortedWriter};

pub struct SnapshotState {
    rows: SortedKeys,
}

impl SnapshotState {
    /// Reads and verifies a whole snapshot.
    pub fn read(snapshot: &mut dyn io::Read) -> io::Result<Self> {
        let mut reader = SnapshotReader::open(snapshot)?;
        let mut rows = SortedWriter::new()?;
        while let Some(chunk) = reader.next_chunk()? {
            for (space, key, value) in chunk {
                rows.put(&file_key(space, &key), &value)?;
            }
        }
        Ok(SnapshotState { rows: rows.finish()? })
    }

    fn scan_forward(&self, range: &ScanRange, visit: &mut Visitor<'_>) -> io::Result<()> {
        let mut cursor = self.rows.cursor_before(&range.lowest);
        while let Some(Row { key, value }) = cursor.next_row()? {
            if key > range.highest.as_slice() || range.visit_row(key, value.unwrap_or_default(), visit)?.is_break() {
                break;
            }
        }
        Ok(())
    }

    fn scan_reverse(&self, range: &ScanRange, visit: &mut Visitor<'_>) -> io::Result<()> {
        for block in self.rows.blocks_down_from(&range.highest) {
            for (key, value) in block?.iter().rev() {
                if *key < range.lowest || range.visit_row(key, value, visit)?.is_break() {
                    return Ok(());
                }
            }
        }
        Ok(())
    }
}

fn file_key(space: Space, key: &[u8]) -> Vec<u8> {
    [&[space.0], key].concat()
}

/// The bounds of a scan, and the two file keys that enclose them.
struct ScanRange<'a> {
    space: Space,
    bounds: (Bound<&'a [u8]>, Bound<&'a [u8]>),
    lowest: Vec<u8>,
    highest: Vec<u8>,
}

impl<'a> ScanRange<'a> {
    fn new(space: Space, KeyRange { from, to }: KeyRange<'a>) -> Self {
        let lowest = match from {
            Bound::Included(key) | Bound::Excluded(key) => file_key(space, key),
            Bound::Unbounded => vec![space.0],
        };
        let highest = match to {
            Bound::Included(key) | Bound::Excluded(key) => file_key(space, key),
            Bound::Unbounded => vec![space.0.saturating_add(1)],
        };
        ScanRange { space, bounds: (from, to), lowest, highest }
    }

    /// Calls `visit` if the row is within the bounds.
    fn visit_row(&self, key: &[u8], value: &[u8], visit: &mut Visitor<'_>) -> io::Result<ControlFlow<()>> {
        match key.strip_prefix(&[self.space.0]) {
            Some(key) if RangeBounds::<[u8]>::contains(&self.bounds, key) => visit(key, value),
            _ => Ok(ControlFlow::Continue(())),
        }
    }
}

impl Read for SnapshotState {
    fn get(&self, space: Space, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.rows.get(&file_key(space, key))
    }

    fn scan(&self, space: Space, range: KeyRange<'_>, reverse: bool, visit: &mut Visitor<'_>) -> io::Result<()> {
        let range = ScanRange::new(space, range);
        if reverse { self.scan_reverse(&range, visit) } else { self.scan_forward(&range, visit) }
    }
}

//! Roost's state in a temporary file, read from one of its snapshots. A key of the file is a space and a row's key.

use std::io;
use std::ops::{Bound, ControlFlow, RangeBounds};

use roost_raft::kv::{KeyRange, Read, Space, Visit};
use roost_raft::snapshot::SnapshotReader;

use super::spool::Row;
use super::{SortedKeys, SortedWriter};

pub struct State {
    rows: SortedKeys,
}

impl State {
    /// Reads and verifies a whole snapshot.
    pub fn read(snapshot: &mut dyn io::Read) -> io::Result<Self> {
        let mut reader = SnapshotReader::open(snapshot)?;
        let mut rows = SortedWriter::new()?;
        while let Some(chunk) = reader.next_chunk()? {
            for (space, key, value) in chunk {
                rows.put(&in_space(space, &key), &value)?;
            }
        }
        Ok(State { rows: rows.finish()? })
    }

    fn scan_up(&self, range: &Range, visit: &mut Visit<'_>) -> io::Result<()> {
        let mut cursor = self.rows.cursor_before(&range.lowest);
        while let Some(Row { key, value }) = cursor.next_row()? {
            if key > range.highest.as_slice() || range.offer(key, value.unwrap_or_default(), visit)?.is_break() {
                break;
            }
        }
        Ok(())
    }

    fn scan_down(&self, range: &Range, visit: &mut Visit<'_>) -> io::Result<()> {
        for block in self.rows.blocks_down_from(&range.highest) {
            for (key, value) in block?.iter().rev() {
                if *key < range.lowest || range.offer(key, value, visit)?.is_break() {
                    return Ok(());
                }
            }
        }
        Ok(())
    }
}

fn in_space(space: Space, key: &[u8]) -> Vec<u8> {
    [&[space.0], key].concat()
}

/// The rows that a scan wants, and two keys of the file that enclose them.
struct Range<'a> {
    space: Space,
    wanted: (Bound<&'a [u8]>, Bound<&'a [u8]>),
    lowest: Vec<u8>,
    highest: Vec<u8>,
}

impl<'a> Range<'a> {
    fn new(space: Space, KeyRange { from, to }: KeyRange<'a>) -> Self {
        let lowest = match from {
            Bound::Included(key) | Bound::Excluded(key) => in_space(space, key),
            Bound::Unbounded => vec![space.0],
        };
        let highest = match to {
            Bound::Included(key) | Bound::Excluded(key) => in_space(space, key),
            Bound::Unbounded => vec![space.0.saturating_add(1)],
        };
        Range { space, wanted: (from, to), lowest, highest }
    }

    /// Visits a row of the file if it is wanted.
    fn offer(&self, key: &[u8], value: &[u8], visit: &mut Visit<'_>) -> io::Result<ControlFlow<()>> {
        match key.strip_prefix(&[self.space.0]) {
            Some(key) if RangeBounds::<[u8]>::contains(&self.wanted, key) => visit(key, value),
            _ => Ok(ControlFlow::Continue(())),
        }
    }
}

impl Read for State {
    fn get(&self, space: Space, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.rows.get(&in_space(space, key))
    }

    fn scan(&self, space: Space, range: KeyRange<'_>, reverse: bool, visit: &mut Visit<'_>) -> io::Result<()> {
        let range = Range::new(space, range);
        if reverse { self.scan_down(&range, visit) } else { self.scan_up(&range, visit) }
    }
}

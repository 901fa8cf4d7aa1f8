//! An external merge sort: writes sorted runs to a temporary file, and merges them at the end.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::io;
use std::ops::Range;

use super::sorted::{SortedKeys, SortedWriter};
use super::spool::{Cursor, Row, Spool};

/// The memory budget per run. Even the largest etcd then yields few enough runs to merge in one pass.
const RUN_BYTES: usize = 64 << 20;
const FIRST_READ_BYTES: usize = 64 << 10;

/// Accepts puts and deletes in any key order. The last change to a key wins.
pub struct KeySorter {
    run_bytes: usize,
    /// The keys and values of the current run.
    bytes: Vec<u8>,
    changes: Vec<Change>,
    spool: Spool,
    runs: Vec<Range<u64>>,
}

/// Positions in [`KeySorter::bytes`].
struct Change {
    key: Range<usize>,
    value: Option<Range<usize>>,
}

impl KeySorter {
    pub fn new() -> io::Result<Self> {
        KeySorter::with_run_bytes(RUN_BYTES)
    }

    pub(super) fn with_run_bytes(run_bytes: usize) -> io::Result<Self> {
        Ok(KeySorter { run_bytes, bytes: Vec::new(), changes: Vec::new(), spool: Spool::new()?, runs: Vec::new() })
    }

    pub fn put(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        let change = Change { key: self.buffer(key), value: Some(self.buffer(value)) };
        self.add(change)
    }

    pub fn delete(&mut self, key: &[u8]) -> io::Result<()> {
        let change = Change { key: self.buffer(key), value: None };
        self.add(change)
    }

    fn buffer(&mut self, bytes: &[u8]) -> Range<usize> {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(bytes);
        start..self.bytes.len()
    }

    fn add(&mut self, change: Change) -> io::Result<()> {
        self.changes.push(change);
        if self.bytes.len() + size_of_val(self.changes.as_slice()) >= self.run_bytes {
            self.write_run()?;
        }
        Ok(())
    }

    fn write_run(&mut self) -> io::Result<()> {
        let slice = |range: &Range<usize>| self.bytes.get(range.clone()).unwrap_or_default();
        // The sort is stable, so the changes of a key stay in their order.
        self.changes.sort_by(|left, right| slice(&left.key).cmp(slice(&right.key)));
        let start = self.spool.position();
        let by_key = self.changes.chunk_by(|left, right| slice(&left.key) == slice(&right.key));
        for change in by_key.filter_map(<[Change]>::last) {
            self.spool.append(Row { key: slice(&change.key), value: change.value.as_ref().map(slice) })?;
        }
        self.runs.push(start..self.spool.position());
        self.changes.clear();
        self.bytes.clear();
        Ok(())
    }

    pub fn finish(mut self) -> io::Result<SortedKeys> {
        self.write_run()?;
        drop((self.bytes, self.changes));
        let file = self.spool.finish()?;
        merge(self.runs.into_iter().map(|run| Cursor::new(&file, run, FIRST_READ_BYTES)).collect())
    }
}

/// The next row of a run. For equal keys, the row from the latest run sorts first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Head {
    key: Vec<u8>,
    run: Reverse<usize>,
    value: Vec<u8>,
    deleted: bool,
}

impl Head {
    /// Returns whether the run has another row.
    fn advance(&mut self, runs: &mut [Cursor<'_>]) -> io::Result<bool> {
        let Some(cursor) = runs.get_mut(self.run.0) else { return Ok(false) };
        let Some(row) = cursor.next_row()? else { return Ok(false) };
        row.key.clone_into(&mut self.key);
        row.value.unwrap_or_default().clone_into(&mut self.value);
        self.deleted = row.value.is_none();
        Ok(true)
    }
}

fn merge(mut runs: Vec<Cursor<'_>>) -> io::Result<SortedKeys> {
    let mut heads = BinaryHeap::new();
    for run in 0..runs.len() {
        let mut head = Head { key: Vec::new(), run: Reverse(run), value: Vec::new(), deleted: false };
        if head.advance(&mut runs)? {
            heads.push(Reverse(head));
        }
    }
    let mut sorted = SortedWriter::new()?;
    let mut last_key: Option<Vec<u8>> = None;
    while let Some(mut smallest) = heads.peek_mut() {
        let head = &mut smallest.0;
        if last_key.as_ref() != Some(&head.key) {
            last_key.get_or_insert_default().clone_from(&head.key);
            if !head.deleted {
                sorted.put(&head.key, &head.value)?;
            }
        }
        if !head.advance(&mut runs)? {
            PeekMut::pop(smallest);
        }
    }
    sorted.finish()
}

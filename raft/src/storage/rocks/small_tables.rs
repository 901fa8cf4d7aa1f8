//! Copies of the small tables that are read far more often than written, such as those of workers, databases and
//! members. Nearly every call reads several of them, and RocksDB takes microseconds to find even an empty range.
//!
//! A table is all rows of a space whose keys have the same first byte. A write discards the copies of its tables. A
//! view may use a copy if it includes the table's last write.

use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use parking_lot::Mutex;

use crate::kv::{Batch, KeyRange, Space, Visitor};

const SPACES: [Space; 2] = [Space::SYSTEM, Space::STATE];
const TABLES_PER_SPACE: usize = 256;
pub(super) const ROWS_MAX: usize = 64;
pub(super) const BYTES_MAX: usize = 32 << 10;
/// A table is copied after this many reads without a write, so copying costs at most one row for each read.
const READS_BEFORE_COPY: usize = ROWS_MAX;

/// All rows of a table, in key order.
pub(super) struct TableRows(pub Vec<(Vec<u8>, Vec<u8>)>);

impl TableRows {
    pub fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
        let position = self.0.binary_search_by(|(stored, _)| stored.as_slice().cmp(key)).ok()?;
        Some(self.0[position].1.clone())
    }

    pub fn scan(&self, range: KeyRange<'_>, reverse: bool, visit: &mut Visitor<'_>) -> io::Result<()> {
        let bounds = (range.from, range.to);
        let mut rows = self.0.iter().filter(|(key, _)| RangeBounds::<[u8]>::contains(&bounds, key.as_slice()));
        while let Some((key, value)) = if reverse { rows.next_back() } else { rows.next() } {
            if visit(key, value)?.is_break() {
                break;
            }
        }
        Ok(())
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct TableId {
    pub space: Space,
    pub tag: u8,
}

impl TableId {
    pub fn of_key(space: Space, key: &[u8]) -> Option<Self> {
        key.first().filter(|_| SPACES.contains(&space)).map(|tag| TableId { space, tag: *tag })
    }

    /// Returns the table that holds the whole range, if one does.
    pub fn of_range(space: Space, range: KeyRange<'_>) -> Option<Self> {
        let (Bound::Included(from) | Bound::Excluded(from)) = range.from else { return None };
        let table = Self::of_key(space, from)?;
        let is_inside = match range.to {
            Bound::Excluded([next]) if table.tag.checked_add(1) == Some(*next) => true,
            Bound::Excluded(to) | Bound::Included(to) => to.first() == Some(&table.tag),
            Bound::Unbounded => false,
        };
        is_inside.then_some(table)
    }

    /// Returns the tables that the batch may change. One may occur more than once.
    pub fn of_batch(batch: &Batch) -> Vec<Self> {
        let mut tables: Vec<Self> = batch.ops.iter().filter_map(|(space, key, _)| Self::of_key(*space, key)).collect();
        tables.dedup();
        for (space, ..) in &batch.range_deletes {
            tables.extend((0..=u8::MAX).filter_map(|tag| Self::of_key(*space, &[tag])));
        }
        tables
    }
}

#[derive(Default)]
struct Table {
    /// The writes in progress.
    writers: usize,
    /// A view of this sequence number includes all finished writes.
    written_at: u64,
    /// The reads since then.
    reads: usize,
    rows: Option<Arc<TableRows>>,
}

pub(super) struct SmallTables(Vec<Mutex<Table>>);

impl Default for SmallTables {
    fn default() -> Self {
        SmallTables(std::iter::repeat_with(Mutex::default).take(SPACES.len() * TABLES_PER_SPACE).collect())
    }
}

impl SmallTables {
    fn table(&self, id: TableId) -> &Mutex<Table> {
        &self.0[usize::from(id.space == Space::STATE) * TABLES_PER_SPACE + usize::from(id.tag)]
    }

    pub fn begin_write(&self, ids: &[TableId]) {
        for id in ids {
            let mut table = self.table(*id).lock();
            table.writers += 1;
            table.rows = None;
        }
    }

    /// `sequence` is the database's number after the write.
    pub fn end_write(&self, ids: &[TableId], sequence: u64) {
        for id in ids {
            let mut table = self.table(*id).lock();
            table.writers -= 1;
            table.written_at = table.written_at.max(sequence);
            table.reads = 0;
        }
    }

    /// Returns the table as a view of `sequence` has it, if there is such a copy. `copy` reads the current rows from
    /// the database, or returns `None` if they are too many.
    pub fn find(&self, id: TableId, sequence: u64, copy: impl FnOnce() -> Option<TableRows>) -> Option<Arc<TableRows>> {
        let mut table = self.table(id).lock();
        if table.writers > 0 || table.written_at > sequence {
            return None;
        }
        table.reads = table.reads.saturating_add(1);
        if table.reads != READS_BEFORE_COPY {
            return table.rows.clone();
        }
        let written_at = table.written_at;
        drop(table);
        let rows = Arc::new(copy()?);
        let mut table = self.table(id).lock();
        if table.writers > 0 || table.written_at != written_at {
            return None;
        }
        Some(table.rows.insert(rows).clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: TableId = TableId { space: Space::STATE, tag: 7 };

    fn rows(value: u8) -> Option<TableRows> {
        Some(TableRows(vec![(vec![7], vec![value])]))
    }

    /// Reads until the table is copied, and returns the value in the copy.
    fn read_often(tables: &SmallTables, sequence: u64, copy: impl Fn() -> Option<TableRows>) -> Option<Vec<u8>> {
        (0..READS_BEFORE_COPY).find_map(|_| tables.find(TABLE, sequence, &copy))?.get(&[7])
    }

    #[test]
    fn a_copy_serves_only_views_that_have_the_last_write() {
        let tables = SmallTables::default();
        assert_eq!(read_often(&tables, 5, || rows(1)), Some(vec![1]));
        tables.begin_write(&[TABLE]);
        assert_eq!(read_often(&tables, 9, || rows(2)), None, "the view may have the write or not");
        tables.end_write(&[TABLE], 9);
        assert_eq!(read_often(&tables, 9, || rows(2)), Some(vec![2]));
        assert_eq!(read_often(&tables, 8, || rows(2)), None);
    }

    #[test]
    fn a_copy_that_a_write_has_overtaken_is_discarded() {
        let tables = SmallTables::default();
        let overtaken = || {
            tables.begin_write(&[TABLE]);
            tables.end_write(&[TABLE], 9);
            rows(1)
        };
        assert_eq!(read_often(&tables, 9, overtaken), None);
        assert_eq!(read_often(&tables, 9, || rows(2)), Some(vec![2]));
    }
}

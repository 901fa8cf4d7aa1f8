//! Reads of RocksDB: of its current rows, and of a pinned view.

use std::io;
use std::mem::ManuallyDrop;
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

use rocksdb::{DBRawIteratorWithThreadMode, ReadOptions, SnapshotWithThreadMode};

use super::small_tables::{self, TableId, TableRows};
use super::{Database, Db, next_key};
use crate::kv::{KeyRange, Read, Space, Visitor, prefix_end};

/// A table with more deleted or overwritten rows than this is not worth copying.
const SKIPPED_ROWS_MAX: u64 = 1024;

/// Returns read options that are bounded to `range`, so that an iterator never reads tombstones beyond it.
fn scan_options(range: KeyRange<'_>) -> ReadOptions {
    let mut options = ReadOptions::default();
    match range.from {
        Bound::Included(key) => options.set_iterate_lower_bound(key),
        Bound::Excluded(key) => options.set_iterate_lower_bound(next_key(key)),
        Bound::Unbounded => {}
    }
    match range.to {
        Bound::Included(key) => options.set_iterate_upper_bound(next_key(key)),
        Bound::Excluded(key) => options.set_iterate_upper_bound(key),
        Bound::Unbounded => {}
    }
    options
}

impl Database {
    /// `options` select a view that has at least the writes up to `sequence`.
    fn get_at(&self, sequence: u64, options: &ReadOptions, space: Space, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        if let Some(rows) = self.small_table(TableId::of_key(space, key), sequence) {
            return Ok(rows.get(key));
        }
        let row = self.db.get_pinned_cf_opt(self.family(space)?, key, options);
        Ok(row.map_err(|error| self.errors.record_read(&error))?.map(|row| row.to_vec()))
    }

    fn small_table(&self, table: Option<TableId>, sequence: u64) -> Option<Arc<TableRows>> {
        let table = table?;
        self.small_tables.find(table, sequence, || self.copy_table(table))
    }

    /// An error only means that there is no copy. The read that follows reports it.
    fn copy_table(&self, table: TableId) -> Option<TableRows> {
        let end = prefix_end(&[table.tag]);
        let to = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let mut options = scan_options(KeyRange { from: Bound::Included(&[table.tag]), to });
        options.set_max_skippable_internal_keys(SKIPPED_ROWS_MAX);
        let mut stored = self.db.raw_iterator_cf_opt(self.family(table.space).ok()?, options);
        let mut rows = Vec::new();
        let mut bytes = 0;
        stored.seek_to_first();
        while let Some((key, value)) = stored.item() {
            bytes += key.len() + value.len();
            if rows.len() == small_tables::ROWS_MAX || bytes > small_tables::BYTES_MAX {
                return None;
            }
            rows.push((key.to_vec(), value.to_vec()));
            stored.next();
        }
        stored.status().ok().map(|()| TableRows(rows))
    }

    fn visit_rows(
        &self,
        mut rows: DBRawIteratorWithThreadMode<'_, Db>,
        reverse: bool,
        visit: &mut Visitor<'_>,
    ) -> io::Result<()> {
        if reverse {
            rows.seek_to_last()
        } else {
            rows.seek_to_first()
        }
        while let Some((key, value)) = rows.item() {
            if let ControlFlow::Break(()) = visit(key, value)? {
                return Ok(());
            }
            if reverse { rows.prev() } else { rows.next() }
        }
        rows.status().map_err(|error| self.errors.record_read(&error))
    }
}

impl Read for Database {
    fn get(&self, space: Space, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.get_at(u64::MAX, &self.read_options, space, key)
    }

    fn scan(&self, space: Space, range: KeyRange<'_>, reverse: bool, visit: &mut Visitor<'_>) -> io::Result<()> {
        if let Some(rows) = self.small_table(TableId::of_range(space, range), u64::MAX) {
            return rows.scan(range, reverse, visit);
        }
        self.visit_rows(self.db.raw_iterator_cf_opt(self.family(space)?, scan_options(range)), reverse, visit)
    }
}

/// Owns a RocksDB snapshot together with the database that it points into. The only place where a lifetime is extended.
pub(super) struct PinnedView {
    // Dropped manually, before `database`.
    snapshot: ManuallyDrop<SnapshotWithThreadMode<'static, Db>>,
    database: Arc<Database>,
    /// The snapshot has at least the writes up to this number.
    pub sequence: u64,
    /// Refers to the snapshot.
    read_options: ReadOptions,
}

#[allow(unsafe_code, reason = "RocksDB's snapshot borrows its database; here they live and die together")]
impl PinnedView {
    pub fn new(database: Arc<Database>) -> Self {
        let sequence = database.db.latest_sequence_number();
        let snapshot = database.db.snapshot();
        // SAFETY: the snapshot borrows the heap allocation behind `database`, which this value keeps alive and never
        // moves; `Drop` releases the snapshot first, and no reference with the extended lifetime leaves this type.
        let snapshot = unsafe {
            std::mem::transmute::<SnapshotWithThreadMode<'_, Db>, SnapshotWithThreadMode<'static, Db>>(snapshot)
        };
        let mut read_options = ReadOptions::default();
        read_options.set_snapshot(&snapshot);
        PinnedView { snapshot: ManuallyDrop::new(snapshot), database, sequence, read_options }
    }
}

#[allow(unsafe_code, reason = "the snapshot must go before the database that it borrows")]
impl Drop for PinnedView {
    fn drop(&mut self) {
        // SAFETY: dropped exactly once, here, while `database` is still alive.
        unsafe { ManuallyDrop::drop(&mut self.snapshot) }
    }
}

impl PinnedView {
    fn rows(&self, space: Space, options: ReadOptions) -> io::Result<DBRawIteratorWithThreadMode<'_, Db>> {
        Ok(self.snapshot.raw_iterator_cf_opt(self.database.family(space)?, options))
    }
}

impl Read for PinnedView {
    fn get(&self, space: Space, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.database.errors.probe_read()?;
        self.database.get_at(self.sequence, &self.read_options, space, key)
    }

    fn scan(&self, space: Space, range: KeyRange<'_>, reverse: bool, visit: &mut Visitor<'_>) -> io::Result<()> {
        self.database.errors.probe_read()?;
        if let Some(rows) = self.database.small_table(TableId::of_range(space, range), self.sequence) {
            return rows.scan(range, reverse, visit);
        }
        self.database.visit_rows(self.rows(space, scan_options(range))?, reverse, visit)
    }

    fn scan_uncached(&self, space: Space, range: KeyRange<'_>, visit: &mut Visitor<'_>) -> io::Result<()> {
        self.database.errors.probe_read()?;
        let mut options = scan_options(range);
        options.fill_cache(false);
        self.database.visit_rows(self.rows(space, options)?, false, visit)
    }
}

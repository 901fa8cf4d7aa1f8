//! The small key-value interface that state machines use. RocksDB implements it in production, and an ordered map in
//! models and simulations. Higher layers do not depend on a particular storage engine.

mod rows;

use std::io;
use std::ops::{Bound, ControlFlow};
use std::sync::OnceLock;

pub use rows::{RowKey, RowMap};

/// A named key space with its own order (a RocksDB column family).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Space(pub u8);

impl Space {
    /// Node-local metadata: disk identity, vote and applied position. It is neither replicated nor in snapshots.
    pub const META: Space = Space(0);
    /// The Raft log. Never in a snapshot.
    pub const LOG: Space = Space(1);
    /// The host's own replicated state: apply version, node announcements and alarms.
    pub const SYSTEM: Space = Space(2);
    /// The application's replicated, typed tables.
    pub const STATE: Space = Space(3);

    /// The current rows of the application's replicated, etcd-style key space.
    pub const KEYS: Space = Space(4);
    /// Replicated, not hashed: the key space's history in the order of its revisions.
    pub const REVISIONS: Space = Space(5);
    /// Replicated, not hashed: the key space's history in key order, and message texts that may differ by node.
    pub const VERSIONS: Space = Space(6);

    /// Every space, in the order of its number.
    pub const ALL: [Space; 7] =
        [Space::META, Space::LOG, Space::SYSTEM, Space::STATE, Space::KEYS, Space::REVISIONS, Space::VERSIONS];
    /// The spaces that a snapshot carries.
    pub const REPLICATED: [Space; 5] = [Space::SYSTEM, Space::STATE, Space::KEYS, Space::REVISIONS, Space::VERSIONS];

    /// Returns whether the state hash covers this space. History is excluded: it repeats earlier contents of covered
    /// rows, and hashing it would double the cost of a write.
    pub fn is_hashed(self) -> bool {
        !matches!(self, Space::META | Space::LOG | Space::REVISIONS | Space::VERSIONS)
    }

    /// Returns the name of the column family.
    pub fn name(self) -> &'static str {
        ["meta", "log", "system", "state", "keys", "revisions", "versions"][self.index()]
    }

    /// Returns the position in [`Space::ALL`].
    pub fn index(self) -> usize {
        usize::from(self.0)
    }
}

/// Receives each row of a scan, and returns whether to continue.
pub type Visitor<'a> = dyn FnMut(&[u8], &[u8]) -> io::Result<ControlFlow<()>> + 'a;

/// A half-open or unbounded range of keys.
#[derive(Clone, Copy, Debug)]
pub struct KeyRange<'a> {
    pub from: Bound<&'a [u8]>,
    pub to: Bound<&'a [u8]>,
}

impl<'a> KeyRange<'a> {
    /// Every key of the space.
    pub const ALL: KeyRange<'static> = KeyRange { from: Bound::Unbounded, to: Bound::Unbounded };

    /// Keys from `from` (inclusive) to `to` (exclusive).
    pub fn new(from: &'a [u8], to: &'a [u8]) -> Self {
        KeyRange { from: Bound::Included(from), to: Bound::Excluded(to) }
    }

    /// Returns whether the range ends before it begins, and is therefore empty. Ordered maps panic on such bounds.
    pub fn is_inverted(&self) -> bool {
        match (self.from, self.to) {
            (Bound::Included(a), Bound::Included(b)) => a > b,
            (Bound::Included(a) | Bound::Excluded(a), Bound::Excluded(b) | Bound::Included(b)) => a >= b,
            _ => false,
        }
    }
}

/// Returns an exclusive upper bound, or an unbounded one for `None`.
fn upper_bound(end: Option<&[u8]>) -> Bound<&[u8]> {
    end.map_or(Bound::Unbounded, Bound::Excluded)
}

/// Returns the first key after every key with this prefix, or `None` if no such key exists.
pub fn prefix_end(prefix: &[u8]) -> Option<Vec<u8>> {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if last < u8::MAX {
            end.push(last + 1);
            return Some(end);
        }
    }
    None
}

/// A consistent view of the tables. An `Err` is a storage failure that must stop the node.
pub trait Read: Send + Sync {
    fn get(&self, space: Space, key: &[u8]) -> io::Result<Option<Vec<u8>>>;

    /// Visits rows in key order (descending when `reverse`).
    fn scan(&self, space: Space, range: KeyRange<'_>, reverse: bool, visit: &mut Visitor<'_>) -> io::Result<()>;
    /// Scans forward without filling the caches, so that hot rows are not evicted.
    fn scan_uncached(&self, space: Space, range: KeyRange<'_>, visit: &mut Visitor<'_>) -> io::Result<()> {
        self.scan(space, range, false, visit)
    }

    /// Visits every row whose key starts with `prefix`, ascending.
    fn scan_prefix(&self, space: Space, prefix: &[u8], visit: &mut Visitor<'_>) -> io::Result<()> {
        let end = prefix_end(prefix);
        self.scan(space, KeyRange { from: Bound::Included(prefix), to: upper_bound(end.as_deref()) }, false, visit)
    }
}

/// One atomic change across spaces.
#[derive(Clone, Debug, Default)]
pub struct Batch {
    pub ops: Vec<(Space, Vec<u8>, Option<Vec<u8>>)>,
    /// Ranges to delete before `ops` are written. A range without an end covers everything from its first key on.
    pub range_deletes: Vec<(Space, Vec<u8>, Option<Vec<u8>>)>,
}

impl Batch {
    pub fn put(&mut self, space: Space, key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) {
        self.ops.push((space, key.into(), Some(value.into())));
    }

    pub fn delete(&mut self, space: Space, key: impl Into<Vec<u8>>) {
        self.ops.push((space, key.into(), None));
    }

    /// Deletes `from..to`; takes effect before every put of the same batch.
    pub fn delete_range(&mut self, space: Space, from: impl Into<Vec<u8>>, to: impl Into<Vec<u8>>) {
        self.range_deletes.push((space, from.into(), Some(to.into())));
    }

    /// Deletes every row of the space; takes effect before every put of the same batch.
    pub fn clear_all(&mut self, space: Space) {
        self.range_deletes.push((space, Vec::new(), None));
    }

    pub fn is_empty(&self) -> bool {
        self.ops.is_empty() && self.range_deletes.is_empty()
    }
}

/// A read-your-writes overlay for one apply batch. Its rows are written to the engine only when the whole batch is
/// done, so that a rejected command can be rolled back to its savepoint.
pub struct Txn<'a> {
    base: &'a dyn Read,
    rows: RowMap,
    undo: Vec<(RowKey, Option<Option<Vec<u8>>>)>,
    bytes: usize,
    /// The first error from `base`. It is recorded here, so that callers can neither swallow nor fake a storage error.
    storage_error: OnceLock<(io::ErrorKind, String)>,
    is_suspect: bool,
}

/// Memory overhead per write in a [`Txn`]. It affects which commands of a batched entry are executed (see
/// `ENTRY_WRITE_BYTES_MAX` in `roost-raft`), so changing it needs a new apply version (cluster-wide feature version).
const ROW_OVERHEAD: usize = 128;

/// A point in a [`Txn`] to roll back to.
#[derive(Clone, Copy, Debug)]
pub struct Savepoint(usize);

impl<'a> Txn<'a> {
    pub fn new(base: &'a dyn Read) -> Self {
        Txn {
            base,
            rows: RowMap::default(),
            undo: Vec::new(),
            bytes: 0,
            storage_error: OnceLock::new(),
            is_suspect: false,
        }
    }

    pub fn put(&mut self, space: Space, key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) {
        self.set(space, key.into(), Some(value.into()));
    }

    /// Puts a value that may differ between nodes, into a space outside the state hash. [`Txn::bytes`] leaves it out.
    pub fn put_uncounted(&mut self, space: Space, key: Vec<u8>, value: Vec<u8>) {
        let length = value.len();
        self.set(space, key, Some(value));
        self.bytes -= length;
    }

    pub fn delete(&mut self, space: Space, key: impl Into<Vec<u8>>) {
        self.set(space, key.into(), None);
    }

    fn set(&mut self, space: Space, key: Vec<u8>, value: Option<Vec<u8>>) {
        // The key is stored twice. Writes that are rolled back count as well.
        self.bytes += ROW_OVERHEAD + 2 * key.len() + value.as_ref().map_or(0, Vec::len);
        let old = self.rows.insert(space, key.clone(), value);
        self.undo.push(((space, key), old));
    }

    /// Returns the approximate memory used by the writes. The result is the same on every node.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns a savepoint. A later [`Txn::rollback`] to it keeps everything written so far.
    pub fn savepoint(&self) -> Savepoint {
        Savepoint(self.undo.len())
    }

    /// Releases all savepoints, so that the next command reuses their memory while it is still in the CPU cache.
    pub fn release_savepoints(&mut self) {
        self.undo.clear();
    }

    /// Undoes every write since `savepoint`.
    pub fn rollback(&mut self, savepoint: Savepoint) {
        while self.undo.len() > savepoint.0 {
            let Some(((space, key), old)) = self.undo.pop() else { return };
            match old {
                Some(value) => self.rows.insert(space, key, value),
                None => self.rows.remove(space, &key),
            };
        }
    }

    /// Fails if any read of this transaction hit a storage error. Only storage errors may stop a node: any other error
    /// is deterministic, and would stop every node.
    pub fn check_storage(&self) -> io::Result<()> {
        self.storage_error.get().map_or(Ok(()), |(kind, text)| Err(io::Error::new(*kind, text.clone())))
    }

    fn record_storage_error(&self, error: &io::Error) {
        self.storage_error.get_or_init(|| (error.kind(), error.to_string()));
    }

    /// Reports inconsistent rows. The corruption may be local to this node, so the host soon compares its state hash
    /// with the voters'.
    pub fn mark_suspect(&mut self) {
        self.is_suspect = true;
    }

    pub fn is_suspect(&self) -> bool {
        self.is_suspect
    }

    /// Scans `base`, and distinguishes storage errors from errors that `visit` returns.
    fn scan_base(&self, space: Space, range: KeyRange<'_>, reverse: bool, visit: &mut Visitor<'_>) -> io::Result<()> {
        let mut result = Ok(());
        let mut until_error = |key: &[u8], value: &[u8]| {
            visit(key, value).or_else(|error| {
                result = Err(error);
                Ok(ControlFlow::Break(()))
            })
        };
        self.base
            .scan(space, range, reverse, &mut until_error)
            .inspect_err(|error| self.record_storage_error(error))?;
        result
    }

    pub fn into_rows(self) -> RowMap {
        self.rows
    }
}

impl Read for Txn<'_> {
    fn get(&self, space: Space, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        match self.rows.get(space, key) {
            Some(row) => Ok(row.clone()),
            None => self.base.get(space, key).inspect_err(|error| self.record_storage_error(error)),
        }
    }

    fn scan(&self, space: Space, range: KeyRange<'_>, reverse: bool, visit: &mut Visitor<'_>) -> io::Result<()> {
        let overlay = self.rows.range(space, range);
        let overlay: Box<dyn Iterator<Item = _>> = if reverse { Box::new(overlay.rev()) } else { Box::new(overlay) };
        let mut overlay = overlay.map(|(key, value)| (key.as_slice(), value.as_deref())).peekable();
        let precedes = |a: &[u8], b: &[u8]| if reverse { a > b } else { a < b };
        let mut stopped = false;
        self.scan_base(space, range, reverse, &mut |key, value| {
            while let Some((txn_key, row)) = overlay.next_if(|(txn_key, _)| precedes(txn_key, key)) {
                if let Some(row) = row
                    && visit(txn_key, row)?.is_break()
                {
                    stopped = true;
                    return Ok(ControlFlow::Break(()));
                }
            }
            let flow = match overlay.next_if(|(txn_key, _)| *txn_key == key) {
                Some((_, None)) => ControlFlow::Continue(()),
                Some((_, Some(row))) => visit(key, row)?,
                None => visit(key, value)?,
            };
            stopped = flow.is_break();
            Ok(flow)
        })?;
        for (key, row) in overlay {
            if stopped {
                break;
            }
            if let Some(row) = row {
                stopped = visit(key, row)?.is_break();
            }
        }
        Ok(())
    }
}

/// In-memory tables, for models and unit tests.
#[derive(Clone, Debug, Default)]
pub struct MemTables {
    rows: RowMap,
}

impl MemTables {
    /// Writes the rows of [`Txn::into_rows`].
    pub fn commit(&mut self, rows: RowMap) {
        for (space, key, value) in rows.into_ops() {
            self.set(space, key, value);
        }
    }

    /// Writes a batch: first its range deletions, then its rows.
    pub fn write(&mut self, batch: &Batch) {
        for (space, from, to) in &batch.range_deletes {
            self.delete(*space, KeyRange { from: Bound::Included(from), to: upper_bound(to.as_deref()) });
        }
        for (space, key, value) in &batch.ops {
            self.set(*space, key.clone(), value.clone());
        }
    }

    fn set(&mut self, space: Space, key: Vec<u8>, value: Option<Vec<u8>>) {
        match value {
            Some(value) => self.rows.insert(space, key, Some(value)),
            None => self.rows.remove(space, &key),
        };
    }

    pub fn len(&self, space: Space) -> usize {
        self.rows.range(space, KeyRange::ALL).count()
    }

    pub fn delete_range(&mut self, space: Space, from: &[u8], to: &[u8]) {
        self.delete(space, KeyRange::new(from, to));
    }

    fn delete(&mut self, space: Space, range: KeyRange<'_>) {
        let keys: Vec<_> = self.rows.range(space, range).map(|(key, _)| key.clone()).collect();
        for key in keys {
            self.rows.remove(space, &key);
        }
    }
}

impl Read for MemTables {
    fn get(&self, space: Space, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        Ok(self.rows.get(space, key).cloned().flatten())
    }

    fn scan(&self, space: Space, range: KeyRange<'_>, reverse: bool, visit: &mut Visitor<'_>) -> io::Result<()> {
        let rows = self.rows.range(space, range);
        let rows: Box<dyn Iterator<Item = _>> = if reverse { Box::new(rows.rev()) } else { Box::new(rows) };
        for (key, value) in rows {
            if let Some(value) = value
                && visit(key, value)?.is_break()
            {
                return Ok(());
            }
        }
        Ok(())
    }
}

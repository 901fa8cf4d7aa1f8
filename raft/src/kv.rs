//! The small key-value interface that state machines use. RocksDB implements it in production, an ordered map in models
//! and simulations. No code above this file names a storage engine.

mod rows;

use std::io;
use std::ops::{Bound, ControlFlow};
use std::sync::OnceLock;

pub use rows::{Rows, Slot};

/// A named key space with its own order (a RocksDB column family).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Space(pub u8);

impl Space {
    /// Local facts of this disk: marker, vote, applied position. Never replicated, never in a snapshot.
    pub const META: Space = Space(0);
    /// The Raft log. Never in a snapshot.
    pub const LOG: Space = Space(1);
    /// Replicated facts of the host itself: apply version, feature announcements, alarms.
    pub const SYSTEM: Space = Space(2);
    /// Replicated facts of the application: its typed tables.
    pub const STATE: Space = Space(3);

    /// Replicated facts of the application: current rows of its key space.
    pub const KEYS: Space = Space(4);
    /// Replicated, not hashed: the key space's history in the order of its revisions.
    pub const REVISIONS: Space = Space(5);
    /// Replicated, not hashed: the key space's history in the order of its keys, and texts that may differ by node.
    pub const VERSIONS: Space = Space(6);

    /// Every space, in the order of its number.
    pub const ALL: [Space; 7] =
        [Space::META, Space::LOG, Space::SYSTEM, Space::STATE, Space::KEYS, Space::REVISIONS, Space::VERSIONS];
    /// The spaces that a snapshot carries.
    pub const REPLICATED: [Space; 5] = [Space::SYSTEM, Space::STATE, Space::KEYS, Space::REVISIONS, Space::VERSIONS];

    /// Returns whether the state hash covers this space. History is excluded: it repeats earlier contents of covered
    /// rows, and hashing it would double the cost of a write.
    pub fn hashed(self) -> bool {
        !matches!(self, Space::META | Space::LOG | Space::REVISIONS | Space::VERSIONS)
    }

    /// Returns the name of the column family.
    pub fn name(self) -> &'static str {
        ["meta", "log", "system", "state", "keys", "revisions", "versions"][self.index()]
    }

    /// Returns the position in [`Space::ALL`].
    pub(crate) fn index(self) -> usize {
        usize::from(self.0)
    }
}

/// Receives each row of a scan, and returns whether to continue.
pub type Visit<'a> = dyn FnMut(&[u8], &[u8]) -> io::Result<ControlFlow<()>> + 'a;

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

/// Returns the bound before a key, or no bound.
fn open_end(end: Option<&[u8]>) -> Bound<&[u8]> {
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
    fn scan(&self, space: Space, range: KeyRange<'_>, reverse: bool, visit: &mut Visit<'_>) -> io::Result<()>;
    /// Scans forwards, and leaves the caches to the rows that are in use.
    fn scan_uncached(&self, space: Space, range: KeyRange<'_>, visit: &mut Visit<'_>) -> io::Result<()> {
        self.scan(space, range, false, visit)
    }

    /// Visits every row whose key starts with `prefix`, ascending.
    fn scan_prefix(&self, space: Space, prefix: &[u8], visit: &mut Visit<'_>) -> io::Result<()> {
        let end = prefix_end(prefix);
        self.scan(space, KeyRange { from: Bound::Included(prefix), to: open_end(end.as_deref()) }, false, visit)
    }
}

/// One atomic change across spaces.
#[derive(Clone, Debug, Default)]
pub struct Batch {
    pub ops: Vec<(Space, Vec<u8>, Option<Vec<u8>>)>,
    /// Ranges to delete before `ops` are written. A range without an end covers everything from its first key on.
    pub cleared: Vec<(Space, Vec<u8>, Option<Vec<u8>>)>,
}

impl Batch {
    pub fn put(&mut self, space: Space, key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) {
        self.ops.push((space, key.into(), Some(value.into())));
    }

    pub fn delete(&mut self, space: Space, key: impl Into<Vec<u8>>) {
        self.ops.push((space, key.into(), None));
    }

    /// Deletes `from..to`; takes effect before every put of the same batch.
    pub fn clear(&mut self, space: Space, from: impl Into<Vec<u8>>, to: impl Into<Vec<u8>>) {
        self.cleared.push((space, from.into(), Some(to.into())));
    }

    /// Deletes every row of the space; takes effect before every put of the same batch.
    pub fn clear_all(&mut self, space: Space) {
        self.cleared.push((space, Vec::new(), None));
    }

    pub fn is_empty(&self) -> bool {
        self.ops.is_empty() && self.cleared.is_empty()
    }
}

/// A read-your-writes overlay for one apply batch. Its rows are written to the engine only when the whole batch is
/// done, so that a rejected command can be rolled back to its savepoint.
pub struct Txn<'a> {
    base: &'a dyn Read,
    rows: Rows,
    undo: Vec<(Slot, Option<Option<Vec<u8>>>)>,
    bytes: usize,
    /// The first error of `base`. It is kept here, so that no caller can hide it or pass another error off as one.
    storage_error: OnceLock<(io::ErrorKind, String)>,
    is_doubted: bool,
}

/// Memory that a write takes in a [`Txn`] in addition to its bytes. It influences which commands of a shared entry are
/// executed (see `BATCHED_WRITE_BYTES_MAX` in apply/store.rs), so changing it needs a new apply version.
const ROW_BYTES: usize = 128;

/// A point in a [`Txn`] to roll back to.
#[derive(Clone, Copy, Debug)]
pub struct Savepoint(usize);

impl<'a> Txn<'a> {
    pub fn new(base: &'a dyn Read) -> Self {
        Txn {
            base,
            rows: Rows::default(),
            undo: Vec::new(),
            bytes: 0,
            storage_error: OnceLock::new(),
            is_doubted: false,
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
        self.bytes += ROW_BYTES + 2 * key.len() + value.as_ref().map_or(0, Vec::len);
        let old = self.rows.insert(space, key.clone(), value);
        self.undo.push(((space, key), old));
    }

    /// Returns the approximate memory that the writes take. It depends only on the writes, so it is the same on every
    /// node.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the current point. A later [`Txn::rollback`] to it keeps everything written before.
    pub fn mark(&self) -> Savepoint {
        Savepoint(self.undo.len())
    }

    /// Ends all savepoints. The next command then reuses their memory while the processor still caches it.
    pub(crate) fn release_savepoints(&mut self) {
        self.undo.clear();
    }

    /// Undoes every write since `mark`.
    pub fn rollback(&mut self, mark: Savepoint) {
        while self.undo.len() > mark.0 {
            let Some(((space, key), old)) = self.undo.pop() else { return };
            match old {
                Some(value) => self.rows.insert(space, key, value),
                None => self.rows.remove(space, &key),
            };
        }
    }

    /// Fails if the storage has failed a read of this transaction. Only such an error may stop a node: all others
    /// follow from the rows and the command, and would stop every node alike.
    pub fn check_storage(&self) -> io::Result<()> {
        self.storage_error.get().map_or(Ok(()), |(kind, text)| Err(io::Error::new(*kind, text.clone())))
    }

    fn storage_failed(&self, error: &io::Error) {
        self.storage_error.get_or_init(|| (error.kind(), error.to_string()));
    }

    /// Reports rows that contradict each other. Only this node may have them, so the host soon compares its state with
    /// that of the voters.
    pub fn doubt(&mut self) {
        self.is_doubted = true;
    }

    pub fn is_doubted(&self) -> bool {
        self.is_doubted
    }

    /// Scans the rows below this transaction, and tells the storage's errors from those of `visit`.
    fn scan_base(&self, space: Space, range: KeyRange<'_>, reverse: bool, visit: &mut Visit<'_>) -> io::Result<()> {
        let mut visited = Ok(());
        let mut until_error = |key: &[u8], value: &[u8]| {
            visit(key, value).or_else(|error| {
                visited = Err(error);
                Ok(ControlFlow::Break(()))
            })
        };
        self.base.scan(space, range, reverse, &mut until_error).inspect_err(|error| self.storage_failed(error))?;
        visited
    }

    /// Returns the rows to write.
    pub fn into_rows(self) -> Rows {
        self.rows
    }
}

impl Read for Txn<'_> {
    fn get(&self, space: Space, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        match self.rows.get(space, key) {
            Some(row) => Ok(row.clone()),
            None => self.base.get(space, key).inspect_err(|error| self.storage_failed(error)),
        }
    }

    fn scan(&self, space: Space, range: KeyRange<'_>, reverse: bool, visit: &mut Visit<'_>) -> io::Result<()> {
        let own = self.rows.range(space, range);
        let own: Box<dyn Iterator<Item = _>> = if reverse { Box::new(own.rev()) } else { Box::new(own) };
        let mut own = own.map(|(key, value)| (key.as_slice(), value.as_deref())).peekable();
        let before = |a: &[u8], b: &[u8]| if reverse { a > b } else { a < b };
        let mut stopped = false;
        self.scan_base(space, range, reverse, &mut |key, value| {
            while let Some((mine, row)) = own.next_if(|(mine, _)| before(mine, key)) {
                if let Some(row) = row
                    && visit(mine, row)?.is_break()
                {
                    stopped = true;
                    return Ok(ControlFlow::Break(()));
                }
            }
            let step = match own.next_if(|(mine, _)| *mine == key) {
                Some((_, None)) => ControlFlow::Continue(()),
                Some((_, Some(row))) => visit(key, row)?,
                None => visit(key, value)?,
            };
            stopped = step.is_break();
            Ok(step)
        })?;
        for (key, row) in own {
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
    rows: Rows,
}

impl MemTables {
    /// Writes the rows of [`Txn::into_rows`].
    pub fn commit(&mut self, rows: Rows) {
        for (space, key, value) in rows.into_ops() {
            self.set(space, key, value);
        }
    }

    /// Writes a batch: first its cleared ranges, then its rows.
    pub fn write(&mut self, batch: &Batch) {
        for (space, from, to) in &batch.cleared {
            self.delete(*space, KeyRange { from: Bound::Included(from), to: open_end(to.as_deref()) });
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

    /// Returns the number of rows in `space`.
    pub fn len(&self, space: Space) -> usize {
        self.rows.range(space, KeyRange::ALL).count()
    }

    pub fn delete_range(&mut self, space: Space, from: &[u8], to: &[u8]) {
        self.delete(space, KeyRange::new(from, to));
    }

    fn delete(&mut self, space: Space, range: KeyRange<'_>) {
        let doomed: Vec<_> = self.rows.range(space, range).map(|(key, _)| key.clone()).collect();
        for key in doomed {
            self.rows.remove(space, &key);
        }
    }
}

impl Read for MemTables {
    fn get(&self, space: Space, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        Ok(self.rows.get(space, key).cloned().flatten())
    }

    fn scan(&self, space: Space, range: KeyRange<'_>, reverse: bool, visit: &mut Visit<'_>) -> io::Result<()> {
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

//! Finds the versions of one key in the history.
//!
//! Each change points to the previous one of its key, and `VERSIONS` indexes only a few: deletions, large values and
//! every [`INDEX_INTERVAL`]th put. A search begins at the next indexed change, or at the current one, and walks back.
//! Indexing all changes would cost a put more than everything else that is stored for it.
//!
//! A key has such a chain from its first write by a client at apply version 13 until its deletion. Its other changes
//! have no pointer, and are all indexed.

use std::io;
use std::ops::ControlFlow;

use prost::Message;
use roost_machine::kv::{KeyRange, Read, Space, Txn};

use super::rows::{self, Revision, corrupt, decode, key_space, split_version, version_key, version_prefix};
use crate::pb::etcd::kv;
use crate::pb::store::{ChangeHead, KeyRow};

/// The longest walk. Changing this or the next limit needs a new apply version.
const INDEX_INTERVAL: i64 = 16;
/// A walk reads each value on its way, and beside a large one the index costs little.
const UNINDEXED_VALUE_BYTES_MAX: usize = 4 << 10;

/// Where the previous change of a key is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Previous {
    /// The change has created the key.
    None,
    Linked {
        rev: Revision,
        is_indexed: bool,
    },
    /// It is the newest earlier one in `VERSIONS`.
    InIndex,
}

/// Returns whether `VERSIONS` has the change that wrote this row.
pub(super) fn is_indexed(row: &KeyRow) -> bool {
    row.mod_sub.is_none() || row.version % INDEX_INTERVAL == 0 || row.value.len() > UNINDEXED_VALUE_BYTES_MAX
}

/// Returns the position of the change that wrote this row, if the key has a chain.
pub(crate) fn chain_end(row: &KeyRow) -> Option<Revision> {
    row.mod_sub.map(|sub| Revision::new(row.mod_revision, sub))
}

/// Returns the pointer for the change that replaces this row.
pub(super) fn link_to(row: &KeyRow) -> ChangeHead {
    chain_end(row).map_or_default(|rev| ChangeHead {
        previous_main: rev.main,
        previous_sub: rev.sub,
        is_previous_indexed: is_indexed(row),
        ..ChangeHead::default()
    })
}

/// Returns the value in `VERSIONS` for the deletion of this row: one byte, and after a chain the key's creation. The
/// value for a put is empty.
pub(super) fn deletion_value(row: &KeyRow) -> Vec<u8> {
    let created = row.mod_sub.map(|_| row.create_revision.to_be_bytes());
    [1].into_iter().chain(created.into_iter().flatten()).collect()
}

/// Returns the creation from a [`deletion_value`].
pub(super) fn created_at(value: &[u8]) -> Option<i64> {
    value.last_chunk().copied().map(i64::from_be_bytes)
}

/// Stores a put or a deletion. Readers of either message ignore the fields of the other.
pub(super) fn put_change(txn: &mut Txn<'_>, rev: Revision, change: &kv::KeyValue, link: &ChangeHead) -> io::Result<()> {
    let mut row = Vec::with_capacity(change.encoded_len() + link.encoded_len());
    change.encode(&mut row).and_then(|()| link.encode(&mut row)).map_err(io::Error::other)?;
    txn.put(Space::REVISIONS, rev.key(), row);
    Ok(())
}

/// A put increments the version, so its version is at least 1.
pub(crate) fn is_tombstone(version: i64) -> bool {
    version == 0
}

pub(crate) fn previous(head: &ChangeHead) -> Previous {
    if head.version == 1 {
        Previous::None
    } else if head.previous_main == 0 {
        Previous::InIndex
    } else {
        let rev = Revision::new(head.previous_main, head.previous_sub);
        Previous::Linked { rev, is_indexed: head.is_previous_indexed }
    }
}

/// A row of `REVISIONS`.
pub(super) struct StoredChange {
    pub rev: Revision,
    pub row: Vec<u8>,
}

impl StoredChange {
    pub fn read(read: &dyn Read, rev: Revision) -> io::Result<Self> {
        let row = read.get(Space::REVISIONS, &rev.key())?;
        Ok(StoredChange { rev, row: row.ok_or_else(|| corrupt("a version's row is missing in the history"))? })
    }

    fn previous(&self) -> io::Result<Previous> {
        match previous(&decode(&self.row)?) {
            Previous::Linked { rev, .. } if rev >= self.rev => Err(corrupt("a change points to a later one")),
            previous => Ok(previous),
        }
    }

    pub fn key_value(&self) -> io::Result<kv::KeyValue> {
        decode(&self.row)
    }
}

/// Returns the put that gave `key` its value just before `end`, which must be above the compaction revision. Returns
/// `None` if the key did not exist then.
pub(super) fn put_before(read: &dyn Read, key: &[u8], end: Revision) -> io::Result<Option<StoredChange>> {
    let mut indexed = None;
    scan_index(read, key, end..Revision::END, false, &mut |rev, _| {
        indexed = Some(rev);
        Ok(ControlFlow::Break(()))
    })?;
    let start = match indexed {
        Some(rev) => Some(rev),
        None => rows::current(read, key)?.as_ref().and_then(chain_end),
    };
    let Some(start) = start else { return indexed_put_before(read, key, end) };
    let mut change = StoredChange::read(read, start)?;
    while change.rev >= end {
        change = match change.previous()? {
            Previous::None => return Ok(None),
            Previous::InIndex => return indexed_put_before(read, key, end),
            Previous::Linked { rev, .. } => StoredChange::read(read, rev)?,
        };
    }
    Ok(Some(change))
}

fn indexed_put_before(read: &dyn Read, key: &[u8], end: Revision) -> io::Result<Option<StoredChange>> {
    let put = indexed_before(read, key, end)?.filter(|(_, is_deletion)| !is_deletion);
    put.map(|(rev, _)| StoredChange::read(read, rev)).transpose()
}

/// Visits the changes of a key in their order, from a revision that is not compacted.
pub(super) fn for_each_change(
    read: &dyn Read,
    key: &[u8],
    from: Revision,
    visit: &mut dyn FnMut(StoredChange) -> io::Result<ControlFlow<()>>,
) -> io::Result<()> {
    let mut visit_up_to = |last: Revision| -> io::Result<ControlFlow<()>> {
        for change in unindexed_run(read, from, last)?.into_iter().rev() {
            if visit(change)?.is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(ControlFlow::Continue(()))
    };
    let mut flow = ControlFlow::Continue(());
    scan_index(read, key, from..Revision::END, false, &mut |rev, _| visit_up_to(rev).inspect(|next| flow = *next))?;
    let unindexed = rows::current(read, key)?.filter(|row| flow.is_continue() && !is_indexed(row));
    match unindexed.as_ref().and_then(chain_end) {
        Some(last) if last >= from => visit_up_to(last).map(drop),
        _ => Ok(()),
    }
}

/// Returns the change at `last` and the unindexed ones just before it, newest first, but none before `from`.
fn unindexed_run(read: &dyn Read, from: Revision, last: Revision) -> io::Result<Vec<StoredChange>> {
    let mut run = Vec::new();
    let mut next = Some(last);
    while let Some(rev) = next {
        let change = StoredChange::read(read, rev)?;
        next = match change.previous()? {
            Previous::Linked { rev, is_indexed: false } if rev >= from => Some(rev),
            _ => None,
        };
        run.push(change);
    }
    Ok(run)
}

/// Visits the indexed changes of a key in `range`, each with whether it is a deletion.
pub(super) fn scan_index(
    read: &dyn Read,
    key: &[u8],
    range: std::ops::Range<Revision>,
    reverse: bool,
    visit: &mut dyn FnMut(Revision, bool) -> io::Result<ControlFlow<()>>,
) -> io::Result<()> {
    let from = version_key(key, range.start);
    let to = version_key(key, range.end);
    read.scan(Space::VERSIONS, KeyRange::new(&from, &to), reverse, &mut |row, value| {
        visit(split_version(row)?.1, !value.is_empty())
    })
}

/// Returns the newest indexed change of a key below `end`, and whether it is a deletion.
pub(crate) fn indexed_before(read: &dyn Read, key: &[u8], end: Revision) -> io::Result<Option<(Revision, bool)>> {
    newest_indexed(read, &version_prefix(key), end)
}

/// Whether the row with this `VERSIONS` key is superseded by a later one at or below the compaction revision.
pub(crate) fn is_superseded(read: &dyn Read, row: &[u8]) -> io::Result<bool> {
    let (escaped, rev) = split_version(row)?;
    let end = Revision::new(key_space(read)?.compacted.saturating_add(1), 0);
    Ok(newest_indexed(read, escaped, end)?.is_some_and(|(newest, _)| newest > rev))
}

fn newest_indexed(read: &dyn Read, escaped: &[u8], end: Revision) -> io::Result<Option<(Revision, bool)>> {
    let to = [escaped, &end.key()].concat();
    let mut found = None;
    read.scan(Space::VERSIONS, KeyRange::new(escaped, &to), true, &mut |row, value| {
        found = Some((split_version(row)?.1, !value.is_empty()));
        Ok(ControlFlow::Break(()))
    })?;
    Ok(found)
}

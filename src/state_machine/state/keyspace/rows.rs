//! The MVCC storage layout, and scans of the current keys. `KEYS` maps a key to its current value, `REVISIONS` maps a
//! revision to its change (etcd's key bucket), and `VERSIONS` lists some revisions of each key (versions.rs).

use std::io;
use std::ops::{Bound, ControlFlow};

use prost::Message;
use roost_machine::kv::{KeyRange, Read, Space, Txn};

use crate::pb::etcd::kv;
use crate::pb::store;
use crate::state::engine::tables::KEY_SPACE;
use crate::state::engine::violation::violation;

/// The position of one change: the main revision, and its index among the changes of that revision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Revision {
    pub main: i64,
    pub sub: i64,
}

impl Revision {
    /// After all changes.
    pub const END: Revision = Revision { main: i64::MAX, sub: i64::MAX };

    pub fn new(main: i64, sub: i64) -> Self {
        Revision { main, sub }
    }

    /// Returns the lowest position after this one.
    pub fn next(self) -> Self {
        Revision { main: self.main, sub: self.sub.saturating_add(1) }
    }

    /// Returns the key in `REVISIONS`, which is also the suffix of the key in `VERSIONS`.
    pub fn key(self) -> [u8; 16] {
        let mut key = [0; 16];
        key[..8].copy_from_slice(&self.main.to_be_bytes());
        key[8..].copy_from_slice(&self.sub.to_be_bytes());
        key
    }

    pub fn parse(key: &[u8]) -> io::Result<Self> {
        let parse = || {
            let (main, rest) = key.split_first_chunk()?;
            let sub = rest.try_into().ok()?;
            Some(Revision { main: i64::from_be_bytes(*main), sub: i64::from_be_bytes(sub) })
        };
        parse().ok_or_else(|| corrupt("invalid key in the history"))
    }
}

pub(super) fn corrupt(what: &'static str) -> io::Error {
    violation(format!("key space: {what}"), None)
}

/// Decodes a row of `KEYS` or `REVISIONS`.
pub(super) fn decode<T: Message + Default>(row: &[u8]) -> io::Result<T> {
    T::decode(row).map_err(|error| violation("key space: a row does not decode".to_owned(), Some(&error)))
}

/// Returns the prefix of a key's rows in `VERSIONS`. Prefixes sort as the keys do, and none is a prefix of another.
pub(super) fn version_prefix(key: &[u8]) -> Vec<u8> {
    let zeros = key.iter().filter(|byte| **byte == 0).count();
    let mut escaped = Vec::with_capacity(key.len() + zeros + 2 + 16);
    for &byte in key {
        escaped.push(byte);
        if byte == 0 {
            escaped.push(0xff);
        }
    }
    escaped.extend_from_slice(&[0, 1]);
    escaped
}

pub(super) fn version_key(key: &[u8], rev: Revision) -> Vec<u8> {
    let mut row = version_prefix(key);
    row.extend_from_slice(&rev.key());
    row
}

/// Splits a key in `VERSIONS` into the escaped key and the revision.
pub(super) fn split_version(row: &[u8]) -> io::Result<(&[u8], Revision)> {
    let offset = row.len().checked_sub(16).ok_or_else(|| corrupt("a version's key is too short"))?;
    let (escaped, revision) = row.split_at(offset);
    Ok((escaped, Revision::parse(revision)?))
}

pub(super) fn unescape(escaped: &[u8]) -> io::Result<Vec<u8>> {
    let mut rest = escaped.strip_suffix(&[0, 1]).ok_or_else(|| corrupt("a version's key is not terminated"))?.iter();
    let mut key = Vec::with_capacity(escaped.len());
    while let Some(&byte) = rest.next() {
        key.push(byte);
        if byte == 0 && rest.next() != Some(&0xff) {
            return Err(corrupt("a version's key is not escaped"));
        }
    }
    Ok(key)
}

/// Returns the row with the revisions of the key space.
pub(crate) fn key_space(read: &dyn Read) -> io::Result<store::KeySpace> {
    let initial = || store::KeySpace { revision: 1, ..store::KeySpace::default() };
    Ok(KEY_SPACE.get(read, &())?.unwrap_or_else(initial))
}

pub(super) fn key_value(key: Vec<u8>, row: store::KeyRow) -> kv::KeyValue {
    let store::KeyRow { create_revision, mod_revision, version, value, lease, mod_sub: _ } = row;
    kv::KeyValue { key, create_revision, mod_revision, version, value, lease }
}

pub(super) fn current(read: &dyn Read, key: &[u8]) -> io::Result<Option<store::KeyRow>> {
    read.get(Space::KEYS, key)?.map(|row| decode(&row)).transpose()
}

/// The keys of a request, in etcd's two fields: an empty end means a single key, and `\0` means no end.
#[derive(Clone, Copy, Debug)]
pub(super) struct KeySpan<'a> {
    key: &'a [u8],
    end: &'a [u8],
}

impl<'a> KeySpan<'a> {
    pub fn new(key: &'a [u8], range_end: &'a [u8]) -> Self {
        KeySpan { key, end: range_end }
    }

    /// Returns the key if the span has only one.
    pub fn single_key(&self) -> Option<&'a [u8]> {
        self.end.is_empty().then_some(self.key)
    }

    pub fn start(&self) -> &'a [u8] {
        self.key
    }

    /// Returns the first key after a span of several keys, if there is one.
    pub fn end(&self) -> Option<&'a [u8]> {
        (!self.is_unbounded()).then_some(self.end)
    }

    fn is_unbounded(&self) -> bool {
        self.end == [0]
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        match self.single_key() {
            Some(single_key) => single_key == key,
            None => key >= self.key && (self.is_unbounded() || key < self.end),
        }
    }

    /// Whether the end is not after the start, so that the span is empty.
    pub fn is_inverted(&self) -> bool {
        !self.end.is_empty() && !self.is_unbounded() && self.end <= self.key
    }

    fn range(&self) -> KeyRange<'a> {
        let from = Bound::Included(self.key);
        match self.single_key() {
            Some(key) => KeyRange { from, to: Bound::Included(key) },
            None if self.is_unbounded() => KeyRange { from, to: Bound::Unbounded },
            None => KeyRange { from, to: Bound::Excluded(self.end) },
        }
    }
}

/// Called for each key of a scan. The inner closure decodes the key's row on demand, because decoding is costly.
pub(super) type VisitKey<'v, E> =
    dyn FnMut(&[u8], &mut dyn FnMut() -> io::Result<kv::KeyValue>) -> Result<ControlFlow<()>, E> + 'v;

type VisitRow<'v, E> = dyn FnMut(&[u8], &[u8]) -> Result<ControlFlow<()>, E> + 'v;

/// Visits the current keys in order.
pub(super) fn walk<E: From<io::Error>>(
    read: &dyn Read,
    span: KeySpan<'_>,
    reverse: bool,
    visit: &mut VisitKey<'_, E>,
) -> Result<(), E> {
    walk_rows(read, span, reverse, &mut |key, row| visit(key, &mut || Ok(key_value(key.to_vec(), decode(row)?))))
}

/// Like [`walk`], with each key's encoded `KeyRow`.
pub(super) fn walk_rows<E: From<io::Error>>(
    read: &dyn Read,
    span: KeySpan<'_>,
    reverse: bool,
    visit: &mut VisitRow<'_, E>,
) -> Result<(), E> {
    if let Some(key) = span.single_key() {
        return read.get(Space::KEYS, key)?.map_or(Ok(()), |row| visit(key, &row).map(drop));
    }
    if span.is_inverted() {
        return Ok(());
    }
    let mut result = Ok(());
    read.scan(Space::KEYS, span.range(), reverse, &mut |key, row| {
        visit(key, row).or_else(|error| {
            result = Err(error);
            Ok(ControlFlow::Break(()))
        })
    })?;
    result
}

/// The current and compacted revisions. An empty key space is at revision 1, compacted at 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Revisions {
    pub current: i64,
    /// Reads below this revision are rejected.
    pub compacted: i64,
}

impl Revisions {
    pub(super) fn from_row(space: &store::KeySpace) -> Self {
        Revisions { current: space.revision, compacted: space.compacted }
    }
}

/// Deletes one change from both history spaces.
pub(crate) fn delete_history(txn: &mut Txn<'_>, key: &[u8], rev: Revision) {
    txn.delete(Space::REVISIONS, rev.key());
    txn.delete(Space::VERSIONS, version_key(key, rev));
}

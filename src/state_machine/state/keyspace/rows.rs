//! The rows of the key space: keys of the three spaces, and scans at any revision.

use std::io;
use std::ops::{Bound, ControlFlow};

use prost::Message;
use roost_raft::kv::{KeyRange, Read, Space, Txn, prefix_end};

use super::query::Revisions;
use crate::pb::etcd::kv;
use crate::pb::store;
use crate::state::invariant;
use crate::state::tables::KEY_SPACE;

/// The value of a deletion's row in `VERSIONS`. The value of a put is empty.
pub(super) const DELETED: &[u8] = &[1];
/// Number of rows of one key that a scan skips before it seeks the right one directly.
pub(super) const PASSED_ROWS: usize = 32;

/// The position of one change: the main revision, and its index among the changes of that revision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Revision {
    pub main: i64,
    pub sub: i64,
}

impl Revision {
    pub fn new(main: i64, sub: i64) -> Self {
        Revision { main, sub }
    }

    /// Returns the lowest position after this one.
    pub fn next(self) -> Self {
        Revision { main: self.main, sub: self.sub.saturating_add(1) }
    }

    /// Returns the key in `REVISIONS`, which is also the end of the key in `VERSIONS`.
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
    invariant::broken(format!("key space: {what}"), None)
}

fn undecodable(error: prost::DecodeError) -> io::Error {
    invariant::broken("key space: a row does not decode".to_owned(), Some(&error))
}

/// Returns the prefix of a key's rows in `VERSIONS`. Prefixes sort as the keys do, and none is a prefix of another.
pub(super) fn versions_of(key: &[u8]) -> Vec<u8> {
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

pub(super) fn version_key(key: &[u8], at: Revision) -> Vec<u8> {
    let mut row = versions_of(key);
    row.extend_from_slice(&at.key());
    row
}

/// Splits a key in `VERSIONS` into the escaped key and the revision.
pub(super) fn split_version(row: &[u8]) -> io::Result<(&[u8], Revision)> {
    let at = row.len().checked_sub(16).ok_or_else(|| corrupt("a version's key is too short"))?;
    let (escaped, revision) = row.split_at(at);
    Ok((escaped, Revision::parse(revision)?))
}

fn unescape(escaped: &[u8]) -> io::Result<Vec<u8>> {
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
pub(super) fn key_space(read: &dyn Read) -> io::Result<store::KeySpace> {
    let first = || store::KeySpace { revision: 1, ..store::KeySpace::default() };
    Ok(KEY_SPACE.get(read, &())?.unwrap_or_else(first))
}

pub(super) fn decode_row(row: &[u8]) -> io::Result<store::KeyRow> {
    store::KeyRow::decode(row).map_err(undecodable)
}

pub(super) fn decode_event(row: &[u8]) -> io::Result<kv::KeyValue> {
    kv::KeyValue::decode(row).map_err(undecodable)
}

pub(super) fn key_value(key: Vec<u8>, row: store::KeyRow) -> kv::KeyValue {
    let store::KeyRow { create_revision, mod_revision, version, value, lease } = row;
    kv::KeyValue { key, create_revision, mod_revision, version, value, lease }
}

/// Returns the current row of a key.
pub(super) fn current(read: &dyn Read, key: &[u8]) -> io::Result<Option<store::KeyRow>> {
    read.get(Space::KEYS, key)?.map(|row| decode_row(&row)).transpose()
}

pub(super) fn event_row(read: &dyn Read, at: Revision) -> io::Result<kv::KeyValue> {
    match read.get(Space::REVISIONS, &at.key())? {
        Some(row) => decode_event(&row),
        None => Err(corrupt("a version's row is missing in the history")),
    }
}

/// Returns the newest version of a key below `end`, and whether it is a deletion.
pub(super) fn version_before(read: &dyn Read, key: &[u8], end: Revision) -> io::Result<Option<(Revision, bool)>> {
    newest_version(read, &versions_of(key), end)
}

/// Whether a later version up to the compaction hides the row with this key in `VERSIONS`.
pub(in crate::state) fn is_superseded(read: &dyn Read, row: &[u8]) -> io::Result<bool> {
    let (escaped, at) = split_version(row)?;
    let beyond = Revision::new(key_space(read)?.compacted.saturating_add(1), 0);
    Ok(newest_version(read, escaped, beyond)?.is_some_and(|(newest, _)| newest > at))
}

fn newest_version(read: &dyn Read, escaped: &[u8], end: Revision) -> io::Result<Option<(Revision, bool)>> {
    let to = [escaped, &end.key()].concat();
    let mut found = None;
    read.scan(Space::VERSIONS, KeyRange::new(escaped, &to), true, &mut |row, mark| {
        found = Some((split_version(row)?.1, mark == DELETED));
        Ok(ControlFlow::Break(()))
    })?;
    Ok(found)
}

/// The keys of a request, in etcd's two fields: an empty end means a single key, and `\0` means no end.
#[derive(Clone, Copy, Debug)]
pub(super) struct Span<'a> {
    key: &'a [u8],
    end: &'a [u8],
}

impl<'a> Span<'a> {
    pub fn new(key: &'a [u8], range_end: &'a [u8]) -> Self {
        Span { key, end: range_end }
    }

    /// Returns the key if the span has only one.
    pub fn single(&self) -> Option<&'a [u8]> {
        self.end.is_empty().then_some(self.key)
    }

    fn endless(&self) -> bool {
        self.end == [0]
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        match self.single() {
            Some(single) => single == key,
            None => key >= self.key && (self.endless() || key < self.end),
        }
    }

    /// Whether the end is not after the start, so that the span is empty.
    fn inverted(&self) -> bool {
        !self.end.is_empty() && !self.endless() && self.end <= self.key
    }

    fn range(&self) -> KeyRange<'a> {
        let from = Bound::Included(self.key);
        match self.single() {
            Some(key) => KeyRange { from, to: Bound::Included(key) },
            None if self.endless() => KeyRange { from, to: Bound::Unbounded },
            None => KeyRange { from, to: Bound::Excluded(self.end) },
        }
    }
}

/// Called for each key of a scan. The inner closure decodes the key's row, which takes time.
pub(super) type VisitKey<'v, E> =
    dyn FnMut(&[u8], &mut dyn FnMut() -> io::Result<kv::KeyValue>) -> Result<ControlFlow<()>, E> + 'v;

/// Visits the current keys in order.
pub(super) fn walk<E: From<io::Error>>(
    read: &dyn Read,
    span: Span<'_>,
    reverse: bool,
    visit: &mut VisitKey<'_, E>,
) -> Result<(), E> {
    if let Some(key) = span.single() {
        if let Some(row) = read.get(Space::KEYS, key)? {
            let _ = visit(key, &mut || Ok(key_value(key.to_vec(), decode_row(&row)?)))?;
        }
        return Ok(());
    }
    if span.inverted() {
        return Ok(());
    }
    let mut stopped = Ok(());
    read.scan(Space::KEYS, span.range(), reverse, &mut |key, row| match visit(key, &mut || {
        Ok(key_value(key.to_vec(), decode_row(row)?))
    }) {
        Ok(flow) => Ok(flow),
        Err(error) => {
            stopped = Err(error);
            Ok(ControlFlow::Break(()))
        }
    })?;
    stopped
}

/// Visits the keys that existed at `revision`, in order.
pub(super) fn walk_at<E: From<io::Error>>(
    read: &dyn Read,
    span: Span<'_>,
    revision: i64,
    visit: &mut VisitKey<'_, E>,
) -> Result<(), E> {
    // The lowest position after the requested revision.
    let beyond = Revision::new(revision.saturating_add(1), 0);
    if let Some(key) = span.single() {
        if let Some((at, false)) = version_before(read, key, beyond)? {
            let _ = visit(key, &mut || event_row(read, at))?;
        }
        return Ok(());
    }
    if span.inverted() {
        return Ok(());
    }
    let mut from = versions_of(span.key);
    let to = (!span.endless()).then(|| versions_of(span.end));
    loop {
        let range =
            KeyRange { from: Bound::Included(&from), to: to.as_deref().map_or(Bound::Unbounded, Bound::Excluded) };
        let mut seen = Seen::default();
        let mut crowded = false;
        let mut flow = Ok(ControlFlow::Continue(()));
        read.scan(Space::VERSIONS, range, false, &mut |row, mark| {
            let (escaped, at) = split_version(row)?;
            if escaped != seen.escaped {
                flow = seen.visit_newest(read, visit);
                if !matches!(flow, Ok(ControlFlow::Continue(()))) {
                    return Ok(ControlFlow::Break(()));
                }
                seen = Seen { escaped: escaped.to_vec(), newest: None, rows: 0 };
            }
            if at < beyond {
                seen.newest = Some((at, mark == DELETED));
            }
            seen.rows += 1;
            crowded = seen.rows > PASSED_ROWS;
            Ok(if crowded { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        })?;
        if flow?.is_break() {
            return Ok(());
        }
        if crowded {
            seen.newest = newest_version(read, &seen.escaped, beyond)?;
        }
        let last = seen.visit_newest(read, visit)?;
        match prefix_end(&seen.escaped) {
            Some(next) if crowded && last.is_continue() => from = next,
            _ => return Ok(()),
        }
    }
}

/// The current key of a scan over versions.
#[derive(Default)]
struct Seen {
    escaped: Vec<u8>,
    newest: Option<(Revision, bool)>,
    rows: usize,
}

impl Seen {
    fn visit_newest<E: From<io::Error>>(
        &self,
        read: &dyn Read,
        visit: &mut VisitKey<'_, E>,
    ) -> Result<ControlFlow<()>, E> {
        match self.newest {
            Some((at, false)) => visit(&unescape(&self.escaped)?, &mut || event_row(read, at)),
            _ => Ok(ControlFlow::Continue(())),
        }
    }
}

impl Revisions {
    pub(super) fn of(space: &store::KeySpace) -> Self {
        Revisions { current: space.revision, compacted: space.compacted }
    }
}

/// Deletes one change from both history spaces.
pub(super) fn delete_history(txn: &mut Txn<'_>, key: &[u8], at: Revision) {
    txn.delete(Space::REVISIONS, at.key());
    txn.delete(Space::VERSIONS, version_key(key, at));
}

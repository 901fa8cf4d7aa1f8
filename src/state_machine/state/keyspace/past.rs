//! Scans the key space at an earlier revision. Most keys of that time still exist, so the scan goes over the current
//! keys, and adds those that were deleted since.

use std::io;
use std::ops::{Bound, ControlFlow};

use roost_machine::kv::{KeyRange, Read, Space, prefix_end};

use super::rows::{KeySpan, Revision, VisitKey, corrupt, decode, key_value, split_version, unescape, version_prefix};
use super::versions::{created_at, put_before};
use crate::pb::etcd::kv;
use crate::pb::store::KeyRowHead;

/// How many indexed changes of one key a scan steps over before it seeks to the next key.
const SEEK_THRESHOLD: usize = 32;
/// How many deleted keys are in memory at once.
const DELETED_KEYS_MAX: usize = if cfg!(test) { 2 } else { 256 };

/// Visits the keys that existed at `revision`, in order. It must not be below the compaction revision.
pub(super) fn walk_at<E: From<io::Error>>(
    read: &dyn Read,
    span: KeySpan<'_>,
    revision: i64,
    visit: &mut VisitKey<'_, E>,
) -> Result<(), E> {
    let mut walk = Walk { read, end: Revision::new(revision.saturating_add(1), 0), visit };
    if let Some(key) = span.single_key() {
        let put = put_before(read, key, walk.end)?;
        return put.map_or(Ok(()), |put| (walk.visit)(key, &mut || put.key_value()).map(drop));
    }
    if span.is_inverted() {
        return Ok(());
    }
    let mut from = span.start().to_vec();
    loop {
        let deleted = deleted_since(read, &from, span.end(), walk.end)?;
        // The first key after the last of a full page.
        let next = deleted.get(DELETED_KEYS_MAX - 1).map(|last| [last.as_slice(), &[0]].concat());
        let to = next.as_deref().or(span.end()).map_or(Bound::Unbounded, Bound::Excluded);
        let flow = walk.visit_page(KeyRange { from: Bound::Included(&from), to }, &deleted)?;
        match next {
            Some(next) if flow.is_continue() && span.contains(&next) => from = next,
            _ => return Ok(()),
        }
    }
}

struct Walk<'a, 'v, E> {
    read: &'a dyn Read,
    /// The lowest position after the requested revision.
    end: Revision,
    visit: &'a mut VisitKey<'v, E>,
}

impl<E: From<io::Error>> Walk<'_, '_, E> {
    /// Merges the current keys of `range` with the sorted `deleted` ones.
    fn visit_page(&mut self, range: KeyRange<'_>, mut deleted: &[Vec<u8>]) -> Result<ControlFlow<()>, E> {
        let mut flow = Ok(ControlFlow::Continue(()));
        self.read.scan(Space::KEYS, range, false, &mut |key, row| {
            let (earlier, later) = deleted.split_at(deleted.partition_point(|other| other.as_slice() <= key));
            deleted = later;
            flow = match self.visit_all(earlier) {
                Ok(ControlFlow::Continue(())) if earlier.last().is_none_or(|last| last != key) => {
                    self.visit_current(key, row)
                }
                flow => flow,
            };
            Ok(flow.as_ref().map_or(ControlFlow::Break(()), |flow| *flow))
        })?;
        if flow?.is_break() { Ok(ControlFlow::Break(())) } else { self.visit_all(deleted) }
    }

    fn visit_all(&mut self, keys: &[Vec<u8>]) -> Result<ControlFlow<()>, E> {
        let Walk { read, end, .. } = *self;
        for key in keys {
            if (self.visit)(key, &mut || value_before(read, key, end))?.is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    /// Visits a key that was not deleted since the revision. Counting it needs no look into the history.
    fn visit_current(&mut self, key: &[u8], row: &[u8]) -> Result<ControlFlow<()>, E> {
        let Walk { read, end, .. } = *self;
        let head: KeyRowHead = decode(row)?;
        if head.create_revision >= end.main {
            return Ok(ControlFlow::Continue(()));
        }
        (self.visit)(key, &mut || -> io::Result<kv::KeyValue> {
            if head.mod_revision < end.main {
                return Ok(key_value(key.to_vec(), decode(row)?));
            }
            value_before(read, key, end)
        })
    }
}

/// Loads a key that is known to have existed.
fn value_before(read: &dyn Read, key: &[u8], end: Revision) -> io::Result<kv::KeyValue> {
    put_before(read, key, end)?.ok_or_else(|| corrupt("a key's version is missing in the history"))?.key_value()
}

/// Returns the first keys from `from` on that existed before `end`, and were deleted since. It may add others that
/// existed then.
fn deleted_since(read: &dyn Read, from: &[u8], to: Option<&[u8]>, end: Revision) -> io::Result<Vec<Vec<u8>>> {
    let mut keys = Vec::new();
    let mut next = Some(version_prefix(from));
    let to = to.map(version_prefix);
    while let Some(from) = next.take().filter(|_| keys.len() < DELETED_KEYS_MAX) {
        let range =
            KeyRange { from: Bound::Included(&from), to: to.as_deref().map_or(Bound::Unbounded, Bound::Excluded) };
        let mut cursor = KeyCursor::default();
        read.scan(Space::VERSIONS, range, false, &mut |row, value| {
            let (escaped, rev) = split_version(row)?;
            if escaped != cursor.escaped {
                cursor = KeyCursor { escaped: escaped.to_vec(), ..KeyCursor::default() };
            }
            if cursor.ends_life_at(rev, value, end) {
                keys.push(unescape(escaped)?);
            }
            let goes_on = cursor.rows <= SEEK_THRESHOLD && keys.len() < DELETED_KEYS_MAX;
            Ok(if goes_on { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
        })?;
        if cursor.rows > SEEK_THRESHOLD {
            let key = unescape(&cursor.escaped)?;
            if !cursor.is_decided && put_before(read, &key, end)?.is_some() {
                keys.push(key);
            }
            next = prefix_end(&cursor.escaped);
        }
    }
    Ok(keys)
}

/// The current key of a scan over `VERSIONS`.
#[derive(Default)]
struct KeyCursor {
    escaped: Vec<u8>,
    rows: usize,
    /// Whether its newest row before the revision is a put. Only for a key without a chain does that show all.
    was_put: bool,
    /// Whether its first deletion since the revision has been seen.
    is_decided: bool,
}

impl KeyCursor {
    /// Takes the key's next row. Returns whether that deletes what existed before `end`.
    fn ends_life_at(&mut self, rev: Revision, value: &[u8], end: Revision) -> bool {
        self.rows += 1;
        let is_put = value.is_empty();
        if rev < end {
            self.was_put = is_put;
            return false;
        }
        if is_put || std::mem::replace(&mut self.is_decided, true) {
            return false;
        }
        created_at(value).map_or(self.was_put, |created| created < end.main)
    }
}

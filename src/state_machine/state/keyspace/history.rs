//! The MVCC history of the etcd key space: reading past changes, for watchers and for the sweeper.

use std::io;
use std::ops::{Bound, ControlFlow};

use roost_machine::kv::{KeyRange, Read, Space, Txn};

use super::error::{KeyspaceError, MvccError};
use super::rows::{KeySpan, Revision, Revisions, corrupt, decode, key_space};
use super::versions::{Previous, StoredChange, for_each_change, is_tombstone, previous, put_before};
use crate::pb::etcd::kv;
use crate::pb::etcd::kv::event::EventType;
use crate::pb::store::ChangeHead;
use crate::state::engine::limits::RECLAIM_BYTES;
use crate::state::engine::tables::KEY_SPACE;

/// After a restore from backup, advances the revision by `margin` and compacts all history.
pub fn skip_revisions(txn: &mut Txn<'_>, margin: i64) -> io::Result<()> {
    let mut space = key_space(txn)?;
    let next = space.revision.checked_add(margin).ok_or_else(|| corrupt("no revisions left"))?;
    space.revision = next;
    space.compacted = next;
    KEY_SPACE.put(txn, &(), &space);
    Ok(())
}

pub(crate) struct ChangePage {
    pub changes: Vec<(Revision, ChangeHead)>,
    /// The first change after the page, or `None` if the page reaches its last revision.
    pub next: Option<Revision>,
}

/// Returns the changes from `from` to revision `last` without their values, as many as one step may read.
pub(crate) fn read_page(read: &dyn Read, from: Revision, last: i64, max_rows: usize) -> io::Result<ChangePage> {
    let from = from.key();
    let to = Revision::new(last.saturating_add(1), 0).key();
    let mut page = ChangePage { changes: Vec::new(), next: None };
    let mut bytes = 0;
    read.scan_uncached(Space::REVISIONS, KeyRange::new(&from, &to), &mut |key, row| {
        let rev = Revision::parse(key)?;
        if page.changes.len() >= max_rows || bytes >= RECLAIM_BYTES {
            page.next = Some(rev);
            return Ok(ControlFlow::Break(()));
        }
        bytes += row.len();
        page.changes.push((rev, decode(row)?));
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(page)
}

/// The arguments of [`super::changes`].
pub(super) struct ChangeQuery<'a> {
    pub span: KeySpan<'a>,
    pub from: i64,
    pub with_prev: bool,
    pub max_bytes: usize,
}

/// Groups changes by revision, and stops after the revision that fills the page.
struct EventBatcher<'v> {
    visit: &'v mut dyn FnMut(i64, Vec<kv::Event>),
    main: i64,
    events: Vec<kv::Event>,
    bytes: usize,
    max_bytes: usize,
}

impl EventBatcher<'_> {
    /// Moves on to the revision `main`. Returns `false` if that starts a new revision and the page is already full.
    fn advance_to(&mut self, main: i64) -> bool {
        if main != self.main {
            self.flush();
            if self.bytes >= self.max_bytes {
                return false;
            }
            self.main = main;
        }
        true
    }

    fn flush(&mut self) {
        if !self.events.is_empty() {
            (self.visit)(self.main, std::mem::take(&mut self.events));
        }
    }
}

/// Returns the revision from which to continue.
pub(super) fn changes(
    read: &dyn Read,
    query: &ChangeQuery<'_>,
    visit: &mut dyn FnMut(i64, Vec<kv::Event>),
) -> Result<i64, MvccError> {
    let revisions = Revisions::from_row(&key_space(read)?);
    if query.from < revisions.compacted {
        return Err(KeyspaceError::Compacted.into());
    }
    let max_bytes = query.max_bytes;
    let mut batcher = EventBatcher { visit, main: query.from, events: Vec::new(), bytes: 0, max_bytes };
    let mut next = None;
    let mut add = |rev: Revision, row: &[u8]| {
        if !batcher.advance_to(rev.main) {
            next = Some(rev.main);
            return Ok(ControlFlow::Break(()));
        }
        batcher.bytes += row.len();
        let change: kv::KeyValue = decode(row)?;
        if query.span.contains(&change.key) {
            let wants_prev = query.with_prev && rev.main > revisions.compacted && change.version != 1;
            let prev_kv = if wants_prev { previous_kv(read, &change.key, rev, row)? } else { None };
            batcher.bytes += prev_kv.as_ref().map_or(0, |kv| kv.key.len() + kv.value.len());
            batcher.events.push(event(rev, change, prev_kv));
        }
        Ok(ControlFlow::Continue(()))
    };
    let from = Revision::new(query.from, 0);
    match query.span.single_key() {
        // For a single key, read its own versions instead of all changes.
        Some(key) => for_each_change(read, key, from, &mut |change| add(change.rev, &change.row))?,
        None => {
            let from = from.key();
            let range = KeyRange { from: Bound::Included(&from), to: Bound::Unbounded };
            read.scan(Space::REVISIONS, range, false, &mut |key, row| add(Revision::parse(key)?, row))?;
        }
    }
    if next.is_none() {
        batcher.flush();
    }
    Ok(next.unwrap_or(revisions.current.saturating_add(1).max(query.from)))
}

fn event(rev: Revision, change: kv::KeyValue, prev_kv: Option<kv::KeyValue>) -> kv::Event {
    let (kind, kv) = if is_tombstone(change.version) {
        (EventType::Delete, kv::KeyValue { mod_revision: rev.main, ..change })
    } else {
        (EventType::Put, change)
    };
    kv::Event { r#type: kind.into(), kv: Some(kv), prev_kv }
}

/// Returns the value of the key before the change's revision, not before an earlier change of the same command.
fn previous_kv(read: &dyn Read, key: &[u8], rev: Revision, row: &[u8]) -> io::Result<Option<kv::KeyValue>> {
    let end = Revision::new(rev.main, 0);
    let put = match previous(&decode(row)?) {
        Previous::Linked { rev, .. } if rev < end => Some(StoredChange::read(read, rev)?),
        _ => put_before(read, key, end)?,
    };
    put.map(|put| put.key_value()).transpose()
}

//! The revision history: reads from a revision, and compaction.
//!
//! Compaction takes effect at once, and each node deletes its rows later (sweep.rs). Before apply version 10, commands
//! delete them in steps. Their progress is part of the state hash, so every node must then have the same history.
//!
//! A step processes the changes up to the compaction in order. Each change makes the previous version of its key
//! unreadable, so that version is deleted. A deletion is deleted as well, unless it has the compaction's own revision,
//! which watchers may still request. Up to the compaction, only the newest version of each existing key remains.

use std::io;
use std::ops::{Bound, ControlFlow};

use roost_raft::kv::{KeyRange, Read, Space, Txn};

use super::command::KeyspaceReply;
use super::error::KeyspaceError;
use super::query::{QueryError, Revisions};
use super::rows::{
    Revision, Span, corrupt, decode_event, delete_history, event_row, key_space, version_before, versions_of,
};
use crate::pb::etcd::kv;
use crate::pb::etcd::kv::event::EventType;
use crate::state::Event;
use crate::state::limits::{RECLAIM_BYTES, RECLAIM_ROWS, scaled};
use crate::state::tables::KEY_SPACE;

/// The first apply version at which each node deletes compacted history by itself.
pub(super) const SWEPT_SINCE: u32 = 10;

pub(super) fn compact(txn: &mut Txn<'_>, events: &mut Vec<Event>, revision: i64) -> Result<KeyspaceReply, QueryError> {
    let mut space = key_space(txn)?;
    if revision == 0 && space.compacted == 0 {
        // There is nothing below revision 0. etcd accepts this request as well.
        return Ok(KeyspaceReply::Compacted { revision: space.revision });
    }
    if revision <= space.compacted {
        return Err(KeyspaceError::Compacted.into());
    }
    if revision > space.revision {
        return Err(KeyspaceError::FutureRevision.into());
    }
    space.compacted = revision;
    KEY_SPACE.put(txn, &(), &space);
    events.push(Event::HistoryCompacted { revision });
    Ok(KeyspaceReply::Compacted { revision: space.revision })
}

/// For a new cluster from a backup: continues at a later revision and drops all history.
pub fn skip_revisions(txn: &mut Txn<'_>, margin: i64) -> io::Result<()> {
    let mut space = key_space(txn)?;
    let next = space.revision.checked_add(margin).ok_or_else(|| corrupt("no revisions left"))?;
    space.revision = next;
    space.compacted = next;
    KEY_SPACE.put(txn, &(), &space);
    Ok(())
}

/// Executes one step of deleting compacted history.
pub(super) fn reclaim(txn: &mut Txn<'_>, apply_version: u32) -> io::Result<KeyspaceReply> {
    let mut space = key_space(txn)?;
    if apply_version >= SWEPT_SINCE || space.reclaimed >= space.compacted {
        return Ok(KeyspaceReply::HistoryReclaimed { more: false });
    }
    let from = Revision::new(space.reclaim_main, space.reclaim_sub);
    let page = changes_of(txn, from, space.compacted, scaled(RECLAIM_ROWS))?;
    for (at, change) in &page.changes {
        if !is_creation(change)
            && let Some((before, _)) = version_before(txn, &change.key, *at)?
        {
            delete_history(txn, &change.key, before);
        }
        if is_deletion(change) && at.main < space.compacted {
            delete_history(txn, &change.key, *at);
        }
    }
    let next = match page.next {
        Some(next) => next,
        None => {
            space.reclaimed = space.compacted;
            // The next compaction handles the deletions of that revision.
            Revision::new(space.compacted, 0)
        }
    };
    (space.reclaim_main, space.reclaim_sub) = (next.main, next.sub);
    KEY_SPACE.put(txn, &(), &space);
    Ok(KeyspaceReply::HistoryReclaimed { more: page.next.is_some() })
}

pub(super) fn is_deletion(change: &kv::KeyValue) -> bool {
    // A put increments the version, so the version is at least 1.
    change.version == 0
}

/// Whether the key did not exist before the change.
pub(super) fn is_creation(change: &kv::KeyValue) -> bool {
    change.version == 1
}

pub(super) struct Page {
    pub changes: Vec<(Revision, kv::KeyValue)>,
    /// The first change after the page, or `None` if the page reaches its last revision.
    pub next: Option<Revision>,
}

/// Returns the changes from `from` to revision `last` without their values, as many as one step may read.
pub(super) fn changes_of(read: &dyn Read, from: Revision, last: i64, rows: usize) -> io::Result<Page> {
    let (from, to) = (from.key(), Revision::new(last.saturating_add(1), 0).key());
    let mut page = Page { changes: Vec::new(), next: None };
    let mut bytes = 0;
    read.scan(Space::REVISIONS, KeyRange::new(&from, &to), false, &mut |key, row| {
        let at = Revision::parse(key)?;
        if page.changes.len() >= rows || bytes >= RECLAIM_BYTES {
            page.next = Some(at);
            return Ok(ControlFlow::Break(()));
        }
        bytes += row.len();
        let change = decode_event(row)?;
        page.changes.push((at, kv::KeyValue { value: Vec::new(), ..change }));
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(page)
}

/// The arguments of [`super::changes`].
pub(super) struct ChangeQuery<'a> {
    pub span: Span<'a>,
    pub from: i64,
    pub with_prev: bool,
    pub max_bytes: usize,
}

/// Groups changes by revision, and stops after the revision that fills the page.
struct Gatherer<'v> {
    visit: &'v mut dyn FnMut(i64, Vec<kv::Event>),
    main: i64,
    events: Vec<kv::Event>,
    bytes: usize,
    max_bytes: usize,
}

impl Gatherer<'_> {
    /// Whether the change belongs to the page. Returns `false` if the page was full before its revision.
    fn enter(&mut self, main: i64) -> bool {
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
    wanted: &ChangeQuery<'_>,
    visit: &mut dyn FnMut(i64, Vec<kv::Event>),
) -> Result<i64, QueryError> {
    let revisions = Revisions::of(&key_space(read)?);
    if wanted.from < revisions.compacted {
        return Err(KeyspaceError::Compacted.into());
    }
    let max_bytes = wanted.max_bytes;
    let mut gatherer = Gatherer { visit, main: wanted.from, events: Vec::new(), bytes: 0, max_bytes };
    let mut next = None;
    let mut take = |at: Revision, change: &mut dyn FnMut() -> io::Result<Option<kv::KeyValue>>, bytes: usize| {
        if !gatherer.enter(at.main) {
            next = Some(at.main);
            return Ok(ControlFlow::Break(()));
        }
        gatherer.bytes += bytes;
        if let Some(change) = change()? {
            let prev_kv = match wanted.with_prev && at.main > revisions.compacted && !is_creation(&change) {
                // The value before the revision, not before an earlier change of the same command.
                true => previous(read, &change.key, Revision::new(at.main, 0))?,
                false => None,
            };
            gatherer.bytes += prev_kv.as_ref().map_or(0, |kv| kv.key.len() + kv.value.len());
            gatherer.events.push(event(at, change, prev_kv));
        }
        Ok(ControlFlow::Continue(()))
    };
    let from = Revision::new(wanted.from, 0).key();
    match wanted.span.single() {
        // For a single key, scan its own versions instead of all changes.
        Some(key) => {
            let prefix = versions_of(key);
            let start = [prefix.as_slice(), &from].concat();
            let end = [prefix.as_slice(), &[0xff; 16]].concat();
            read.scan(Space::VERSIONS, KeyRange::new(&start, &end), false, &mut |row, _| {
                let at = Revision::parse(row.get(prefix.len()..).unwrap_or_default())?;
                let change = event_row(read, at)?;
                let bytes = change.key.len() + change.value.len();
                let mut change = Some(change);
                take(at, &mut || Ok(change.take()), bytes)
            })?;
        }
        None => {
            let range = KeyRange { from: Bound::Included(&from), to: Bound::Unbounded };
            read.scan(Space::REVISIONS, range, false, &mut |row, value| {
                let change = &mut || Ok(Some(decode_event(value)?).filter(|kv| wanted.span.contains(&kv.key)));
                take(Revision::parse(row)?, change, value.len())
            })?;
        }
    }
    if next.is_none() {
        gatherer.flush();
    }
    Ok(next.unwrap_or(revisions.current.saturating_add(1).max(wanted.from)))
}

fn event(at: Revision, change: kv::KeyValue, prev_kv: Option<kv::KeyValue>) -> kv::Event {
    let (kind, kv) = match is_deletion(&change) {
        true => (EventType::Delete, kv::KeyValue { mod_revision: at.main, ..change }),
        false => (EventType::Put, change),
    };
    kv::Event { r#type: kind.into(), kv: Some(kv), prev_kv }
}

/// Returns the value of the key before a change.
fn previous(read: &dyn Read, key: &[u8], at: Revision) -> io::Result<Option<kv::KeyValue>> {
    match version_before(read, key, at)? {
        Some((before, false)) => event_row(read, before).map(Some),
        _ => Ok(None),
    }
}

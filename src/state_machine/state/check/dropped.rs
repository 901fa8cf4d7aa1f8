//! Checks what is kept of dropped collections.

use std::io;

use roost_raft::kv::Read;

use super::checker::{Checker, listed, rows_of};
use super::segments::rows_in;
use crate::pb::store::{DroppedCollection, DroppedState};
use crate::state::collection::undrop::{DEFINITIONS, DROPPED, DUE, KEPT_INDEXES, KEPT_PARTITIONS, KEPT_SEGMENTS};
use crate::state::tables::SEGMENTS;

pub(super) fn check(checker: &mut Checker<'_>) {
    let due = |id: &i64, row: DroppedCollection| row.due_since_ms.map(|since_ms| listed((since_ms, *id)));
    checker.index((&DROPPED, &DUE), due, |(_, id), _| *id);
    checker.each(&DROPPED, |row, id, dropped| {
        if matches!(dropped.state(), DroppedState::Expired | DroppedState::Returned) {
            return Ok(());
        }
        row.counts("segments", dropped.segments.cast_unsigned(), rows_of(row.read, &KEPT_SEGMENTS, id)?);
        row.counts("rows", dropped.rows.cast_unsigned(), kept_rows(row.read, *id)?);
        row.needs(&DEFINITIONS, id)
    });
    checker.each(&DEFINITIONS, |row, id, _| row.needs(&DROPPED, id));
    checker.each(&KEPT_PARTITIONS, |row, (id, _), _| row.needs(&DROPPED, id));
    checker.each(&KEPT_INDEXES, |row, (id, _), _| row.needs(&DROPPED, id));
    checker.each(&KEPT_SEGMENTS, |row, (id, segment), _| match row.refers(&DROPPED, id)? {
        Some(dropped) if dropped.state() != DroppedState::Expired => row.needs(&SEGMENTS, segment),
        _ => Ok(()),
    });
}

fn kept_rows(read: &dyn Read, collection_id: i64) -> io::Result<u64> {
    let mut rows = 0_u64;
    for ((_, id), _) in KEPT_SEGMENTS.page(read, &collection_id, None, usize::MAX)? {
        rows = rows.saturating_add(SEGMENTS.get(read, &id)?.as_ref().map_or(0, rows_in));
    }
    Ok(rows)
}

/// Whether a collection has live segments before it exists again.
pub(super) fn is_moving(read: &dyn Read, collection_id: i64) -> io::Result<bool> {
    Ok(DROPPED.get(read, &collection_id)?.is_some_and(|row| row.is_moving()))
}

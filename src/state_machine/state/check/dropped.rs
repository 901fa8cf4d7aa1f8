//! Consistency checks for dropped collections, whose metadata is retained so that an operator can undrop them.

use std::io;

use roost_machine::kv::Read;

use super::checker::{Checker, count_rows, index_entry};
use super::segments::data_rows;
use crate::pb::store::{CollectionState, DroppedCollection, DroppedState};
use crate::state::catalog::collection::closing::CLOSING;
use crate::state::catalog::collection::undrop::{
    DEFINITIONS, DROPPED, DUE, KEPT_INDEXES, KEPT_PARTITIONS, KEPT_SEGMENTS,
};
use crate::state::engine::tables::{COLLECTIONS, SEGMENTS, SUBJECT_BROADCASTS};

pub(super) fn check(checker: &mut Checker<'_>) {
    let due = |id: &i64, row: DroppedCollection| row.due_since_ms.map(|since_ms| index_entry((since_ms, *id)));
    checker.check_index((&DROPPED, &DUE), due, |(_, id), _| *id);
    checker.for_each(&DROPPED, |row, id, dropped| {
        if matches!(dropped.state(), DroppedState::Expired | DroppedState::Returned) {
            return Ok(());
        }
        row.require_count("segments", dropped.segments.cast_unsigned(), count_rows(row.read, &KEPT_SEGMENTS, id)?);
        row.require_count("rows", dropped.rows.cast_unsigned(), retained_rows(row.read, *id)?);
        row.require_key(&DEFINITIONS, id)
    });
    checker.for_each(&CLOSING, |row, id, closing| {
        let state = row.require_get(&COLLECTIONS, id)?.map(|collection| collection.state());
        row.require(state.is_none_or(|state| state == CollectionState::Dropping), "its collection is not dropped");
        row.require_key(&SUBJECT_BROADCASTS, &(*id, closing.broadcast_id))
    });
    checker.for_each(&DEFINITIONS, |row, id, _| row.require_key(&DROPPED, id));
    checker.for_each(&KEPT_PARTITIONS, |row, (id, _), _| row.require_key(&DROPPED, id));
    checker.for_each(&KEPT_INDEXES, |row, (id, _), _| row.require_key(&DROPPED, id));
    checker.for_each(&KEPT_SEGMENTS, |row, (id, segment), _| match row.require_get(&DROPPED, id)? {
        Some(dropped) if dropped.state() != DroppedState::Expired => row.require_key(&SEGMENTS, segment),
        _ => Ok(()),
    });
}

fn retained_rows(read: &dyn Read, collection_id: i64) -> io::Result<u64> {
    let mut rows = 0_u64;
    for ((_, id), _) in KEPT_SEGMENTS.page(read, &collection_id, None, usize::MAX)? {
        rows = rows.saturating_add(SEGMENTS.get(read, &id)?.as_ref().map_or(0, data_rows));
    }
    Ok(rows)
}

/// Whether an undrop is in progress, during which segments are live although their collection does not exist yet.
pub(super) fn is_undrop_in_progress(read: &dyn Read, collection_id: i64) -> io::Result<bool> {
    Ok(DROPPED.get(read, &collection_id)?.is_some_and(|row| row.is_undropping()))
}

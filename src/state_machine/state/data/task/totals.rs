//! Index build progress. The totals are maintained on every segment change, because clients poll them frequently.

use std::io;

use roost_machine::kv::{Read, Txn};

use crate::pb::common::{IndexState, SegmentLevel, SegmentState};
use crate::pb::store;
use crate::state::engine::tables::{FLUSHED_TOTALS, INDEX_TOTALS, SEGMENT_INDEXES};

/// Maximum number of index rows per segment, including leftovers of dropped indexes.
const MAX_SEGMENT_INDEXES: usize = 65_536;

pub(super) fn segment_indexes(read: &dyn Read, segment_id: i64) -> io::Result<Vec<store::SegmentIndex>> {
    SEGMENT_INDEXES.rows(read, &segment_id, None, MAX_SEGMENT_INDEXES)
}

/// Updates the counts after a segment was written. `old` is the previous row.
pub(crate) fn on_segment_written(
    txn: &mut Txn<'_>,
    old: Option<&store::Segment>,
    new: &store::Segment,
) -> io::Result<()> {
    let old = old.filter(|old| is_indexable(old));
    let current = Some(new).filter(|new| is_indexable(new));
    if old.map(|old| old.rows) == current.map(|new| new.rows) {
        return Ok(());
    }
    let mut totals = FLUSHED_TOTALS.get_or_default(txn, &new.collection_id)?;
    totals.segments += i64::from(current.is_some()) - i64::from(old.is_some());
    let delta = current.map_or(0, |new| new.rows).saturating_sub(old.map_or(0, |old| old.rows));
    totals.rows = totals.rows.saturating_add(delta);
    match totals.segments {
        0 => FLUSHED_TOTALS.delete(txn, &new.collection_id),
        _ => FLUSHED_TOTALS.put(txn, &new.collection_id, &totals),
    }
    if old.is_some() && current.is_none() {
        for row in segment_indexes(txn, new.id)? {
            add_to_totals(txn, &row, -1)?;
        }
    }
    Ok(())
}

/// Whether the segment counts toward index progress. L0 segments contain only deletes.
pub(crate) fn is_indexable(segment: &store::Segment) -> bool {
    segment.state() == SegmentState::Flushed && segment.level() != SegmentLevel::L0
}

/// Writes an index row of a live segment, and updates the index totals.
pub(crate) fn put(txn: &mut Txn<'_>, new: &store::SegmentIndex) -> io::Result<()> {
    let key = (new.segment_id, new.index_id);
    if let Some(old) = SEGMENT_INDEXES.get(txn, &key)? {
        add_to_totals(txn, &old, -1)?;
    }
    add_to_totals(txn, new, 1)?;
    SEGMENT_INDEXES.put(txn, &key, new);
    Ok(())
}

/// Adds (`sign` = 1) or subtracts (`sign` = -1) one segment index.
fn add_to_totals(txn: &mut Txn<'_>, row: &store::SegmentIndex, sign: i64) -> io::Result<()> {
    let key = (row.collection_id, row.index_id);
    let stored = INDEX_TOTALS.get(txn, &key)?;
    // The totals of a dropped index are no longer used.
    let Some(mut totals) = stored.or_else(|| (sign > 0).then(Default::default)) else { return Ok(()) };
    match row.state() {
        IndexState::Finished => {
            totals.finished_segments += sign;
            totals.finished_rows = totals.finished_rows.saturating_add(sign.saturating_mul(row.rows));
            *totals.engine_versions.entry(row.engine_version).or_default() += sign;
            totals.engine_versions.retain(|_, segments| *segments > 0);
        }
        IndexState::Failed => {
            totals.failed_segments += sign;
            if sign > 0 {
                totals.fail_reason = format!("{}: {};", row.segment_id, row.fail_reason);
            } else if totals.failed_segments == 0 {
                totals.fail_reason.clear();
            }
        }
        _ => return Ok(()),
    }
    INDEX_TOTALS.put(txn, &key, &totals);
    Ok(())
}

//! The progress of each index. The counts are updated with every change of a segment, because clients poll them often.

use std::io;

use roost_raft::kv::Txn;

use super::view::indexes_of;
use crate::pb::common::{IndexState, SegmentLevel, SegmentState};
use crate::pb::store;
use crate::state::tables::{FLUSHED_TOTALS, INDEX_TOTALS, SEGMENT_INDEXES};

/// Updates the counts after a segment was written. `old` is the previous row.
pub(in crate::state) fn segment_written(
    txn: &mut Txn<'_>,
    old: Option<&store::Segment>,
    new: &store::Segment,
) -> io::Result<()> {
    let old = old.filter(|old| counts(old));
    let now = Some(new).filter(|new| counts(new));
    if old.map(|old| old.rows) == now.map(|new| new.rows) {
        return Ok(());
    }
    let mut totals = FLUSHED_TOTALS.get_or_default(txn, &new.collection_id)?;
    totals.segments += i64::from(now.is_some()) - i64::from(old.is_some());
    let more = now.map_or(0, |new| new.rows).saturating_sub(old.map_or(0, |old| old.rows));
    totals.rows = totals.rows.saturating_add(more);
    match totals.segments {
        0 => FLUSHED_TOTALS.delete(txn, &new.collection_id),
        _ => FLUSHED_TOTALS.put(txn, &new.collection_id, &totals),
    }
    if old.is_some() && now.is_none() {
        for built in indexes_of(txn, new.id)? {
            count(txn, &built, -1)?;
        }
    }
    Ok(())
}

/// Whether the segment counts. Level 0 has only deletes.
pub(in crate::state) fn counts(segment: &store::Segment) -> bool {
    segment.state() == SegmentState::Flushed && segment.level() != SegmentLevel::L0
}

/// Writes the row of a live segment's index.
pub(in crate::state) fn put(txn: &mut Txn<'_>, new: &store::SegmentIndex) -> io::Result<()> {
    let key = (new.segment_id, new.index_id);
    if let Some(old) = SEGMENT_INDEXES.get(txn, &key)? {
        count(txn, &old, -1)?;
    }
    count(txn, new, 1)?;
    SEGMENT_INDEXES.put(txn, &key, new);
    Ok(())
}

/// Adds or subtracts the index of one segment.
fn count(txn: &mut Txn<'_>, built: &store::SegmentIndex, sign: i64) -> io::Result<()> {
    let key = (built.collection_id, built.index_id);
    let known = INDEX_TOTALS.get(txn, &key)?;
    // The totals of a dropped index are no longer used.
    let Some(mut totals) = known.or_else(|| (sign > 0).then(Default::default)) else { return Ok(()) };
    match built.state() {
        IndexState::Finished => {
            totals.finished_segments += sign;
            totals.finished_rows = totals.finished_rows.saturating_add(sign.saturating_mul(built.rows));
            *totals.engine_versions.entry(built.engine_version).or_default() += sign;
            totals.engine_versions.retain(|_, segments| *segments > 0);
        }
        IndexState::Failed => {
            totals.failed_segments += sign;
            if sign > 0 {
                totals.fail_reason = format!("{}: {};", built.segment_id, built.fail_reason);
            } else if totals.failed_segments == 0 {
                totals.fail_reason.clear();
            }
        }
        _ => return Ok(()),
    }
    INDEX_TOTALS.put(txn, &key, &totals);
    Ok(())
}

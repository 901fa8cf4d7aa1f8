//! The segments that deletes concern. Level 0 segments contain the deletes of a vchannel. A compaction writes these
//! deletes into the files of each segment with older rows, and then drops the level 0 segments.

use std::io;

use crate::pb::common::{SegmentLevel, SegmentState};
use crate::pb::store;
use crate::state::collection_snapshot::SnapshotView;
use crate::state::context::CommandContext;
use crate::state::import::ImportView;
use crate::state::segment::SegmentView;
use crate::state::{LOGICAL_BITS, migration};

/// The first apply version that distrusts the positions of segments from Milvus.
const DISTRUSTS_SINCE: u32 = 11;

/// Whether rows deleted by `inputs`, which are level 0 segments of one partition, may still be outside of flushed
/// segments. The deletes must then wait, or they would be lost.
pub(super) fn must_wait(ctx: &CommandContext<'_, '_>, inputs: &[store::Segment]) -> io::Result<bool> {
    let Some(first) = inputs.first() else { return Ok(false) };
    // Deletes from the time of a bulk import may concern its rows, which are still to come.
    if ImportView::new(ctx.txn).holds_back(&first.vchannel)?.is_some_and(|since_ts| since_ts <= last_ts(inputs)) {
        return Ok(true);
    }
    // So may those of a restored snapshot.
    if SnapshotView::new(ctx.txn).is_restoring(first.collection_id)? {
        return Ok(true);
    }
    for state in [SegmentState::Growing, SegmentState::Sealed, SegmentState::Flushing, SegmentState::Importing] {
        if !concerned(ctx, inputs, state, 0)?.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the segments that may contain rows deleted by `inputs`, in the order of their ids. Returns `None` if the
/// deletes must wait.
pub(super) fn targets(ctx: &CommandContext<'_, '_>, inputs: &[store::Segment]) -> io::Result<Option<Vec<i64>>> {
    if must_wait(ctx, inputs)? {
        return Ok(None);
    }
    let flushed = flushed(ctx, inputs)?;
    // Imported rows may still be replaced as a whole.
    if flushed.iter().any(|row| row.importing) {
        return Ok(None);
    }
    Ok(Some(flushed.into_iter().map(|row| row.id).collect()))
}

/// Whether no other segments than these earlier targets may contain deleted rows by now.
pub(super) fn are_complete(
    ctx: &CommandContext<'_, '_>,
    inputs: &[store::Segment],
    targets: &[i64],
) -> io::Result<bool> {
    let is_known = |row: &store::Segment| targets.binary_search(&row.id).is_ok();
    Ok(!must_wait(ctx, inputs)? && flushed(ctx, inputs)?.iter().all(is_known))
}

/// Bulk imports of Milvus before 2.6.10 gave rows and deletes the channel's checkpoint as their position, so segments
/// from before a migration meet all deletes. A needless target does no harm, because nodes compare the times.
fn flushed(ctx: &CommandContext<'_, '_>, inputs: &[store::Segment]) -> io::Result<Vec<store::Segment>> {
    let counters = migration::import(ctx.txn)?.counters.filter(|_| ctx.apply_version >= DISTRUSTS_SINCE);
    let migrated_ts = counters.map_or(0, |counters| counters.tso_bound_ms << LOGICAL_BITS);
    concerned(ctx, inputs, SegmentState::Flushed, migrated_ts)
}

/// Returns the segments in this state that begin before the last delete, or before `doubtful_ts`.
fn concerned(
    ctx: &CommandContext<'_, '_>,
    inputs: &[store::Segment],
    state: SegmentState,
    doubtful_ts: u64,
) -> io::Result<Vec<store::Segment>> {
    let Some(first) = inputs.first() else { return Ok(Vec::new()) };
    let last_ts = last_ts(inputs);
    let (segments, mut found) = (SegmentView::new(ctx.txn), Vec::new());
    for row in segments.of_channel_in(&first.vchannel, state)? {
        let is_there = first.partition_id < 0 || row.partition_id == first.partition_id;
        if is_there && row.level() != SegmentLevel::L0 {
            let begin_ts = segments.rows_from_ts(&row, ctx.apply_version)?;
            let is_doubtful = row.commit_ts == 0 && begin_ts < doubtful_ts;
            found.extend((begin_ts < last_ts || is_doubtful).then_some(row));
        }
    }
    Ok(found)
}

/// Returns the time of the last delete.
fn last_ts(inputs: &[store::Segment]) -> u64 {
    let ends = inputs.iter().filter_map(|row| row.dml_position.as_ref());
    ends.map(|position| position.timestamp).max().unwrap_or(0)
}

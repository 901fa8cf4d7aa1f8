//! Finds the target segments of an L0 compaction. L0 segments contain a vchannel's deletes. The compaction writes these
//! deletes into the deltalogs of every segment with older rows, and then drops the L0 segments.

use std::io;

use crate::pb::common::{SegmentLevel, SegmentState};
use crate::pb::store;
use crate::state::CommandContext;
use crate::state::cluster::migration;
use crate::state::data::collection_snapshot::SnapshotView;
use crate::state::data::import::ImportView;
use crate::state::data::segment::SegmentView;
use crate::state::engine::clock::LOGICAL_BITS;

/// Whether rows deleted by `inputs`, the L0 segments of one partition, may not be flushed yet. The compaction must then
/// wait, or the deletes would be lost.
pub(super) fn must_wait(ctx: &CommandContext<'_, '_>, inputs: &[store::Segment]) -> io::Result<bool> {
    let Some(first) = inputs.first() else { return Ok(false) };
    // Deletes issued during a bulk import may apply to rows that are not imported yet.
    if ImportView::new(ctx.txn).l0_retention_ts(&first.vchannel)?.is_some_and(|since_ts| since_ts <= last_ts(inputs)) {
        return Ok(true);
    }
    // Likewise, deletes may apply to rows of a collection snapshot that are not restored yet.
    if SnapshotView::new(ctx.txn).is_restoring(first.collection_id)? {
        return Ok(true);
    }
    for state in [SegmentState::Growing, SegmentState::Sealed, SegmentState::Flushing, SegmentState::Importing] {
        if !affected_segments(ctx, inputs, state, 0)?.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the sorted ids of all segments with rows that `inputs` may delete, or `None` if the compaction must wait.
pub(super) fn targets(ctx: &CommandContext<'_, '_>, inputs: &[store::Segment]) -> io::Result<Option<Vec<i64>>> {
    if must_wait(ctx, inputs)? {
        return Ok(None);
    }
    let flushed = flushed_targets(ctx, inputs)?;
    // Imported rows may still be replaced as a whole.
    if flushed.iter().any(|row| row.importing) {
        return Ok(None);
    }
    Ok(Some(flushed.into_iter().map(|row| row.id).collect()))
}

/// Whether `targets`, which were chosen earlier, still include every segment that may contain deleted rows.
pub(super) fn has_all_targets(
    ctx: &CommandContext<'_, '_>,
    inputs: &[store::Segment],
    targets: &[i64],
) -> io::Result<bool> {
    let is_target = |row: &store::Segment| targets.binary_search(&row.id).is_ok();
    Ok(!must_wait(ctx, inputs)? && flushed_targets(ctx, inputs)?.iter().all(is_target))
}

/// Before Milvus 2.6.10, bulk imports used the channel checkpoint as the position of rows and deletes, so migrated
/// segments are targets of all deletes. An extra target is harmless, because nodes compare timestamps.
fn flushed_targets(ctx: &CommandContext<'_, '_>, inputs: &[store::Segment]) -> io::Result<Vec<store::Segment>> {
    let counters = migration::current(ctx.txn)?.counters.filter(|_| ctx.rules.distrusts_migrated_positions());
    let migrated_ts = counters.map_or(0, |counters| counters.tso_bound_ms << LOGICAL_BITS);
    affected_segments(ctx, inputs, SegmentState::Flushed, migrated_ts)
}

/// Returns the segments in this state that start before the last delete, or before `untrusted_ts`.
fn affected_segments(
    ctx: &CommandContext<'_, '_>,
    inputs: &[store::Segment],
    state: SegmentState,
    untrusted_ts: u64,
) -> io::Result<Vec<store::Segment>> {
    let Some(first) = inputs.first() else { return Ok(Vec::new()) };
    let last_ts = last_ts(inputs);
    let segments = SegmentView::new(ctx.txn);
    let mut affected = Vec::new();
    for row in segments.by_channel_state(&first.vchannel, state)? {
        let in_partition = first.partition_id < 0 || row.partition_id == first.partition_id;
        if in_partition && row.level() != SegmentLevel::L0 {
            let begin_ts =
                if ctx.rules.checkpoints_bound_unsaved_rows() { segments.min_row_ts(&row)? } else { row.begin_ts() };
            let is_untrusted = row.commit_ts == 0 && begin_ts < untrusted_ts;
            affected.extend((begin_ts < last_ts || is_untrusted).then_some(row));
        }
    }
    Ok(affected)
}

/// Returns the timestamp of the last delete.
fn last_ts(inputs: &[store::Segment]) -> u64 {
    let ends = inputs.iter().filter_map(|row| row.dml_position.as_ref());
    ends.map(|position| position.timestamp).max().unwrap_or(0)
}

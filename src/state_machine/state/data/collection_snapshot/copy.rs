//! The copy tasks that restore a collection snapshot. A data node changes only the ids in file paths, so the new
//! segments' metadata is known in advance. It is written first, so that garbage collection can always find the files.
//!
//! Each attempt gets new segment and build ids, because a node may delete a failed attempt's files at any time.
//! The leader deletes nothing. It copies the segments of bundles, and those of Storage V3, whose LOB files have the
//! same names in all attempts and tasks.

use std::io;

use roost_machine::kv::Read;

use super::{JOBS, TASKS};
use crate::pb::common::SegmentState;
use crate::pb::store::{self, RestoreStage};
use crate::state::data::task::TaskView;
use crate::state::data::{history, segment, task};
use crate::state::engine::tables::{INDEXES, SEGMENT_INDEXES, SEGMENTS};
use crate::state::{ApplyError, CommandContext};

/// The `node` of a task that the leader copies.
pub const LEADER_NODE: i64 = -1;

pub(super) fn active_task(
    read: &dyn Read,
    job: i64,
    number: u64,
) -> io::Result<Option<(store::RestoreJob, store::RestoreTask)>> {
    let task = TASKS.get(read, &(job, number))?.filter(|task| !task.done);
    Ok(JOBS.get(read, &job)?.filter(|job| job.stage() == RestoreStage::Copying).zip(task))
}

/// Drops the segments of a task's latest attempt, so that garbage collection deletes their files.
pub(super) fn discard(ctx: &mut CommandContext<'_, '_>, task: &store::RestoreTask) -> io::Result<()> {
    task.copies.iter().try_for_each(|copy| discard_segment(ctx, copy.target))
}

pub(super) fn discard_segment(ctx: &mut CommandContext<'_, '_>, id: i64) -> io::Result<()> {
    let row = read_as_imported(ctx, id)?;
    match row.state() {
        SegmentState::Dropped => segment::write(ctx.txn, &row),
        _ => segment::drop_segment(ctx, row),
    }
}

/// Marks a hidden segment as flushed and queues the tasks it still needs, unless a client has dropped it.
pub(super) fn reveal(ctx: &mut CommandContext<'_, '_>, id: i64) -> Result<(), ApplyError> {
    let mut row = read_as_imported(ctx, id)?;
    if row.state() == SegmentState::Dropped {
        return Ok(segment::write(ctx.txn, &row)?);
    }
    row.set_state(SegmentState::Flushed);
    segment::write(ctx.txn, &row)?;
    for index in TaskView::new(ctx.txn).indexes(id)? {
        if task::is_indexable(&row) && INDEXES.get(ctx.txn, &(index.collection_id, index.index_id))?.is_some() {
            // Delete the row first, or `put_index` would subtract it from totals that never included it.
            SEGMENT_INDEXES.delete(ctx.txn, &(id, index.index_id));
            task::put_index(ctx.txn, &index)?;
        }
    }
    segment::emit_changed(ctx, &row);
    task::enqueue_next(ctx, &row)
}

/// Reads a segment with `importing` cleared. That flag keeps garbage collection from removing the record.
fn read_as_imported(ctx: &CommandContext<'_, '_>, id: i64) -> io::Result<store::Segment> {
    let row = SEGMENTS.require(ctx.txn, &id)?;
    Ok(history::joined(ctx, store::Segment { importing: false, ..row }))
}

//! Resets the tasks and indexes of a segment whose collection is undropped.

use std::io;

use roost_machine::kv::Txn;

use super::end::end;
use super::totals::{self, segment_indexes};
use crate::pb::common::IndexState;
use crate::pb::store::CompactionPlanState;
use crate::state::catalog::collection::undrop;
use crate::state::engine::tables::{SEGMENT_INDEXES, SEGMENT_TASKS, TASKS};
use crate::state::{ApplyError, CommandContext};

/// Ends tasks left over from before the drop. They refer to the old vchannel, whose segments no query node loads.
pub(crate) fn end_tasks(ctx: &mut CommandContext<'_, '_>, segment_id: i64) -> Result<(), ApplyError> {
    for (_, reference) in SEGMENT_TASKS.page(ctx.txn, &segment_id, None, usize::MAX)? {
        let task = TASKS.require(ctx.txn, &reference.id)?;
        end(ctx, &task, CompactionPlanState::Failed, Vec::new())?;
    }
    Ok(())
}

/// Adds the segment's finished indexes back to the totals. Unfinished ones are deleted, so that they are queued again.
pub(crate) fn revive_indexes(txn: &mut Txn<'_>, segment_id: i64) -> io::Result<()> {
    for row in segment_indexes(txn, segment_id)? {
        if !undrop::is_index_retained(txn, row.collection_id, row.index_id)? {
            continue;
        }
        // The drop already subtracted the row from the totals, and `put` would subtract an existing row again.
        SEGMENT_INDEXES.delete(txn, &(segment_id, row.index_id));
        if row.state() == IndexState::Finished {
            totals::put(txn, &row)?;
        }
    }
    Ok(())
}

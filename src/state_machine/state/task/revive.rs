//! The tasks and indexes of a segment that returns with its collection.

use std::io;

use roost_raft::kv::Txn;

use super::view::indexes_of;
use super::{outcome, totals};
use crate::pb::common::IndexState;
use crate::pb::store::CompactionPlanState;
use crate::state::collection::undrop;
use crate::state::context::{CommandContext, Refusal};
use crate::state::tables::{SEGMENT_INDEXES, SEGMENT_TASKS, TASKS};

/// Ends the tasks that have outlasted the drop. They name the old vchannel, whose segments no query node loads.
pub(in crate::state) fn end_tasks(ctx: &mut CommandContext<'_, '_>, segment_id: i64) -> Result<(), Refusal> {
    for (_, reference) in SEGMENT_TASKS.page(ctx.txn, &segment_id, None, usize::MAX)? {
        let task = TASKS.get(ctx.txn, &reference.id)?.ok_or_else(|| TASKS.missing(&reference.id))?;
        outcome::end(ctx, &task, CompactionPlanState::Failed, Vec::new())?;
    }
    Ok(())
}

/// Counts the segment's finished indexes again. The others lose their rows, so that they are ordered anew.
pub(in crate::state) fn revive_indexes(txn: &mut Txn<'_>, segment_id: i64) -> io::Result<()> {
    for built in indexes_of(txn, segment_id)? {
        if !undrop::is_index_kept(txn, built.collection_id, built.index_id)? {
            continue;
        }
        // The drop has subtracted the row, and `put` would subtract an existing one again.
        SEGMENT_INDEXES.delete(txn, &(segment_id, built.index_id));
        if built.state() == IndexState::Finished {
            totals::put(txn, &built)?;
        }
    }
    Ok(())
}

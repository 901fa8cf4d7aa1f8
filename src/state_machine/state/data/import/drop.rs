//! Drops the segments of a failed job, including their compaction results. Each batch resumes after `dropped_task`.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::tables::{IMPORT_JOBS, IMPORT_TASKS, OPEN_IMPORTS};
use super::{BatchOutcome, IMPORT_SEGMENT_BATCH};
use crate::pb::common::SegmentState;
use crate::pb::store::{self, ImportStage};
use crate::state::data::history;
use crate::state::data::segment;
use crate::state::engine::limits::test_scaled;
use crate::state::engine::tables::SEGMENTS;
use crate::state::{Apply, ApplyError, CommandContext, Event, Flags};

/// Drops the next batch of a failed job's segments.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DropImport {
    pub job: i64,
}

impl Apply for DropImport {
    const NAME: &'static str = "import_drop";
    type Reply = BatchOutcome;

    fn flags(&self) -> Flags {
        Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<BatchOutcome, ApplyError> {
        let has_failed = |job: &store::ImportJob| job.stage() == ImportStage::Failed;
        let Some(mut job) = IMPORT_JOBS.get(ctx.txn, &self.job)?.filter(has_failed) else {
            return Ok(BatchOutcome::Gone);
        };
        let mut budget = test_scaled(IMPORT_SEGMENT_BATCH);
        while let Some((_, task)) = IMPORT_TASKS.page(ctx.txn, &self.job, Some(&(self.job, job.dropped_task)), 1)?.pop()
        {
            // A task's segments have consecutive ids, one for each entry of `places`.
            for segment_id in (task.first_segment..).take(task.places.len()) {
                let mut stack = vec![segment_id];
                while let Some(segment_id) = stack.pop() {
                    let Some(row) = SEGMENTS.get(ctx.txn, &segment_id)? else { continue };
                    stack.extend(&row.compacted_to);
                    if !row.importing {
                        continue;
                    }
                    if budget == 0 {
                        IMPORT_JOBS.put(ctx.txn, &self.job, &job);
                        return Ok(BatchOutcome::More);
                    }
                    budget -= 1;
                    drop_hidden(ctx, row)?;
                }
            }
            job.dropped_task = task.id;
        }
        IMPORT_JOBS.put(ctx.txn, &self.job, &job);
        OPEN_IMPORTS.delete(ctx.txn, &self.job);
        ctx.events.push(Event::ImportsChanged { job: self.job });
        Ok(BatchOutcome::Done)
    }
}

impl fmt::Display for DropImport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "import drop {}", self.job)
    }
}

/// Drops a segment that was never visible.
fn drop_hidden(ctx: &mut CommandContext<'_, '_>, row: store::Segment) -> Result<(), ApplyError> {
    let row = history::joined(ctx, store::Segment { importing: false, ..row });
    match row.state() {
        SegmentState::Dropped => segment::write(ctx.txn, &row)?,
        _ => segment::drop_segment(ctx, row)?,
    }
    Ok(())
}

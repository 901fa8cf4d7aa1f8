//! Queues the segments of a finished import task for sorting and indexing. `task.released` counts those done.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::tables::{IMPORT_JOBS, IMPORT_TASKS};
use super::task::record_task_done;
use super::{BatchOutcome, IMPORT_SEGMENT_BATCH};
use crate::pb::common::SegmentState;
use crate::pb::store::{self, ImportStage};
use crate::state::data::segment;
use crate::state::data::task::enqueue_next;
use crate::state::engine::limits::test_scaled;
use crate::state::engine::tables::SEGMENTS;
use crate::state::{Apply, ApplyError, CommandContext, Event, Flags};

/// Queues the next batch of a finished task's segments for sorting and indexing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseImportTask {
    pub job: i64,
    pub task: i64,
}

impl Apply for ReleaseImportTask {
    const NAME: &'static str = "import_release";
    type Reply = BatchOutcome;

    fn flags(&self) -> Flags {
        Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<BatchOutcome, ApplyError> {
        let key = (self.job, self.task);
        let is_writing = |job: &store::ImportJob| job.stage() == ImportStage::Writing;
        let Some(mut job) = IMPORT_JOBS.get(ctx.txn, &self.job)?.filter(is_writing) else {
            return Ok(BatchOutcome::Gone);
        };
        let Some(mut task) = IMPORT_TASKS.get(ctx.txn, &key)?.filter(|task| task.writes && task.done) else {
            return Ok(BatchOutcome::Gone);
        };
        let released = task.released as usize;
        let total = task.places.len();
        if released >= total {
            return Ok(BatchOutcome::Gone);
        }
        let next = total.min(released.saturating_add(test_scaled(IMPORT_SEGMENT_BATCH)));
        for id in (task.first_segment..).skip(released).take(next - released) {
            let Some(mut row) = SEGMENTS.get(ctx.txn, &id)? else { continue };
            if row.state() != SegmentState::Importing {
                continue;
            }
            if row.rows == 0 && row.deleted_rows == 0 {
                segment::drop_segment(ctx, store::Segment { importing: false, ..row })?;
                continue;
            }
            row.set_state(SegmentState::Flushed);
            segment::write(ctx.txn, &row)?;
            enqueue_next(ctx, &row)?;
        }
        task.released = u32::try_from(next).unwrap_or(u32::MAX);
        IMPORT_TASKS.put(ctx.txn, &key, &task);
        ctx.events.push(Event::ImportsChanged { job: job.id });
        if next < total {
            return Ok(BatchOutcome::More);
        }
        record_task_done(&mut job);
        if job.tasks_left == 0 {
            job.set_stage(ImportStage::Building);
        }
        IMPORT_JOBS.put(ctx.txn, &job.id, &job);
        Ok(BatchOutcome::Done)
    }
}

impl fmt::Display for ReleaseImportTask {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "import release {} task={}", self.job, self.task)
    }
}

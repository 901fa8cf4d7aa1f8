//! Ends a copy task. After the last one, the job reveals its segments.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::copy::active_task;
use super::rows::save_job;
use super::{SnapshotOutcome, TASKS, restore_job};
use crate::pb::store::{self, RestoreStage};
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// A node has copied all files of this attempt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FinishCopy {
    pub job: i64,
    pub task: u64,
    pub attempt: i64,
}

impl Apply for FinishCopy {
    const NAME: &'static str = "finish_restore_task";
    type Reply = SnapshotOutcome;

    fn flags(&self) -> Flags {
        Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<SnapshotOutcome, ApplyError> {
        let active = active_task(ctx.txn, self.job, self.task)?
            .filter(|(_, task)| task.node != 0 && task.attempt == self.attempt && !task.awaits_trim());
        let Some((mut job, task)) = active else { return Ok(SnapshotOutcome::Gone) };
        job.copied_segments = job.copied_segments.saturating_add(task.sources.len() as u64);
        TASKS.put(ctx.txn, &(job.id, self.task), &store::RestoreTask { done: true, ..task });
        if job.copied_segments < job.segments {
            save_job(ctx, &job)?
        } else {
            restore_job::enter_stage(ctx, job, RestoreStage::Revealing)?
        }
        Ok(SnapshotOutcome::Done)
    }
}

impl fmt::Display for FinishCopy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "finish restore job={} task={} attempt={}", self.job, self.task, self.attempt)
    }
}

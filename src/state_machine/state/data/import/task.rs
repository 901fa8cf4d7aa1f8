//! The tasks of an import job. Only the result of the latest attempt counts, and only while the job is running. A scan
//! task counts the rows in files, and a write task (`task.writes`) writes them into segments. `places` are (vchannel,
//! partition) pairs: for a file, those that its rows hash to; for a write task, one per segment.

use super::tables::{IMPORT_JOBS, IMPORT_TASKS};
use crate::pb::store::{self, ImportStage};
use crate::state::{ApplyError, CommandContext};

/// A job id and a task id.
type TaskKey = (i64, i64);

impl store::ImportTask {
    /// Returns the id of the current attempt on its node.
    pub fn task_id(&self) -> i64 {
        if self.attempt_id == 0 { self.id } else { self.attempt_id }
    }

    /// Returns the number of rows that the scan counted in the task's files.
    pub fn scanned_rows(&self) -> i64 {
        self.files.iter().map(|file| file.rows).fold(0, i64::saturating_add)
    }
}

/// Returns the unfinished task with its job, if the job is in the task's stage.
pub(super) fn active_task(
    ctx: &CommandContext<'_, '_>,
    key: TaskKey,
) -> Result<Option<(store::ImportJob, store::ImportTask)>, ApplyError> {
    let Some(job) = IMPORT_JOBS.get(ctx.txn, &key.0)? else { return Ok(None) };
    let Some(task) = IMPORT_TASKS.get(ctx.txn, &key)?.filter(|task| !task.done) else { return Ok(None) };
    let stage = if task.writes { ImportStage::Writing } else { ImportStage::Scanning };
    Ok((job.stage() == stage).then_some((job, task)))
}

/// Counts a finished task, and clears earlier failures, because the job is making progress again.
pub(super) fn record_task_done(job: &mut store::ImportJob) {
    job.tasks_left = job.tasks_left.saturating_sub(1);
    job.failures = 0;
    job.failure.clear();
}

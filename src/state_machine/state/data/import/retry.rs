//! Counts a failed attempt of an import task, so that users see why the job is slow.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::ImportOutcome;
use super::tables::IMPORT_JOBS;
use crate::state::catalog::name;
use crate::state::data::task::truncate_reason;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// A task attempt has failed, and the leader will retry the task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetryImport {
    pub job: i64,
    pub reason: String,
}

impl Apply for RetryImport {
    const NAME: &'static str = "import_retry";
    type Reply = ImportOutcome;

    fn flags(&self) -> Flags {
        Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<ImportOutcome, ApplyError> {
        let Some(mut job) = IMPORT_JOBS.get(ctx.txn, &self.job)?.filter(|job| job.tasks_left > 0) else {
            return Ok(ImportOutcome::Gone);
        };
        job.failures = job.failures.saturating_add(1);
        job.failure = truncate_reason(&self.reason);
        IMPORT_JOBS.put(ctx.txn, &self.job, &job);
        Ok(ImportOutcome::Done)
    }
}

impl fmt::Display for RetryImport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "import retry {}: {}", self.job, name::escape(&self.reason))
    }
}

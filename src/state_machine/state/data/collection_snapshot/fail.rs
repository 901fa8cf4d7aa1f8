//! Records that the leader cannot complete its work on a snapshot.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{EXPORTS, JOBS, SNAPSHOTS, SnapshotOutcome, export_job, lifecycle, restore_job};
use crate::pb::store;
use crate::state::catalog::name;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Aborts a restore or an export whose files are not all copied yet, or a snapshot that waits for its flush.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailSnapshotJob {
    pub job: i64,
    pub reason: String,
}

impl Apply for FailSnapshotJob {
    const NAME: &'static str = "fail_restore";
    type Reply = SnapshotOutcome;

    fn flags(&self) -> Flags {
        Flags::FREES_SPACE | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<SnapshotOutcome, ApplyError> {
        if let Some(row) = SNAPSHOTS.get(ctx.txn, &self.job)?.filter(|row| row.is_flushing()) {
            lifecycle::give_up(ctx, row, &self.reason)?;
        } else if let Some(job) = EXPORTS.get(ctx.txn, &self.job)?.filter(|job| !job.has_ended()) {
            export_job::fail(ctx, job, &self.reason)?;
        } else if let Some(job) = JOBS.get(ctx.txn, &self.job)?.filter(store::RestoreJob::needs_snapshot) {
            restore_job::fail(ctx, job, &self.reason)?;
        } else {
            return Ok(SnapshotOutcome::Gone);
        }
        Ok(SnapshotOutcome::Done)
    }
}

impl fmt::Display for FailSnapshotJob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "fail restore job={}: {}", self.job, name::escape(&self.reason))
    }
}

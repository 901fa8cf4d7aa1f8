//! The leader's report of an export's progress. The last one completes the job.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{EXPORTS, SnapshotOutcome, export_job};
use crate::pb::store::ExportStage;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExportProgress {
    pub job: i64,
    pub files: u64,
    pub copied_files: u64,
    pub copied_bytes: u64,
    /// The metadata file is written.
    pub is_complete: bool,
}

impl Apply for ExportProgress {
    const NAME: &'static str = "report_snapshot_export";
    type Reply = SnapshotOutcome;

    fn flags(&self) -> Flags {
        Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<SnapshotOutcome, ApplyError> {
        let job = EXPORTS.get(ctx.txn, &self.job)?.filter(|job| !job.has_ended());
        let Some(mut job) = job else { return Ok(SnapshotOutcome::Gone) };
        // A new leader counts from the beginning.
        job.copied_files = job.copied_files.max(self.copied_files);
        job.files = self.files;
        job.copied_bytes = self.copied_bytes;
        if self.is_complete {
            export_job::end(ctx, job, ExportStage::Completed)?
        } else {
            EXPORTS.put(ctx.txn, &job.id, &job)
        }
        Ok(SnapshotOutcome::Done)
    }
}

impl fmt::Display for ExportProgress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "report export job={} files={} complete={}", self.job, self.copied_files, self.is_complete)
    }
}

//! Records the segment size of an import job, because apply must not depend on a node's settings.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::ImportOutcome;
use super::tables::IMPORT_JOBS;
use crate::pb::store::{self, ImportStage};
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Sets the size of a job's segments, before its rows are counted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SizeImport {
    pub job: i64,
    pub segment_bytes: i64,
}

impl Apply for SizeImport {
    const NAME: &'static str = "import_size";
    type Reply = ImportOutcome;

    fn flags(&self) -> Flags {
        Flags::empty()
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<ImportOutcome, ApplyError> {
        let is_scanning = |job: &store::ImportJob| job.stage() == ImportStage::Scanning;
        let Some(job) = IMPORT_JOBS.get(ctx.txn, &self.job)?.filter(is_scanning) else {
            return Ok(ImportOutcome::Gone);
        };
        IMPORT_JOBS.put(ctx.txn, &self.job, &store::ImportJob { segment_bytes: self.segment_bytes, ..job });
        Ok(ImportOutcome::Done)
    }
}

impl fmt::Display for SizeImport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "import size {} segment_bytes={}", self.job, self.segment_bytes)
    }
}

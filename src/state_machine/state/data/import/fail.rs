//! Fails an import job that has not ended, unless its commit has started.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::tables::IMPORT_JOBS;
use super::{ImportOutcome, end};
use crate::pb::store::ImportStage;
use crate::state::catalog::name;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Ends a job without making any rows visible. Operators also use it to abort a job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailImport {
    pub job: i64,
    pub reason: String,
}

impl Apply for FailImport {
    const NAME: &'static str = "import_fail";
    type Reply = ImportOutcome;

    fn flags(&self) -> Flags {
        Flags::FREES_SPACE | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<ImportOutcome, ApplyError> {
        let Some(job) = IMPORT_JOBS.get(ctx.txn, &self.job)?.filter(|job| !job.has_ended()) else {
            return Ok(ImportOutcome::Gone);
        };
        // Once a commit has started, neither a timeout nor an operator can cancel it.
        if job.stage() == ImportStage::Committing && end::dropped_reason(ctx.txn, &job)?.is_none() {
            return Ok(ImportOutcome::Gone);
        }
        end::set_failed(ctx, job, &self.reason)?;
        Ok(ImportOutcome::Done)
    }
}

impl fmt::Display for FailImport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "import fail {}: {}", self.job, name::escape(&self.reason))
    }
}

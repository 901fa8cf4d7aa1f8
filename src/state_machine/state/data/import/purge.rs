//! Deletes the records of a job that has left `OPEN_IMPORTS`. Its segments are kept.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::tables::{IMPORT_INPUTS, IMPORT_JOBS, IMPORT_KEYS, IMPORT_TASKS, OPEN_IMPORTS};
use super::{ImportOutcome, MAX_IMPORT_TASKS};
use crate::pb::store;
use crate::state::{Apply, ApplyError, CommandContext, Event, Flags};

/// Deletes the records of a job that ended long ago.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PurgeImport {
    pub job: i64,
}

impl Apply for PurgeImport {
    const NAME: &'static str = "import_forget";
    type Reply = ImportOutcome;

    fn flags(&self) -> Flags {
        Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<ImportOutcome, ApplyError> {
        let is_open = OPEN_IMPORTS.get(ctx.txn, &self.job)?.is_some();
        let may_go = |job: &store::ImportJob| !is_open && !job.is_kept_for_retries(ctx.now_ms);
        let Some(job) = IMPORT_JOBS.get(ctx.txn, &self.job)?.filter(may_go) else { return Ok(ImportOutcome::Gone) };
        if !job.idempotency_key.is_empty() {
            IMPORT_KEYS.delete(ctx.txn, &(job.collection_id, job.idempotency_key));
        }
        for (key, _) in IMPORT_TASKS.page(ctx.txn, &self.job, None, MAX_IMPORT_TASKS)? {
            IMPORT_TASKS.delete(ctx.txn, &key);
        }
        IMPORT_INPUTS.delete(ctx.txn, &self.job);
        IMPORT_JOBS.delete(ctx.txn, &self.job);
        ctx.events.push(Event::ImportsChanged { job: self.job });
        Ok(ImportOutcome::Done)
    }
}

impl fmt::Display for PurgeImport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "import forget {}", self.job)
    }
}

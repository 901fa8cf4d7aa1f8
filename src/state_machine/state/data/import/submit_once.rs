//! Starts an import job under an idempotency key.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::Submitted;
use super::keys::IdempotencyKey;
use super::submit::SubmitImport;
use super::tables::{IMPORT_JOBS, IMPORT_KEYS};
use crate::pb::store;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Begins an import, unless its key already has a job. The reply contains the id of the job in both cases.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubmitImportOnce {
    pub submit: SubmitImport,
    pub has_two_phases: bool,
    pub key: IdempotencyKey,
}

impl Apply for SubmitImportOnce {
    const NAME: &'static str = "import_submit_once";
    type Reply = Submitted;

    fn flags(&self) -> Flags {
        Flags::SINCE_13 | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Submitted, ApplyError> {
        let collection_id = self.submit.collection_id;
        if let Some(job) = self.key.find_job(ctx.txn, collection_id)?? {
            return Ok(Submitted { job });
        }
        let job_id = self.submit.start(ctx, self.has_two_phases)?.job;
        let IdempotencyKey { key, digest } = self.key.clone();
        let job = store::ImportJob { idempotency_key: key.clone(), ..IMPORT_JOBS.get_or_default(ctx.txn, &job_id)? };
        IMPORT_JOBS.put(ctx.txn, &job_id, &job);
        IMPORT_KEYS.put(ctx.txn, &(collection_id, key), &store::ImportKey { job_id, digest });
        Ok(Submitted { job: job_id })
    }
}

impl fmt::Display for SubmitImportOnce {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "import submit once collection={} files={}", self.submit.collection_id, self.submit.files.len())
    }
}

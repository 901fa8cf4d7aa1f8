//! Fails a two-phase job whose commit has not started. No WAL message is written, because only secondary clusters would
//! need it.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::two_phase::{find, invalid_state, record_event};
use super::{Done, end};
use crate::pb::store::{self, ImportStage};
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Milvus' reason for a job that its user has aborted.
const ABORTED: &str = "aborted by user";

/// The user aborts a two-phase job, which discards its rows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AbortImport {
    pub job: i64,
}

impl Apply for AbortImport {
    const NAME: &'static str = "import_abort";
    type Reply = Done;

    fn flags(&self) -> Flags {
        Flags::FREES_SPACE
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Done, ApplyError> {
        let job = find(ctx, self.job)?;
        if matches!(job.stage(), ImportStage::Committing | ImportStage::Completed) {
            let state = job.state().as_str_name();
            return Err(invalid_state(&job, &format!("in terminal/committed state {state}, abort not allowed")));
        }
        check_two_phase(&job)?;
        if !job.has_ended() {
            record_event(ctx, &job, "aborted")?;
            end::set_failed(ctx, job, ABORTED)?;
        }
        Ok(Done)
    }
}

impl fmt::Display for AbortImport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "import abort {}", self.job)
    }
}

fn check_two_phase(job: &store::ImportJob) -> Result<(), ApplyError> {
    if job.has_two_phases { Ok(()) } else { Err(invalid_state(job, "auto-commit, manual commit/abort not allowed")) }
}

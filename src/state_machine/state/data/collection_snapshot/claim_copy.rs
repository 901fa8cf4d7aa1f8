//! Starts an attempt of a copy task that the leader runs itself.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::copy::{LEADER_NODE, active_task};
use super::{AssignCopy, SnapshotOutcome};
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Gives a copy task to the leader. Its successors continue the same attempt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClaimCopy {
    pub job: i64,
    pub task: u64,
}

impl Apply for ClaimCopy {
    const NAME: &'static str = "claim_restore_task";
    type Reply = SnapshotOutcome;

    fn flags(&self) -> Flags {
        Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<SnapshotOutcome, ApplyError> {
        let ClaimCopy { job, task } = *self;
        if active_task(ctx.txn, job, task)?.is_some_and(|(_, task)| task.node == LEADER_NODE) {
            return Ok(SnapshotOutcome::Done);
        }
        AssignCopy { job, task, node: LEADER_NODE, node_revision: 0 }.begin_attempt(ctx)
    }
}

impl fmt::Display for ClaimCopy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "claim restore job={} task={}", self.job, self.task)
    }
}

//! Counts a failed attempt, and ends its task or returns it to the queue.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::fail::FailTask;
use super::{TaskOutcome, failure, queue};
use crate::pb::store::{self, TaskKind};
use crate::state::catalog::name;
use crate::state::engine::tables::TASKS;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailAttempt {
    pub id: i64,
    pub attempt: i64,
    pub reason: String,
    /// The node reports the failure as not retryable. Sorts are retried regardless.
    pub is_final: bool,
}

impl Apply for FailAttempt {
    const NAME: &'static str = "fail_attempt";
    type Reply = TaskOutcome;

    fn flags(&self) -> Flags {
        Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<TaskOutcome, ApplyError> {
        let is_current = |task: &store::Task| task.attempt == self.attempt && task.node != 0;
        let Some(task) = TASKS.get(ctx.txn, &self.id)?.filter(is_current) else { return Ok(TaskOutcome::Gone) };
        if queue::live_inputs(ctx.txn, &task)?.is_none() {
            return self.fail_task(ctx);
        }
        failure::record(ctx, &task, &self.reason)?;
        if self.is_final && task.kind() != TaskKind::Sort {
            return self.fail_task(ctx);
        }
        queue::requeue(ctx, &task, task.attempt);
        // Journal only at powers of two, so that a task that keeps failing does not displace all other events.
        if let Some(failure) = failure::for_task(ctx.txn, &task)?.filter(|failure| failure.count.is_power_of_two()) {
            failure::event(&task, "retrying", Some(&failure)).write(ctx)?;
        }
        Ok(TaskOutcome::Done)
    }
}

impl fmt::Display for FailAttempt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let FailAttempt { id, attempt, reason, is_final } = self;
        write!(f, "fail attempt {attempt} of work {id} is_final={is_final}: {}", name::escape(reason))
    }
}

impl FailAttempt {
    fn fail_task(&self, ctx: &mut CommandContext<'_, '_>) -> Result<TaskOutcome, ApplyError> {
        FailTask { id: self.id, attempt: self.attempt, reason: self.reason.clone() }.apply(ctx)
    }
}

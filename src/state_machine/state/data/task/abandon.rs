//! Aborts a compaction that no node has finished. A sort is mandatory, so it is requeued instead. While assigned, it
//! would block L0 compactions, which in turn block all other sorts.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::TaskOutcome;
use super::end::end;
use super::queue::{is_compaction, unassign};
use crate::pb::store::{self, CompactionPlanState, TaskKind};
use crate::state::engine::tables::TASKS;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Aborts a compaction or sort that no node has finished in several attempts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AbandonTask {
    pub id: i64,
    pub attempt: i64,
}

impl Apply for AbandonTask {
    const NAME: &'static str = "give_up_work";
    type Reply = TaskOutcome;

    fn flags(&self) -> Flags {
        Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<TaskOutcome, ApplyError> {
        let is_current = |task: &store::Task| task.attempt == self.attempt;
        let Some(task) = TASKS.get(ctx.txn, &self.id)?.filter(is_current) else { return Ok(TaskOutcome::Gone) };
        match task.kind() {
            TaskKind::Sort if task.node != 0 => unassign(ctx, &task),
            kind if is_compaction(kind) => end(ctx, &task, CompactionPlanState::Timeout, Vec::new())?,
            _ => return Ok(TaskOutcome::Gone),
        }
        Ok(TaskOutcome::Done)
    }
}

impl fmt::Display for AbandonTask {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "give up work {} attempt={}", self.id, self.attempt)
    }
}

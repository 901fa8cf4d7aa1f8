//! Records a failed task. A failed index build is not retried, and users see the reason. A sort is mandatory, so it is
//! retried. Statistics only speed up searches, so the leader requeues them much later. The inputs of a failed
//! compaction become available to other compactions.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::end::end;
use super::queue::live_inputs;
use super::{TaskOutcome, totals};
use crate::pb::common::IndexState;
use crate::pb::store::{self, CompactionPlanState, TaskKind};
use crate::state::catalog::name;
use crate::state::engine::tables::{SEGMENT_INDEXES, TASKS};
use crate::state::{Apply, ApplyError, CommandContext, Event, Flags};

/// The node reports that the task failed, or the task is no longer needed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailTask {
    pub id: i64,
    pub attempt: i64,
    pub reason: String,
}

impl Apply for FailTask {
    const NAME: &'static str = "fail_work";
    type Reply = TaskOutcome;

    fn flags(&self) -> Flags {
        Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<TaskOutcome, ApplyError> {
        let Some(task) = TASKS.get(ctx.txn, &self.id)?.filter(|task| task.attempt == self.attempt) else {
            return Ok(TaskOutcome::Gone);
        };
        let is_needed = live_inputs(ctx.txn, &task)?.is_some();
        if task.kind() == TaskKind::Sort && is_needed {
            return Ok(TaskOutcome::Done);
        }
        end(ctx, &task, CompactionPlanState::Failed, Vec::new())?;
        let key = (task.segment_id, task.index_id);
        if let Some(row) = SEGMENT_INDEXES.get(ctx.txn, &key)?.filter(|row| is_needed && row.build_id == task.id) {
            let state = IndexState::Failed.into();
            let fail_reason = self.reason.clone();
            totals::put(ctx.txn, &store::SegmentIndex { state, fail_reason, ..row })?;
            ctx.events.push(Event::TasksChanged { collection_id: task.collection_id });
        }
        Ok(TaskOutcome::Done)
    }
}

impl fmt::Display for FailTask {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "fail work {} attempt={}: {}", self.id, self.attempt, name::escape(&self.reason))
    }
}

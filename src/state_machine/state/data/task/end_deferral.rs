//! Records that all tasks of a deferred compaction have been queued.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::TaskOutcome;
use crate::pb::store;
use crate::state::engine::tables::COMPACTIONS;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// The leader has queued the tasks of this deferred compaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndDeferral {
    pub id: i64,
}

impl Apply for EndDeferral {
    const NAME: &'static str = "end_deferral";
    type Reply = TaskOutcome;

    fn flags(&self) -> Flags {
        Flags::empty()
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<TaskOutcome, ApplyError> {
        let Some(row) = COMPACTIONS.get(ctx.txn, &self.id)?.filter(|row| row.deferred.is_some()) else {
            return Ok(TaskOutcome::Gone);
        };
        COMPACTIONS.put(ctx.txn, &self.id, &store::Compaction { deferred: None, ..row });
        Ok(TaskOutcome::Done)
    }
}

impl fmt::Display for EndDeferral {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "end the deferral of compaction {}", self.id)
    }
}

//! Records how many rows a node has written so far, for the progress that users see.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::ImportOutcome;
use super::tables::IMPORT_TASKS;
use super::task::active_task;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Reports progress: a data node has written `rows` rows of a task so far.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdvanceImport {
    pub job: i64,
    pub task: i64,
    pub attempt: i64,
    pub rows: i64,
}

impl Apply for AdvanceImport {
    const NAME: &'static str = "import_advance";
    type Reply = ImportOutcome;

    fn flags(&self) -> Flags {
        Flags::empty()
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<ImportOutcome, ApplyError> {
        let key = (self.job, self.task);
        match active_task(ctx, key)? {
            Some((_, mut task)) if task.attempt == self.attempt => {
                task.rows = self.rows;
                IMPORT_TASKS.put(ctx.txn, &key, &task);
                Ok(ImportOutcome::Done)
            }
            _ => Ok(ImportOutcome::Gone),
        }
    }
}

impl fmt::Display for AdvanceImport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let AdvanceImport { job, task, attempt, rows } = self;
        write!(f, "import advance {job} task={task} attempt={attempt} rows={rows}")
    }
}

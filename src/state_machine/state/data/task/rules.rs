//! The settings that commands use to queue tasks. The leader replicates its values to keep apply deterministic.

use std::fmt;
use std::io;

use roost_machine::kv::Read;
use serde::{Deserialize, Serialize};

use super::Done;
use crate::pb::store;
use crate::state::engine::limits::MIN_INDEXED_ROWS;
use crate::state::engine::tables::TASK_RULES;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// The rules for tasks that are queued from now on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskRules {
    /// A segment with fewer rows gets no index.
    pub min_indexed_rows: i64,
    /// The number of files per pre-import (row counting) task.
    pub files_per_scan: u32,
    /// The maximum total file size of one import task.
    pub import_task_bytes: i64,
    /// The number of ids reserved for each imported value.
    pub ids_per_value: i64,
}

impl Default for TaskRules {
    /// The rules that apply until the Raft log has a `Configure` command. They must never change.
    fn default() -> Self {
        Self { min_indexed_rows: MIN_INDEXED_ROWS, files_per_scan: 2, import_task_bytes: 16 << 30, ids_per_value: 10 }
    }
}

impl Apply for TaskRules {
    const NAME: &'static str = "configure_tasks";
    type Reply = Done;

    fn flags(&self) -> Flags {
        Flags::empty()
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Done, ApplyError> {
        let Self { min_indexed_rows, files_per_scan, import_task_bytes, ids_per_value } = *self;
        let row = store::TaskRules { min_indexed_rows, files_per_scan, import_task_bytes, ids_per_value };
        TASK_RULES.put(ctx.txn, &(), &row);
        Ok(Done)
    }
}

impl fmt::Display for TaskRules {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "configure tasks {self:?}")
    }
}

impl TaskRules {
    /// Returns the rules in force. All numbers are positive.
    pub(crate) fn read(read: &dyn Read) -> io::Result<Self> {
        let Some(row) = TASK_RULES.get(read, &())? else { return Ok(Self::default()) };
        Ok(Self {
            min_indexed_rows: row.min_indexed_rows.max(1),
            files_per_scan: row.files_per_scan.max(1),
            import_task_bytes: row.import_task_bytes.max(1),
            ids_per_value: row.ids_per_value.max(1),
        })
    }
}

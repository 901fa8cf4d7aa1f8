//! Cancels a caller's broadcast task.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{Abandoned, task};
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Proposed by the leader: cancels a task from `Submit` that has not begun.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AbandonBroadcast {
    pub id: i64,
}

impl Apply for AbandonBroadcast {
    const NAME: &'static str = "abandon_broadcast";
    type Reply = Abandoned;

    fn flags(&self) -> Flags {
        Flags::FREES_SPACE
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Abandoned, ApplyError> {
        match task::get_pending(ctx.txn, self.id)? {
            Some(row) if !row.begun && !row.own => {
                task::remove(ctx, &row)?;
                Ok(Abandoned { changed: true })
            }
            _ => Ok(Abandoned { changed: false }),
        }
    }
}

impl fmt::Display for AbandonBroadcast {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "abandon broadcast id={}", self.id)
    }
}

//! Turns a delivered broadcast task into a tombstone.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{Finished, task};
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Proposed by the leader when every vchannel has acknowledged and all callbacks have run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FinishBroadcast {
    pub id: i64,
}

impl Apply for FinishBroadcast {
    const NAME: &'static str = "finish_broadcast";
    type Reply = Finished;

    fn flags(&self) -> Flags {
        Flags::FREES_SPACE | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Finished, ApplyError> {
        match task::get_pending(ctx.txn, self.id)? {
            Some(row) if row.unacked() == 0 => {
                task::make_tombstone(ctx, row)?;
                Ok(Finished { changed: true })
            }
            _ => Ok(Finished { changed: false }),
        }
    }
}

impl fmt::Display for FinishBroadcast {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "finish broadcast id={}", self.id)
    }
}

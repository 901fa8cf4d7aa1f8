//! Deletes the tombstones of broadcast tasks.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{Swept, task};
use crate::pb::store::BroadcastState;
use crate::state::engine::tables::BROADCASTS;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Proposed by the leader: deletes finished tasks. Unfinished tasks are skipped.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SweepBroadcasts {
    pub ids: Vec<i64>,
}

impl Apply for SweepBroadcasts {
    const NAME: &'static str = "sweep_broadcasts";
    type Reply = Swept;

    fn flags(&self) -> Flags {
        Flags::FREES_SPACE | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Swept, ApplyError> {
        task::check_batch_size(&self.ids)?;
        let mut count = 0;
        for &id in &self.ids {
            if BROADCASTS.get(ctx.txn, &id)?.is_some_and(|row| row.state() == BroadcastState::Tombstone) {
                task::delete_tombstone(ctx, id)?;
                count += 1;
            }
        }
        Ok(Swept { count })
    }
}

impl fmt::Display for SweepBroadcasts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "sweep broadcasts ids={:?}", self.ids)
    }
}

//! Marks broadcast tasks as begun, after which they cannot be cancelled.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{Begun, lock, task};
use crate::state::engine::tables::BROADCASTS;
use crate::state::{Apply, ApplyError, CommandContext, Event, Flags};

/// Proposed by the leader before it appends any message of these tasks. Tasks that cannot start yet are skipped.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BeginBroadcasts {
    pub ids: Vec<i64>,
}

impl Apply for BeginBroadcasts {
    const NAME: &'static str = "begin_broadcasts";
    type Reply = Begun;

    fn flags(&self) -> Flags {
        Flags::FREES_SPACE | Flags::long_running_if_many(self.ids.len())
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Begun, ApplyError> {
        task::check_batch_size(&self.ids)?;
        let mut begun = Vec::with_capacity(self.ids.len());
        for &id in &self.ids {
            let Some(mut row) = task::get_pending(ctx.txn, id)? else { continue };
            if !row.begun {
                if row.awaits_flush || lock::find_blocker(ctx.txn, &row)?.is_some() {
                    continue;
                }
                row.begun = true;
                BROADCASTS.put(ctx.txn, &id, &row);
                ctx.events.push(Event::BroadcastChanged { id });
            }
            begun.push(id);
        }
        Ok(Begun { ids: begun })
    }
}

impl fmt::Display for BeginBroadcasts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "begin broadcasts ids={:?}", self.ids)
    }
}

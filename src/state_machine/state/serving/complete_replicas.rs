//! Ends the wait of a load request for its new replicas.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::Recorded;
use super::load::row::is_load_current;
use crate::state::engine::tables::SERVINGS;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Proposed by the leader once the replicas added by a load can serve. `load_ts` is as in `RecordServing`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompleteReplicas {
    pub collection_id: i64,
    pub load_ts: u64,
}

impl Apply for CompleteReplicas {
    const NAME: &'static str = "complete_replicas";
    type Reply = Recorded;

    fn flags(&self) -> Flags {
        Flags::empty()
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Recorded, ApplyError> {
        let CompleteReplicas { collection_id, load_ts } = *self;
        let mut row = SERVINGS.get_or_default(ctx.txn, &collection_id)?;
        let changed = !row.awaited_replicas.is_empty() && is_load_current(ctx.txn, collection_id, load_ts)?;
        if changed {
            row.awaited_replicas.clear();
            SERVINGS.put(ctx.txn, &collection_id, &row);
        }
        Ok(Recorded { changed })
    }
}

impl fmt::Display for CompleteReplicas {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "complete replicas collection={}", self.collection_id)
    }
}

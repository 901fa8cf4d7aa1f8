//! Takes a collection that nobody searches off the query nodes.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::Recorded;
use super::load::row::is_load_current;
use crate::pb::store::Residency;
use crate::state::engine::tables::SERVINGS;
use crate::state::{Apply, ApplyError, CommandContext, Event, Flags};

/// Makes a collection idle, unless a load request is pending. `load_ts` is as in `RecordServing`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseIdle {
    pub collection_id: i64,
    pub load_ts: u64,
}

impl Apply for ReleaseIdle {
    const NAME: &'static str = "release_idle";
    type Reply = Recorded;

    fn flags(&self) -> Flags {
        Flags::empty()
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Recorded, ApplyError> {
        let ReleaseIdle { collection_id, load_ts } = *self;
        let mut row = SERVINGS.get_or_default(ctx.txn, &collection_id)?;
        let changed = !row.is_idle() && !row.has_pending_load() && is_load_current(ctx.txn, collection_id, load_ts)?;
        if changed {
            row.set_residency(Residency::Idle);
            for replica in &mut row.replicas {
                replica.delegators.clear();
            }
            row.clear_unserved();
            SERVINGS.put(ctx.txn, &collection_id, &row);
            ctx.events.extend([Event::ServingChanged { collection_id }, Event::DelegatorWithdrawn]);
        }
        Ok(Recorded { changed })
    }
}

impl fmt::Display for ReleaseIdle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "release idle collection={}", self.collection_id)
    }
}

//! Brings an idle collection back to the query nodes.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::Recorded;
use crate::pb::store;
use crate::pb::store::Residency;
use crate::state::engine::tables::{LOADS, SERVINGS};
use crate::state::{Apply, ApplyError, CommandContext, Event, Flags};

/// Begins to load an idle collection again. `ts` is later than the version of any data on query nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WakeCollection {
    pub collection_id: i64,
    pub ts: u64,
}

impl Apply for WakeCollection {
    const NAME: &'static str = "wake_collection";
    type Reply = Recorded;

    fn flags(&self) -> Flags {
        Flags::empty()
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Recorded, ApplyError> {
        let WakeCollection { collection_id, ts } = *self;
        let mut row = SERVINGS.get_or_default(ctx.txn, &collection_id)?;
        let Some(load) = LOADS.get(ctx.txn, &collection_id)?.filter(|_| row.is_idle()) else {
            return Ok(Recorded { changed: false });
        };
        row.set_residency(Residency::Waking);
        SERVINGS.put(ctx.txn, &collection_id, &row);
        // Data that survived the release has missed changes. To a new load it is a leftover, which is never reused.
        LOADS.put(ctx.txn, &collection_id, &store::Load { created_ts: ts, is_adopted: false, ..load });
        ctx.events.push(Event::ServingChanged { collection_id });
        Ok(Recorded { changed: true })
    }
}

impl fmt::Display for WakeCollection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "wake collection={}", self.collection_id)
    }
}

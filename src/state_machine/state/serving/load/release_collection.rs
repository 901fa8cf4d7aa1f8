//! Releases a collection.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::Released;
use super::row::remove;
use crate::state::catalog::collection;
use crate::state::engine::tables::LOADS;
use crate::state::{Apply, ApplyError, CommandContext, Event, Flags};

/// Idempotent: releasing a collection that is not loaded succeeds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseCollection {
    pub collection_id: i64,
}

impl Apply for ReleaseCollection {
    const NAME: &'static str = "release_collection";
    type Reply = Released;

    fn flags(&self) -> Flags {
        // The index of a loaded collection can only be dropped after a release.
        Flags::CATALOG | Flags::FREES_SPACE | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Released, ApplyError> {
        let collection = collection::find_by_id(ctx.txn, self.collection_id)?;
        let changed = LOADS.get(ctx.txn, &collection.id)?.is_some();
        if changed {
            remove(ctx.txn, collection.id)?;
            ctx.events.push(Event::LoadEnded { collection_id: collection.id });
        }
        Ok(Released { changed })
    }
}

impl fmt::Display for ReleaseCollection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "release collection={}", self.collection_id)
    }
}

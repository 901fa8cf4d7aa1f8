//! Truncates a collection: records the timestamp before which all entities count as deleted.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{find, revision};
use crate::state::catalog::name;
use crate::state::data::collection_snapshot;
use crate::state::data::history;
use crate::state::engine::reply::CollectionAltered;
use crate::state::{Apply, ApplyError, CommandContext, Event, Flags};

/// Marks all entities that were written before `ts` as deleted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TruncateCollection {
    /// Empty means the default database.
    pub database: String,
    pub collection: String,
    pub ts: u64,
}

impl Apply for TruncateCollection {
    const NAME: &'static str = "truncate_collection";
    type Reply = CollectionAltered;

    fn flags(&self) -> Flags {
        Flags::CATALOG | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<CollectionAltered, ApplyError> {
        let mut row = find(ctx, &self.database, &self.collection)?;
        let changed = row.truncated_ts < self.ts;
        if changed {
            row.truncated_ts = self.ts;
            history::on_collection_changing(ctx, &row)?;
            revision::save(ctx, &mut row);
            let database_id = row.database_id;
            let collection_id = row.id;
            let name = row.name.clone();
            ctx.events.push(Event::CollectionTruncated { database_id, collection_id, name });
            collection_snapshot::on_target_truncated(ctx, collection_id)?;
        }
        Ok(CollectionAltered { collection_id: row.id, changed })
    }
}

impl fmt::Display for TruncateCollection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let database = name::database_or_default(&self.database);
        let collection = name::escape(&self.collection);
        write!(f, "truncate collection {}.{collection} ts={}", name::escape(database), self.ts)
    }
}

//! Drops a collection. Its name and quota are released immediately. If a WAL knows the collection, its last
//! writes are saved first (`closing`). One entry then deletes a small collection. For a large one, the leader proposes
//! further batches, and the row stays in state Dropping until the last.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::closing::CLOSING;
use super::erase::erase_batch;
use super::{creator, lookup, undrop};
use crate::error::Rejection;
use crate::pb::store;
use crate::state::catalog::{alias, channel, database, file_resource, name, totals};
use crate::state::data::collection_snapshot;
use crate::state::engine::reply::CollectionDropped;
use crate::state::engine::tables::{COLLECTION_NAMES, COLLECTIONS, DATABASE_COLLECTIONS, DROPPING};
use crate::state::serving::load;
use crate::state::streaming::broadcast::outbox::{self, DropMessage};
use crate::state::{Apply, ApplyError, CommandContext, Event, Flags, access};

/// Idempotent: dropping a missing collection succeeds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DropCollection {
    /// Empty means the default database.
    pub database: String,
    pub name: String,
}

impl Apply for DropCollection {
    const NAME: &'static str = "drop_collection";
    type Reply = CollectionDropped;

    fn flags(&self) -> Flags {
        Flags::CATALOG | Flags::FREES_SPACE | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<CollectionDropped, ApplyError> {
        let noop = CollectionDropped { collection_id: None };
        let Some(database) = database::lookup(ctx.txn, &self.database)? else { return Ok(noop) };
        if alias::resolve(ctx.txn, database.id, &self.name)?.is_some() {
            return Err(Rejection::DropViaAlias { alias: self.name.clone() }.into());
        }
        let Some(mut row) = lookup(ctx.txn, database.id, &self.name)? else { return Ok(noop) };
        if row.aliases > 0 {
            let aliases = alias::list(ctx.txn, &row)?;
            return Err(Rejection::DropWithAliases { collection: row.name, aliases }.into());
        }
        let store::Collection { id, database_id, .. } = row;
        let is_closing = announce_and_retain(ctx, &database.name, &row)?;
        file_resource::release(ctx, &row)?;
        totals::remove_capacity(ctx.txn, row.partitions.into(), row.shards)?;
        totals::remove_collection(ctx.txn)?;
        creator::release(ctx.txn, &row.created_by)?;
        database::remove_collection(ctx.txn, database_id)?;
        COLLECTION_NAMES.delete(ctx.txn, &(database_id, row.name.clone()));
        DATABASE_COLLECTIONS.delete(ctx.txn, &(database_id, id));
        row.state = store::CollectionState::Dropping.into();
        if is_closing {
            load::remove(ctx.txn, id)?;
            // As in Milvus, the next collection may take its pchannels.
            channel::release(ctx.txn, &row.pchannels)?;
            COLLECTIONS.put(ctx.txn, &id, &row);
        }
        if is_closing || erase_batch(ctx, &mut row)? {
            DROPPING.put(ctx.txn, &(database_id, id), &store::Present {});
        }
        collection_snapshot::on_collection_dropped(ctx, id)?;
        access::delete_object_grants(ctx, name::database_or_default(&self.database), &row.name)?;
        ctx.events.push(Event::CollectionDropped { database_id, collection_id: id, name: row.name });
        Ok(CollectionDropped { collection_id: Some(id) })
    }
}

/// Queues the drop's message, and keeps the definition for an undrop. Returns whether the collection is now closing.
fn announce_and_retain(
    ctx: &mut CommandContext<'_, '_>,
    database: &str,
    row: &store::Collection,
) -> Result<bool, ApplyError> {
    if !ctx.rules.closes_dropped_collections() {
        outbox::collection_dropped(ctx, row)?;
        undrop::retain_collection(ctx, database, row)?;
        return Ok(false);
    }
    // This comes first, because it must see a truncation that the drop's message cancels.
    undrop::retain_collection(ctx, database, row)?;
    let message = outbox::collection_dropped(ctx, row)?;
    let DropMessage::Held { broadcast_id } = message else {
        undrop::record_last_writes(ctx.txn, row, message == DropMessage::Needless)?;
        return Ok(false);
    };
    CLOSING.put(ctx.txn, &row.id, &store::ClosingCollection { broadcast_id, ..Default::default() });
    Ok(true)
}

impl fmt::Display for DropCollection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let database = name::escape(name::database_or_default(&self.database));
        let name = name::escape(&self.name);
        write!(f, "drop collection {database}.{name}")
    }
}

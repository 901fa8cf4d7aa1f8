//! Drops a collection. Its name and quota are released immediately. If a WAL knows the collection, its last
//! writes are saved first (`closing`). One entry then deletes a small collection. For a large one, the leader proposes
//! further batches, and the row stays in state Dropping until the last.

use std::fmt;
use std::io;

use serde::{Deserialize, Serialize};

use super::closing::{self, CLOSING};
use super::{creator, lookup, undrop};
use crate::error::Rejection;
use crate::pb::store;
use crate::state::access;
use crate::state::catalog::{alias, channel, database, file_resource, index, name, partition, totals};
use crate::state::data::{collection_snapshot, segment};
use crate::state::engine::context::{ApplyError, CommandContext, CommandResult};
use crate::state::engine::event::Event;
use crate::state::engine::limits::{ERASE_BATCH, test_scaled};
use crate::state::engine::reply::Reply;
use crate::state::engine::tables::{COLLECTION_NAMES, COLLECTIONS, DATABASE_COLLECTIONS, DROPPING};
use crate::state::serving::load;
use crate::state::streaming::broadcast::outbox::{self, DropMessage};

/// Idempotent: dropping a missing collection succeeds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DropCollection {
    /// Empty means the default database.
    pub database: String,
    pub name: String,
}

/// Deletes the next batch of a dropped collection's metadata. Succeeds if the collection is already deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EraseCollection {
    pub collection_id: i64,
}

/// The first apply version in which a drop may take several entries.
const BATCHED_DROP_SINCE: u32 = 4;

impl DropCollection {
    pub(crate) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> CommandResult {
        let noop = Reply::CollectionDropped { collection_id: None };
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
        let limit = if ctx.apply_version < BATCHED_DROP_SINCE { usize::MAX } else { test_scaled(ERASE_BATCH) };
        if is_closing {
            load::remove(ctx.txn, id)?;
            // As in Milvus, the next collection may take its pchannels.
            channel::release(ctx.txn, &row.pchannels)?;
            COLLECTIONS.put(ctx.txn, &id, &row);
        }
        if is_closing || erase(ctx, &mut row, limit)? {
            DROPPING.put(ctx.txn, &(database_id, id), &store::Present {});
        }
        collection_snapshot::on_collection_dropped(ctx, id)?;
        access::delete_object_grants(ctx, name::database_or_default(&self.database), &row.name)?;
        ctx.events.push(Event::CollectionDropped { database_id, collection_id: id, name: row.name });
        Ok(Reply::CollectionDropped { collection_id: Some(id) })
    }
}

/// Queues the drop's message, and keeps the definition for an undrop. Returns whether the collection is now closing.
fn announce_and_retain(
    ctx: &mut CommandContext<'_, '_>,
    database: &str,
    row: &store::Collection,
) -> Result<bool, ApplyError> {
    if ctx.apply_version < closing::SINCE {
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

impl EraseCollection {
    pub(super) fn apply(self, ctx: &mut CommandContext<'_, '_>) -> CommandResult {
        let dropping = i32::from(store::CollectionState::Dropping);
        let row = COLLECTIONS.get(ctx.txn, &self.collection_id)?.filter(|row| row.state == dropping);
        let more = match row {
            Some(row) if !closing::is_closing(ctx.txn, row.id)? => erase_next(ctx, row)?,
            _ => false,
        };
        Ok(Reply::CollectionErased { more })
    }
}

/// Erases one batch of a collection in state Dropping. Returns true if more remain.
pub(super) fn erase_next(ctx: &mut CommandContext<'_, '_>, mut row: store::Collection) -> io::Result<bool> {
    let more = erase(ctx, &mut row, test_scaled(ERASE_BATCH))?;
    if !more {
        DROPPING.delete(ctx.txn, &(row.database_id, row.id));
    }
    Ok(more)
}

/// Deletes up to `limit` each of segments, partitions and indexes, and finally the collection. Returns true if more
/// remain. Segments are only marked as dropped: their records stay until their files are deleted.
fn erase(ctx: &mut CommandContext<'_, '_>, row: &mut store::Collection, limit: usize) -> io::Result<bool> {
    load::remove(ctx.txn, row.id)?;
    let mut segments_left = false;
    if ctx.apply_version >= segment::SINCE {
        for vchannel in &row.vchannels {
            segments_left |= segment::drop_batch(ctx, vchannel, limit)?;
        }
    }
    partition::remove_batch(ctx.txn, row, limit)?;
    if segments_left || row.partitions > 0 || index::remove_batch(ctx.txn, row.id, limit)? {
        COLLECTIONS.put(ctx.txn, &row.id, row);
        return Ok(true);
    }
    if ctx.apply_version >= segment::SINCE {
        row.vchannels.iter().try_for_each(|vchannel| segment::delete_channel(ctx.txn, vchannel))?;
    }
    channel::release(ctx.txn, &row.pchannels)?;
    COLLECTIONS.delete(ctx.txn, &row.id);
    Ok(false)
}

impl fmt::Display for DropCollection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let database = name::database_or_default(&self.database).escape_debug();
        let name = self.name.escape_debug();
        write!(f, "drop collection {database}.{name}")
    }
}

impl fmt::Display for EraseCollection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "erase dropped collection id={}", self.collection_id)
    }
}

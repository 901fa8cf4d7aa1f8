//! Drops a collection. Its name and counts are free at once. If it has few parts, the same entry deletes them.
//! Otherwise the leader proposes further steps, and the row stays in state Dropping until the last one.

use std::fmt;
use std::io;

use serde::{Deserialize, Serialize};

use super::{creator, lookup, undrop};
use crate::error::Rejection;
use crate::pb::store;
use crate::state::broadcast::outbox;
use crate::state::context::{CommandContext, Outcome};
use crate::state::event::Event;
use crate::state::limits::{ERASED_ROWS, scaled};
use crate::state::reply::Reply;
use crate::state::tables::{COLLECTION_NAMES, COLLECTIONS, DATABASE_COLLECTIONS, DROPPING};
use crate::state::{
    access, alias, channel, collection_snapshot, database, file_resource, index, load, name, partition, segment, totals,
};

/// Idempotent: dropping a missing collection succeeds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DropCollection {
    /// Empty means the default database.
    pub database: String,
    pub name: String,
}

/// One further step of a drop. Succeeds if the collection is deleted already.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EraseCollection {
    pub collection_id: i64,
}

/// The first apply version in which a drop may take several entries.
const STEPS_SINCE: u32 = 4;

impl DropCollection {
    pub(in crate::state) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Outcome {
        let gone = Reply::CollectionDropped { collection_id: None };
        let Some(database) = database::lookup(ctx.txn, &self.database)? else { return Ok(gone) };
        if alias::target(ctx.txn, database.id, &self.name)?.is_some() {
            return Err(Rejection::DropViaAlias { alias: self.name.clone() }.into());
        }
        let Some(mut row) = lookup(ctx.txn, database.id, &self.name)? else { return Ok(gone) };
        if row.aliases > 0 {
            let aliases = alias::of(ctx.txn, &row)?;
            return Err(Rejection::DropWithAliases { collection: row.name, aliases }.into());
        }
        let store::Collection { id, database_id, .. } = row;
        outbox::collection_dropped(ctx, &row)?;
        undrop::keep_collection(ctx, &database.name, &row)?;
        file_resource::release(ctx, &row)?;
        totals::remove_capacity(ctx.txn, row.partitions.into(), row.shards)?;
        totals::remove_collection(ctx.txn)?;
        creator::remove(ctx.txn, &row.created_by)?;
        database::remove_collection(ctx.txn, database_id)?;
        COLLECTION_NAMES.delete(ctx.txn, &(database_id, row.name.clone()));
        DATABASE_COLLECTIONS.delete(ctx.txn, &(database_id, id));
        row.state = store::CollectionState::Dropping.into();
        let most = if ctx.apply_version < STEPS_SINCE { usize::MAX } else { scaled(ERASED_ROWS) };
        if erase(ctx, &mut row, most)? {
            DROPPING.put(ctx.txn, &(database_id, id), &store::Present {});
        }
        collection_snapshot::collection_dropped(ctx, id)?;
        access::delete_object_grants(ctx, name::database_or_default(&self.database), &row.name)?;
        ctx.events.push(Event::CollectionDropped { database_id, collection_id: id, name: row.name });
        Ok(Reply::CollectionDropped { collection_id: Some(id) })
    }
}

impl EraseCollection {
    pub(super) fn apply(self, ctx: &mut CommandContext<'_, '_>) -> Outcome {
        let dropping = i32::from(store::CollectionState::Dropping);
        let row = COLLECTIONS.get(ctx.txn, &self.collection_id)?.filter(|row| row.state == dropping);
        let Some(mut row) = row else { return Ok(Reply::CollectionErased { more: false }) };
        let more = erase(ctx, &mut row, scaled(ERASED_ROWS))?;
        if !more {
            DROPPING.delete(ctx.txn, &(row.database_id, row.id));
        }
        Ok(Reply::CollectionErased { more })
    }
}

/// Deletes up to `most` parts of each kind, and finally the collection itself. Returns true if some parts are left.
/// Segments are only marked as dropped: their records stay until their files are deleted.
fn erase(ctx: &mut CommandContext<'_, '_>, row: &mut store::Collection, most: usize) -> io::Result<bool> {
    load::remove(ctx.txn, row.id)?;
    let mut segments_left = false;
    if ctx.apply_version >= segment::SINCE {
        for vchannel in &row.vchannels {
            segments_left |= segment::drop_some(ctx, vchannel, most)?;
        }
    }
    partition::remove_some(ctx.txn, row, most)?;
    if segments_left || row.partitions > 0 || index::remove_some(ctx.txn, row.id, most)? {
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
        let (database, name) = (name::database_or_default(&self.database).escape_debug(), self.name.escape_debug());
        write!(f, "drop collection {database}.{name}")
    }
}

impl fmt::Display for EraseCollection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "erase dropped collection id={}", self.collection_id)
    }
}

//! Deletes a dropped collection's metadata in bounded batches.

use std::{fmt, io};

use serde::{Deserialize, Serialize};

use super::closing;
use crate::pb::store;
use crate::state::catalog::{channel, index, partition};
use crate::state::data::segment;
use crate::state::engine::limits::{ERASE_BATCH, test_scaled};
use crate::state::engine::reply::CollectionErased;
use crate::state::engine::tables::{COLLECTIONS, DROPPING};
use crate::state::serving::load;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Deletes the next batch of a dropped collection's metadata. Succeeds if the collection is already deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EraseCollection {
    pub collection_id: i64,
}

impl Apply for EraseCollection {
    const NAME: &'static str = "erase_collection";
    type Reply = CollectionErased;

    fn flags(&self) -> Flags {
        Flags::FREES_SPACE | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<CollectionErased, ApplyError> {
        let dropping = i32::from(store::CollectionState::Dropping);
        let row = COLLECTIONS.get(ctx.txn, &self.collection_id)?.filter(|row| row.state == dropping);
        let more = match row {
            Some(row) if !closing::is_closing(ctx.txn, row.id)? => erase_next(ctx, row)?,
            _ => false,
        };
        Ok(CollectionErased { more })
    }
}

/// Erases one batch of a collection in state Dropping. Returns true if more remain.
pub(super) fn erase_next(ctx: &mut CommandContext<'_, '_>, mut row: store::Collection) -> io::Result<bool> {
    let more = erase_batch(ctx, &mut row)?;
    if !more {
        DROPPING.delete(ctx.txn, &(row.database_id, row.id));
    }
    Ok(more)
}

/// Deletes a batch each of segments, partitions and indexes, and finally the collection. Returns true if more
/// remain. Segments are only marked as dropped: their records stay until their files are deleted.
pub(super) fn erase_batch(ctx: &mut CommandContext<'_, '_>, row: &mut store::Collection) -> io::Result<bool> {
    let limit = test_scaled(ERASE_BATCH);
    load::remove(ctx.txn, row.id)?;
    let mut segments_left = false;
    if ctx.rules.has_segments() {
        for vchannel in &row.vchannels {
            segments_left |= segment::drop_batch(ctx, vchannel, limit)?;
        }
    }
    partition::remove_batch(ctx.txn, row, limit)?;
    if segments_left || row.partitions > 0 || index::remove_batch(ctx.txn, row.id, limit)? {
        COLLECTIONS.put(ctx.txn, &row.id, row);
        return Ok(true);
    }
    if ctx.rules.has_segments() {
        row.vchannels.iter().try_for_each(|vchannel| segment::delete_channel(ctx.txn, vchannel))?;
    }
    channel::release(ctx.txn, &row.pchannels)?;
    COLLECTIONS.delete(ctx.txn, &row.id);
    Ok(false)
}

impl fmt::Display for EraseCollection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "erase dropped collection id={}", self.collection_id)
    }
}

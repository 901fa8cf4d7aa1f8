//! Starts an undrop, which recovers a dropped collection. All preconditions are checked before any segment is moved.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{DEFINITIONS, DROPPED, UndropView, advance, publish, transition};
use crate::error::Rejection;
use crate::pb::store::{self, DroppedState};
use crate::state::catalog::{channel, name};
use crate::state::engine::limits::DdlLimits;
use crate::state::engine::reply::CollectionCreated;
use crate::state::engine::wording;
use crate::state::streaming::orphan;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Starts to undrop a collection. A collection with few segments is restored by this command alone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UndropCollection {
    pub collection_id: i64,
    pub name: String,
    /// Hybrid timestamp of the request.
    pub ts: u64,
    pub limits: DdlLimits,
}

impl Apply for UndropCollection {
    const NAME: &'static str = "undrop_collection";
    type Reply = CollectionCreated;

    fn flags(&self) -> Flags {
        Flags::CATALOG | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<CollectionCreated, ApplyError> {
        name::check_collection(&self.name)?;
        let id = self.collection_id;
        let mut row = find_restorable(ctx, id)?;
        let mut collection = DEFINITIONS.require(ctx.txn, &id)?;
        row.new_name.clone_from(&self.name);
        row.returned_ts = self.ts;
        row.failure.clear();
        wording::delete(ctx.txn, &DROPPED.key(&id))?;

        let dry_run = ctx.txn.savepoint();
        publish::reserve(ctx, &row, &collection, &self.limits)?;
        ctx.txn.rollback(dry_run);

        let channels = channel::choose_for_undrop(ctx, &collection)?;
        if ctx.rules.undrop_avoids_orphans() {
            check_orphans(ctx, &collection, &channels)?;
        }
        collection.vchannels = channels.vchannels;
        collection.pchannels = channels.pchannels;
        collection.start_positions.clear();
        DEFINITIONS.put(ctx.txn, &id, &collection);
        transition(ctx.txn, &mut row, DroppedState::Returning);
        advance::restore_batch(ctx, row, &self.limits)?;
        Ok(CollectionCreated { collection_id: id, existed: false })
    }
}

/// Orphans are vchannels created after the restored backup. All must be known, so that the undrop avoids their WALs.
fn check_orphans(
    ctx: &CommandContext<'_, '_>,
    collection: &store::Collection,
    channels: &channel::Allocation,
) -> Result<(), ApplyError> {
    let reason = if orphan::may_have_unknown(ctx.txn)? {
        orphan::NOT_REPLAYED
    } else if channels.vchannels.len() < collection.vchannels.len() {
        "too many WALs have it from an undrop after the restored backup; pause and then release garbage collection, \
         which drops it there, and try again"
    } else {
        return Ok(());
    };
    Err(Rejection::invalid(format!("collection {} cannot get new channels: {reason}", collection.id)).into())
}

/// Returns the dropped collection's row, or a rejection if it cannot be undropped now.
fn find_restorable(ctx: &CommandContext<'_, '_>, id: i64) -> Result<store::DroppedCollection, ApplyError> {
    let Some(row) = DROPPED.get(ctx.txn, &id)? else {
        return Err(Rejection::CollectionIdNotFound { id }.context("no such dropped collection is kept").into());
    };
    let reason = match row.state() {
        DroppedState::Kept => match UndropView::new(ctx.txn).pending_drop_reason(id)? {
            Some(reason) => format!("the drop of collection {id} has not ended: {reason}; try again later"),
            None => return Ok(row),
        },
        DroppedState::Expired => format!("too late: garbage collection has begun to delete collection {id}"),
        DroppedState::Returning | DroppedState::Leaving => format!("another undrop of collection {id} is running"),
        DroppedState::Returned => format!("collection {id} was brought back already"),
    };
    Err(Rejection::invalid(reason).into())
}

impl fmt::Display for UndropCollection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "undrop collection id={} as {}", self.collection_id, name::escape(&self.name))
    }
}

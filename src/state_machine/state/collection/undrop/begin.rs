//! The operator's command. Everything that can refuse it is checked before a segment moves.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{DEFINITIONS, DROPPED, UndropView, enter, publish, step};
use crate::error::Rejection;
use crate::pb::store::{self, DroppedState};
use crate::state::context::{CommandContext, Outcome, Refusal};
use crate::state::limits::Limits;
use crate::state::reply::Reply;
use crate::state::{channel, name, orphan, wording};

/// Begins to bring a dropped collection back. One with few segments exists at once.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UndropCollection {
    pub collection_id: i64,
    /// The name that it gets in its database.
    pub name: String,
    /// Hybrid timestamp of the request.
    pub ts: u64,
    pub limits: Limits,
}

impl UndropCollection {
    pub(in crate::state) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Outcome {
        name::collection_name(&self.name)?;
        let id = self.collection_id;
        let mut row = kept(ctx, id)?;
        let mut collection = DEFINITIONS.get(ctx.txn, &id)?.ok_or_else(|| DEFINITIONS.missing(&id))?;
        row.new_name.clone_from(&self.name);
        row.returned_ts = self.ts;
        row.failure.clear();
        wording::delete(ctx.txn, &DROPPED.key(&id))?;

        let trial = ctx.txn.mark();
        publish::claim(ctx, &row, &collection, &self.limits)?;
        ctx.txn.rollback(trial);

        let placed = channel::choose_again(ctx, &collection)?;
        if ctx.apply_version >= orphan::SINCE {
            check_free_of_orphans(ctx, &collection, &placed)?;
        }
        collection.vchannels = placed.vchannels;
        collection.pchannels = placed.pchannels;
        collection.start_positions.clear();
        DEFINITIONS.put(ctx.txn, &id, &collection);
        enter(ctx.txn, &mut row, DroppedState::Returning);
        step::bring_back(ctx, row, &self.limits)?;
        Ok(Reply::CollectionCreated { collection_id: id, existed: false })
    }
}

fn check_free_of_orphans(
    ctx: &CommandContext<'_, '_>,
    collection: &store::Collection,
    placed: &channel::Placed,
) -> Result<(), Refusal> {
    let why = if orphan::may_be_unknown(ctx.txn)? {
        "the streaming nodes have not replayed all WALs since the restore; try again later"
    } else if placed.vchannels.len() < collection.vchannels.len() {
        "too many WALs have it from an undrop after the restored backup; release garbage collection, which drops it \
         there, and try again"
    } else {
        return Ok(());
    };
    Err(Rejection::invalid(format!("collection {} cannot get new channels: {why}", collection.id)).into())
}

/// Returns the row of a collection that can be brought back now.
fn kept(ctx: &CommandContext<'_, '_>, id: i64) -> Result<store::DroppedCollection, Refusal> {
    let Some(row) = DROPPED.get(ctx.txn, &id)? else {
        return Err(Rejection::CollectionIdNotFound { id }.within("no such dropped collection is kept").into());
    };
    let refusal = match row.state() {
        DroppedState::Kept => match UndropView::new(ctx.txn).unsettled(id)? {
            Some(why) => format!("the drop of collection {id} has not ended: {why}; try again later"),
            None => return Ok(row),
        },
        DroppedState::Expired => format!("too late: garbage collection has begun to delete collection {id}"),
        DroppedState::Returning | DroppedState::Leaving => format!("another undrop of collection {id} is running"),
        DroppedState::Returned => format!("collection {id} was brought back already"),
    };
    Err(Rejection::invalid(refusal).into())
}

impl fmt::Display for UndropCollection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "undrop collection id={} as {}", self.collection_id, self.name.escape_debug())
    }
}

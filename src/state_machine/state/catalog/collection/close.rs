//! Lets the drop of a collection reach the WALs, after its flush. `closing` has the whole protocol.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::closing::{CLOSING, end, held_drop, term};
use crate::pb::store;
use crate::state::engine::reply::CollectionErased;
use crate::state::engine::tables::{BROADCASTS, COLLECTIONS};
use crate::state::streaming::broadcast::{BroadcastView, outbox};
use crate::state::{Apply, ApplyError, CommandContext, Event, Flags};

/// Proposed by the leader: releases the message of a drop. Does nothing if it is not held back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CloseCollection {
    pub collection_id: i64,
    /// False if the leader has given the flush up.
    pub is_flushed: bool,
}

impl Apply for CloseCollection {
    const NAME: &'static str = "close_collection";
    type Reply = CollectionErased;

    fn flags(&self) -> Flags {
        Flags::FREES_SPACE | Flags::LONG_RUNNING | Flags::SINCE_13
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<CollectionErased, ApplyError> {
        let id = self.collection_id;
        let Some(mut task) = held_drop(ctx.txn, id)? else { return Ok(CollectionErased { more: false }) };
        let collection = COLLECTIONS.require(ctx.txn, &id)?;
        if !self.is_flushed {
            outbox::cancel_for_drop(ctx, &collection, Some(task.id))?;
        }
        // The drop locks no name, so nothing else keeps it behind the collection's other messages.
        if !BroadcastView::new(ctx.txn).undelivered(id)?.is_empty() {
            return Ok(CollectionErased { more: true });
        }
        task.awaits_flush = false;
        BROADCASTS.put(ctx.txn, &task.id, &task);
        ctx.events.push(Event::BroadcastChanged { id: task.id });
        if self.is_flushed {
            let mut row = store::ClosingCollection { broadcast_id: task.id, ..Default::default() };
            for name in &collection.pchannels {
                row.terms.extend(term(ctx.txn, name)?.map(|term| (name.clone(), term)));
            }
            CLOSING.put(ctx.txn, &id, &row);
        } else {
            end(ctx, collection, false)?;
        }
        Ok(CollectionErased { more: false })
    }
}

impl fmt::Display for CloseCollection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "close dropped collection id={} flushed={}", self.collection_id, self.is_flushed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::testing::assert_stored_as;

    #[test]
    fn stored_bytes() {
        let command = CloseCollection { collection_id: 1, is_flushed: true };
        assert_stored_as(command, CollectionErased { more: false }, ["010a0d0201", "010d00"]);
    }
}

//! Sends CreateCollection for collections that predate the first streaming node, unless it is already pending.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::collection;
use super::outgoing::{control_channel, needs_backfill};
use crate::pb::store;
use crate::state::engine::tables::{COLLECTIONS, STREAMING};
use crate::state::streaming::broadcast::{Announced, task};
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Proposed by the leader: broadcasts CreateCollection for collections that predate the first streaming node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AnnounceCollections {
    pub ids: Vec<i64>,
    /// Whether this is the last batch.
    pub is_all: bool,
}

impl Apply for AnnounceCollections {
    const NAME: &'static str = "announce_collections";
    type Reply = Announced;

    fn flags(&self) -> Flags {
        Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Announced, ApplyError> {
        task::check_batch_size(&self.ids)?;
        let mut count = 0;
        let Some(control) = control_channel(ctx.txn)? else { return Ok(Announced { count }) };
        for &id in &self.ids {
            let Some(row) = COLLECTIONS.get(ctx.txn, &id)? else { continue };
            if needs_backfill(ctx, &row)? {
                collection::backfill_create(ctx, &control, &row)?;
                count += 1;
            }
        }
        if self.is_all {
            let streaming = STREAMING.get_or_default(ctx.txn, &())?;
            STREAMING.put(ctx.txn, &(), &store::Streaming { announced: true, ..streaming });
        }
        Ok(Announced { count })
    }
}

impl fmt::Display for AnnounceCollections {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "announce collections ids={:?} is_all={}", self.ids, self.is_all)
    }
}

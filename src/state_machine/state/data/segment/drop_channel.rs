//! Drops a vchannel and its segments (Milvus' DropVirtualChannel).

use std::fmt;
use std::io;

use serde::{Deserialize, Serialize};

use super::channel::{DROPPED_TS, LIVE_STATES, check_vchannel_name, collection_of, is_channel_live, put_checkpoint};
use super::{BatchOutcome, DROP_BATCH_SIZE, rows, state_key};
use crate::pb::msg::MsgPosition;
use crate::state::catalog::collection::{closing, undrop};
use crate::state::catalog::name;
use crate::state::engine::limits::test_scaled;
use crate::state::engine::table::KeyName;
use crate::state::engine::tables::{CHANNEL_SEGMENTS, SEGMENTS};
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Permanently drops the vchannel and all its segments.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DropChannel {
    pub vchannel: String,
}

impl Apply for DropChannel {
    const NAME: &'static str = "drop_vchannel";
    type Reply = BatchOutcome;

    fn flags(&self) -> Flags {
        Flags::IDEMPOTENT | Flags::FREES_SPACE | Flags::LONG_RUNNING
    }

    /// A repeated call drops segments again, because delayed calls may have added some since.
    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<BatchOutcome, ApplyError> {
        let vchannel = &self.vchannel;
        check_vchannel_name(vchannel)?;
        let collection_id = collection_of(vchannel).unwrap_or_default();
        // The end of the closing drops all shards together.
        if closing::is_closing(ctx.txn, collection_id)? {
            return Ok(BatchOutcome::Done);
        }
        if is_channel_live(ctx.txn, collection_id, vchannel)? {
            let dropped =
                MsgPosition { channel_name: vchannel.clone(), timestamp: DROPPED_TS, ..MsgPosition::default() };
            put_checkpoint(ctx.txn, vchannel, dropped);
        }
        if drop_batch(ctx, vchannel, test_scaled(DROP_BATCH_SIZE))? {
            Ok(BatchOutcome::More)
        } else {
            Ok(BatchOutcome::Done)
        }
    }
}

impl fmt::Display for DropChannel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "drop vchannel {}", name::escape(&self.vchannel))
    }
}

/// Drops up to `limit` live segments of a vchannel. Returns true if some may remain.
pub(crate) fn drop_batch(ctx: &mut CommandContext<'_, '_>, vchannel: &str, limit: usize) -> io::Result<bool> {
    let name = KeyName::from(vchannel.to_owned());
    let mut remaining = limit;
    for state in LIVE_STATES {
        let page = CHANNEL_SEGMENTS.page(ctx.txn, &(name.clone(), state_key(state)), None, remaining)?;
        for ((_, (_, id)), _) in &page {
            let row = SEGMENTS.require(ctx.txn, id)?;
            undrop::retain_segment(ctx, &row)?;
            rows::drop_segment(ctx, row)?;
        }
        remaining = remaining.saturating_sub(page.len());
        if remaining == 0 {
            return Ok(true);
        }
    }
    Ok(false)
}

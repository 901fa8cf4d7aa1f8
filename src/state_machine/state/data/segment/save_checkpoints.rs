//! Records how far streaming nodes have flushed their vchannels (Milvus' UpdateChannelCheckpoint).

use std::fmt;

use serde::{Deserialize, Serialize};

use super::channel::{
    check_owner, check_vchannel_name, collection_of, is_channel_live, is_dropped, is_initial, put_checkpoint,
};
use super::position::{WalPosition, is_message_id};
use super::{Done, sweep_channel};
use crate::state::catalog::name;
use crate::state::engine::tables::CHECKPOINTS;
use crate::state::streaming::wal_change;
use crate::state::{Apply, ApplyError, CommandContext, Event, Flags};

/// Sets vchannel checkpoints. Everything before a checkpoint is flushed, so the WAL may be truncated up to it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SaveCheckpoints {
    /// Server id of the streaming node that sends the checkpoints. It must own the vchannels' WALs.
    pub node: i64,
    /// The positions, by vchannel.
    pub positions: Vec<(String, WalPosition)>,
}

impl Apply for SaveCheckpoints {
    const NAME: &'static str = "save_checkpoints";
    type Reply = Done;

    fn flags(&self) -> Flags {
        // A checkpoint that passes a truncation drops segments.
        Flags::IDEMPOTENT | Flags::FREES_SPACE | Flags::LONG_RUNNING
    }

    /// Saves all checkpoints or none. On success the node truncates the WAL, even if another node owns it by then.
    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Done, ApplyError> {
        for (vchannel, position) in &self.positions {
            if vchannel.is_empty() || !is_message_id(&position.message_id, position.wal) {
                continue;
            }
            check_vchannel_name(vchannel)?;
            check_owner(ctx, vchannel, self.node)?;
            // A node goes on sending the reports of a WAL that it has closed.
            if !wal_change::has_left(ctx.txn, vchannel, position.wal)? {
                self.save(ctx, vchannel, position)?;
            }
        }
        Ok(Done)
    }
}

impl fmt::Display for SaveCheckpoints {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "save checkpoints node={}", self.node)?;
        for (vchannel, position) in &self.positions {
            write!(f, " {}={}", name::escape(vchannel), position.timestamp)?;
        }
        Ok(())
    }
}

impl SaveCheckpoints {
    fn save(
        &self,
        ctx: &mut CommandContext<'_, '_>,
        vchannel: &String,
        position: &WalPosition,
    ) -> Result<(), ApplyError> {
        let old = CHECKPOINTS.get(ctx.txn, vchannel)?.and_then(|row| row.position);
        let collection_id = collection_of(vchannel).unwrap_or_default();
        let should_update = match &old {
            Some(old) if is_dropped(old) => false,
            Some(old) if position.timestamp > old.timestamp => true,
            // CreateCollection may be in the WAL twice, and the later message may have been recorded first.
            Some(old) if is_initial(ctx.txn, collection_id, old)? => position.message_id != old.msg_id,
            Some(old) => position.timestamp == old.timestamp && position.message_id != old.msg_id,
            None => is_channel_live(ctx.txn, collection_id, vchannel)?,
        };
        if !should_update {
            return Ok(());
        }
        put_checkpoint(ctx.txn, vchannel, position.to_proto(vchannel));
        ctx.events.push(Event::CheckpointsChanged { collection_id });
        sweep_channel::on_checkpoint(ctx, vchannel, position.timestamp)?;
        Ok(())
    }
}

//! Records which vchannels have a broadcast task's message.

use std::collections::BTreeMap;
use std::fmt;

use roost_machine::injected_bug;
use serde::{Deserialize, Serialize};

use super::{Acked, on_ack, task};
use crate::error::Rejection;
use crate::state::catalog::name;
use crate::state::engine::limits::MAX_CHECKPOINT_BYTES;
use crate::state::engine::tables::BROADCASTS;
use crate::state::{Apply, ApplyError, CommandContext, Event, Flags};

/// Acknowledges that some vchannels have the message. Idempotent: a vchannel's first checkpoint wins.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AckBroadcast {
    pub id: i64,
    /// Vchannels with their encoded `streaming.AckedCheckpoint`.
    pub checkpoints: Vec<(String, Vec<u8>)>,
    /// Whether the last acknowledgement ends the task, because there are no callbacks.
    pub finish: bool,
}

impl Apply for AckBroadcast {
    const NAME: &'static str = "ack_broadcast";
    type Reply = Acked;

    fn flags(&self) -> Flags {
        // Acknowledging a truncation drops segments.
        Flags::FREES_SPACE | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Acked, ApplyError> {
        let id = self.id;
        let Some(mut row) = BROADCASTS.get(ctx.txn, &id)? else { return Ok(Acked { left: None }) };
        if !row.begun && (!ctx.rules.ack_begins_broadcast() || injected_bug::is_active("refuse-early-ack")) {
            return Err(Rejection::invalid(format!("broadcast {id} has not begun")).into());
        }
        // After a restore, a WAL may have the message of an unbegun task. Its node would retry a rejected ack forever.
        let newly_begun = !std::mem::replace(&mut row.begun, true);
        row.awaits_flush = false;
        let indexes: BTreeMap<String, usize> =
            row.channels.iter().enumerate().map(|(i, channel)| (channel.vchannel.clone(), i)).collect();
        let mut new_acks = Vec::new();
        for (vchannel, checkpoint) in &self.checkpoints {
            if checkpoint.len() > MAX_CHECKPOINT_BYTES {
                let detail = format!("a checkpoint of {} bytes, at most {MAX_CHECKPOINT_BYTES}", checkpoint.len());
                return Err(Rejection::ParameterTooLarge { detail }.into());
            }
            let Some(channel) = indexes.get(vchannel).and_then(|i| row.channels.get_mut(*i)) else {
                let detail = format!("broadcast {id} is not for vchannel {vchannel}");
                return Err(Rejection::invalid(detail).into());
            };
            if !channel.acked {
                channel.acked = true;
                channel.checkpoint.clone_from(checkpoint);
                new_acks.push((vchannel.clone(), checkpoint.clone()));
            }
        }
        on_ack::record(ctx, &row, &new_acks)?;
        on_ack::record_duplicates(ctx, &row, &self.checkpoints)?;
        let unacked = row.unacked();
        if row.is_pending() && unacked == 0 && self.finish {
            task::make_tombstone(ctx, row)?;
        } else if newly_begun || !new_acks.is_empty() {
            BROADCASTS.put(ctx.txn, &id, &row);
            ctx.events.push(Event::BroadcastChanged { id });
        }
        Ok(Acked { left: Some(u32::try_from(unacked).unwrap_or(u32::MAX)) })
    }
}

impl fmt::Display for AckBroadcast {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ack broadcast id={}", self.id)?;
        for (vchannel, _) in &self.checkpoints {
            write!(f, " vchannel={}", name::escape(vchannel))?;
        }
        if self.finish { f.write_str(" finish") } else { Ok(()) }
    }
}

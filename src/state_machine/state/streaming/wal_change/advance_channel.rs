//! Takes one pchannel to the next stage of a change of its WAL.

use std::{fmt, io};

use serde::{Deserialize, Serialize};

use super::positions::{move_to_start, unflushed_vchannels};
use super::read::{kind_name, recovery_checkpoint, running};
use crate::pb::store::{self, PChannelState, WalStage};
use crate::state::catalog::name;
use crate::state::cluster::journal;
use crate::state::engine::tables::PCHANNEL_ROWS;
use crate::state::streaming::pchannel::{self, WalAdvanced};
use crate::state::{Apply, ApplyError, CommandContext, Flags};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChannelWalStep {
    /// Chooses the channel, if no other is changing.
    Flush,
    /// Ends its producers' streams with a new term, in which they get no others.
    Hold,
    /// Lets the writes go on in the old WAL.
    Release,
    /// The node has saved all writes before `flushed_ts`, and every delegator has read them.
    Close { flushed_ts: u64 },
    /// The node has not closed the old WAL properly, and gets another term to do so.
    Reopen,
    /// The node has closed the old WAL after the message at `end_ts`.
    Switch { end_ts: u64 },
    /// A strong read has passed in the new WAL.
    Finish,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdvanceChannelWal {
    pub pchannel: String,
    /// The pchannel term that the leader has seen. The step is skipped under any other.
    pub term: i64,
    pub step: ChannelWalStep,
}

impl Apply for AdvanceChannelWal {
    const NAME: &'static str = "advance_channel_wal";
    type Reply = WalAdvanced;

    fn flags(&self) -> Flags {
        // A held channel must be able to go on while the disks are full.
        Flags::FREES_SPACE | Flags::LONG_RUNNING | Flags::SINCE_13
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<WalAdvanced, ApplyError> {
        let row = pchannel::find(ctx.txn, &self.pchannel)?.filter(|row| row.term == self.term);
        let Some(mut row) = row else { return Ok(WalAdvanced { changed: false }) };
        let Some(wal) = self.next(ctx, &row)? else { return Ok(WalAdvanced { changed: false }) };
        let was_held = row.is_held();
        row.wal = Some(wal);
        if matches!(self.step, ChannelWalStep::Switch { .. }) {
            move_to_start(ctx, &row)?;
            journal::event(journal::CHANNEL, "switched", &row.name).detail(kind_name(wal.kind)).write(ctx)?;
        }
        self.clear_obstacle(ctx)?;
        // Clients that wait for a channel look at it again only when its term rises.
        let needs_term = was_held != row.is_held() || self.step == ChannelWalStep::Reopen;
        if needs_term && row.state() == PChannelState::Assigned {
            pchannel::reopen(ctx, row)?;
        } else {
            PCHANNEL_ROWS.put(ctx.txn, &row.name, &row);
        }
        Ok(WalAdvanced { changed: true })
    }
}

impl fmt::Display for AdvanceChannelWal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "advance WAL of {}@{} {:?}", name::escape(&self.pchannel), self.term, self.step)
    }
}

impl AdvanceChannelWal {
    /// Returns `None` if the channel is in another stage, or the step would lose writes.
    fn next(&self, ctx: &CommandContext<'_, '_>, row: &store::PChannel) -> io::Result<Option<store::ChannelWal>> {
        use ChannelWalStep::{Close, Finish, Flush, Hold, Release, Reopen, Switch};
        let Some(change) = running(ctx.txn)? else { return Ok(None) };
        let wal = row.wal.unwrap_or_default();
        let at = |stage: WalStage| store::ChannelWal { stage: stage.into(), ..wal };
        let idle = store::ChannelWal { kind: wal.kind, since_ts: wal.since_ts, ..Default::default() };
        let is_open = row.state() == PChannelState::Assigned;
        Ok(match (wal.stage(), self.step) {
            (WalStage::Idle, Flush) => {
                let is_next = pchannel::all(ctx.txn)?.iter().all(|other| other.wal_stage() == WalStage::Idle);
                is_next.then_some(store::ChannelWal { target: change.target, ..at(WalStage::Flushing) })
            }
            (WalStage::Flushing, Hold) if is_open && wal.target == change.target => Some(at(WalStage::Draining)),
            // Readers of a WAL stop at its last message, so no write may follow that.
            (WalStage::Flushing | WalStage::Draining, Release) if wal.end_ts == 0 => Some(idle),
            (WalStage::Draining, Close { flushed_ts }) if is_open => {
                let is_saved = unflushed_vchannels(ctx.txn, &row.name, flushed_ts)?.is_empty();
                is_saved.then_some(store::ChannelWal { flushed_ts, ..at(WalStage::Closing) })
            }
            (WalStage::Closing, Reopen) if is_open => Some(wal),
            (WalStage::Closing, Switch { end_ts }) if is_open => {
                // No node reads the old WAL again, so its recovery state must have all collections and segments.
                let is_saved = recovery_checkpoint(ctx.txn, &row.name)?.time_tick >= wal.flushed_ts;
                let since_ts = if wal.end_ts == 0 { end_ts } else { wal.end_ts };
                let stage = WalStage::Opening.into();
                is_saved.then_some(store::ChannelWal { kind: wal.target, since_ts, stage, ..Default::default() })
            }
            (WalStage::Opening, Finish) => Some(idle),
            _ => None,
        })
    }

    /// An obstacle stays through the steps of a new attempt, until the channel has passed it.
    fn clear_obstacle(&self, ctx: &mut CommandContext<'_, '_>) -> io::Result<()> {
        let mut meta = pchannel::streaming_meta(ctx.txn)?;
        if let (ChannelWalStep::Switch { .. } | ChannelWalStep::Finish, Some(change)) =
            (self.step, &mut meta.wal_change)
        {
            change.obstacle.clear();
        }
        pchannel::publish(ctx, &mut meta, false);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::testing::assert_stored_as;

    #[test]
    fn stored_bytes() {
        use ChannelWalStep::{Close, Finish, Flush, Hold, Release, Reopen, Switch};
        let steps = [Flush, Hold, Release, Close { flushed_ts: 5 }, Reopen, Switch { end_ts: 6 }, Finish];
        for (step, tail) in steps.into_iter().zip(["00", "01", "02", "0305", "04", "0506", "06"]) {
            let command = AdvanceChannelWal { pchannel: "p".into(), term: 2, step };
            assert_stored_as(command, WalAdvanced { changed: true }, [&format!("01120a017004{tail}"), "01150701"]);
        }
    }
}

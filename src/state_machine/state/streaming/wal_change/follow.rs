//! Records that a node has read the message that ends a pchannel's WAL. A cluster that was restored from an earlier
//! backup learns of the change in this way, before any client can write behind that message.

use std::{fmt, io};

use roost_machine::kv::Read;
use serde::{Deserialize, Serialize};

use super::advance::begin;
use super::read::{channel_kind, kind_name, parse_kind, recovery_checkpoint};
use crate::pb::store::{self, PChannelState, WalStage};
use crate::state::catalog::name;
use crate::state::engine::tables::PCHANNEL_ROWS;
use crate::state::streaming::pchannel::{self, WalAdvanced};
use crate::state::streaming::quarantine;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FollowWalChange {
    pub pchannel: String,
    /// The `common.WALName` of the WAL that has the message, and of the one that it names.
    pub source: i32,
    pub target: i32,
    /// The time tick of the message.
    pub end_ts: u64,
}

impl FollowWalChange {
    /// Whether the command would change anything. A WAL that is used again has such messages before its checkpoint.
    pub fn is_news(&self, read: &dyn Read) -> io::Result<bool> {
        let Some(row) = pchannel::find(read, &self.pchannel)? else { return Ok(false) };
        Ok(channel_kind(read, &row)?.map(i32::from) == Some(self.source)
            && self.source != self.target
            && parse_kind(&kind_name(self.target)).is_some()
            && row.wal.is_none_or(|wal| wal.end_ts == 0 && wal.since_ts < self.end_ts)
            && recovery_checkpoint(read, &row.name)?.time_tick < self.end_ts)
    }

    fn is_from_old_cluster(&self, read: &dyn Read) -> io::Result<bool> {
        Ok(self.end_ts < quarantine::ended_ts(read)?)
    }

    /// Returns the cluster's change. Its target is that of the latest message in any WAL.
    fn join(&self, ctx: &mut CommandContext<'_, '_>, last: Option<store::WalChange>) -> io::Result<store::WalChange> {
        let running = last.clone().filter(|change| change.ended_ms == 0);
        let mut change = match running {
            Some(change) if change.target == self.target || change.followed_ts > self.end_ts => change,
            _ => begin(ctx, last, self.target)?,
        };
        change.followed_ts = change.followed_ts.max(self.end_ts);
        Ok(change)
    }
}

impl Apply for FollowWalChange {
    const NAME: &'static str = "follow_wal_change";
    type Reply = WalAdvanced;

    fn flags(&self) -> Flags {
        Flags::IDEMPOTENT | Flags::FREES_SPACE | Flags::LONG_RUNNING | Flags::SINCE_13
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<WalAdvanced, ApplyError> {
        let FollowWalChange { target, end_ts, .. } = *self;
        let (true, Some(mut row)) = (self.is_news(ctx.txn)?, pchannel::find(ctx.txn, &self.pchannel)?) else {
            return Ok(WalAdvanced { changed: false });
        };
        let old = row.wal.unwrap_or_default();
        let was_held = row.is_held();
        let stage = if was_held { old.stage } else { WalStage::Draining.into() };
        row.wal = Some(store::ChannelWal { stage, target, end_ts, ..old });
        let mut meta = pchannel::streaming_meta(ctx.txn)?;
        if old.stage() != WalStage::Closing || self.is_from_old_cluster(ctx.txn)? {
            meta.wal_change = Some(self.join(ctx, meta.wal_change.take())?);
        }
        pchannel::publish(ctx, &mut meta, false);
        if !was_held && row.state() == PChannelState::Assigned {
            pchannel::reopen(ctx, row)?;
        } else {
            PCHANNEL_ROWS.put(ctx.txn, &row.name, &row);
        }
        Ok(WalAdvanced { changed: true })
    }
}

impl fmt::Display for FollowWalChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let target = kind_name(self.target);
        write!(f, "follow WAL of {} to {target} after {}", name::escape(&self.pchannel), self.end_ts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::testing::assert_stored_as;

    #[test]
    fn stored_bytes() {
        let command = FollowWalChange { pchannel: "p".into(), source: 3, target: 4, end_ts: 5 };
        assert_stored_as(command, WalAdvanced { changed: true }, ["01120b0170060805", "01150701"]);
    }
}

//! Asks the leader to check a kind of WAL, and to change to it if the check passes.

use std::{fmt, io};

use roost_machine::kv::Read;
use serde::{Deserialize, Serialize};

use super::read::{channel_kind, kind_name};
use crate::error::Rejection;
use crate::pb::common::WalName;
use crate::pb::store;
use crate::state::catalog::name;
use crate::state::engine::tables::REPLICATION;
use crate::state::streaming::pchannel::{self, WalCheckBegun};
use crate::state::streaming::quarantine;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// An operator requests a kind of WAL. A repeated request joins the first one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BeginWalCheck {
    /// A `common.WALName`.
    pub target: i32,
    /// Whether no change follows the check.
    pub is_dry_run: bool,
    /// The operator was told that a restored cluster may not find the writes in the next WAL.
    pub accepts_loss: bool,
}

impl Apply for BeginWalCheck {
    const NAME: &'static str = "begin_wal_check";
    type Reply = WalCheckBegun;

    fn flags(&self) -> Flags {
        Flags::LONG_RUNNING | Flags::SINCE_13
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<WalCheckBegun, ApplyError> {
        let BeginWalCheck { target, is_dry_run, accepts_loss } = *self;
        let mut meta = pchannel::streaming_meta(ctx.txn)?;
        let last = meta.wal_check.clone().unwrap_or_default();
        if last.is_running && (last.target, last.is_dry_run) == (target, is_dry_run) {
            return Ok(WalCheckBegun { number: last.number });
        }
        if last.is_running {
            let detail = format!("the check of {} is still running; try again after it", kind_name(last.target));
            return Err(Rejection::invalid(detail).into());
        }
        let is_in_use = self.check_channels(ctx.txn)?;
        let running = meta.wal_change.as_mut().filter(|change| change.ended_ms == 0);
        let number = match running {
            Some(change) if change.target == target && !is_dry_run => {
                change.accepts_loss |= accepts_loss && has_ended_wal(ctx.txn)?;
                0
            }
            None if is_in_use && !is_dry_run => return Ok(WalCheckBegun { number: 0 }),
            _ => {
                self.check_cluster(ctx.txn)?;
                let number = last.number.saturating_add(1);
                let error = String::new();
                meta.wal_check = Some(store::WalCheck { number, target, is_dry_run, is_running: true, error });
                number
            }
        };
        pchannel::publish(ctx, &mut meta, false);
        Ok(WalCheckBegun { number })
    }
}

impl fmt::Display for BeginWalCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "begin check of WAL {} dry_run={}", kind_name(self.target), self.is_dry_run)
    }
}

/// A consent that came earlier would pass into backups, and so to later restores.
fn has_ended_wal(read: &dyn Read) -> io::Result<bool> {
    let ended_ts = quarantine::ended_ts(read)?;
    Ok(pchannel::all(read)?.iter().any(|row| row.was_ended_before(ended_ts)))
}

impl BeginWalCheck {
    /// Returns whether all channels are in the target.
    fn check_channels(&self, read: &dyn Read) -> Result<bool, ApplyError> {
        let rows = pchannel::all(read)?;
        if rows.is_empty() {
            let detail = "no streaming node has joined yet, so there is no WAL: set mq.type of Milvus' processes";
            return Err(Rejection::invalid(detail).into());
        }
        let mut is_in_use = true;
        for row in rows {
            let Some(kind) = channel_kind(read, &row)? else {
                let detail = format!(
                    "channel {} has no recovery checkpoint in Roost: no node has opened it yet, or the nodes' \
                     metastore.type is not etcd",
                    name::escape(&row.name)
                );
                return Err(Rejection::invalid(detail).into());
            };
            is_in_use &= i32::from(kind) == self.target;
        }
        Ok(is_in_use)
    }

    fn check_cluster(&self, read: &dyn Read) -> Result<(), ApplyError> {
        let is_shared = |kind| matches!(kind, WalName::WoodPecker | WalName::Kafka | WalName::Pulsar);
        let replication = REPLICATION.get(read, &())?.map(|row| row.decode_config()).transpose()?;
        let detail = if !WalName::try_from(self.target).is_ok_and(is_shared) {
            format!("the target is woodpecker, kafka or pulsar, not {}", kind_name(self.target))
        } else if replication.is_some_and(|config| !config.cross_cluster_topology.is_empty()) {
            "other clusters have positions in this WAL: remove the topology of replication first".to_owned()
        } else if quarantine::duration(read)?.is_some() {
            "the restore has not ended yet: see `roostctl problems`".to_owned()
        } else {
            return Ok(());
        };
        Err(Rejection::invalid(detail).into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::testing::assert_stored_as;

    #[test]
    fn stored_bytes() {
        let command = BeginWalCheck { target: 3, is_dry_run: true, accepts_loss: false };
        assert_stored_as(command, WalCheckBegun { number: 2 }, ["011208060100", "01150602"]);
    }
}

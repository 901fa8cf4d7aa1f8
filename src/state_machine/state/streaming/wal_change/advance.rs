//! Records the leader's progress with the check and the change of the whole cluster's WAL.

use std::{fmt, io};

use serde::{Deserialize, Serialize};

use super::read::{channel_kind, kind_name, setting_key};
use crate::pb::store::{self, WalStage};
use crate::state::cluster::backup::RequestBackup;
use crate::state::cluster::{journal, worker};
use crate::state::streaming::pchannel::{self, WalAdvanced};
use crate::state::{Apply, ApplyError, CommandContext, Flags, keyspace};

/// Nodes' errors can be long, and the row that holds them is read often.
const REASON_CHARS_MAX: usize = 600;
/// The subject of the journal's events about the whole change.
const SUBJECT: &str = "all";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WalChangeStep {
    /// Ends a check. Without an error the change begins, unless the check was a dry run.
    EndCheck { number: u64, error: String },
    /// Says why the change makes no progress.
    Block { obstacle: String },
    /// Ends the change if all channels are in the target. Only a later backup has the new WAL's metadata.
    Finish { needs_backup: bool },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdvanceWalChange {
    pub step: WalChangeStep,
}

impl Apply for AdvanceWalChange {
    const NAME: &'static str = "advance_wal_change";
    type Reply = WalAdvanced;

    fn flags(&self) -> Flags {
        Flags::FREES_SPACE | Flags::LONG_RUNNING | Flags::SINCE_13
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<WalAdvanced, ApplyError> {
        let mut meta = pchannel::streaming_meta(ctx.txn)?;
        let running = meta.wal_change.as_mut().filter(|change| change.ended_ms == 0);
        let changed = match (&self.step, running) {
            (WalChangeStep::EndCheck { number, error }, _) => end_check(ctx, &mut meta, *number, error)?,
            (WalChangeStep::Block { obstacle }, Some(change)) => {
                change.obstacle = shorten(obstacle);
                true
            }
            (WalChangeStep::Finish { needs_backup }, Some(change)) => finish(ctx, change, *needs_backup)?,
            (_, None) => false,
        };
        if changed {
            pchannel::publish(ctx, &mut meta, false);
        }
        Ok(WalAdvanced { changed })
    }
}

impl fmt::Display for AdvanceWalChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "advance change of WAL {:?}", self.step)
    }
}

fn shorten(reason: &str) -> String {
    reason.chars().take(REASON_CHARS_MAX).collect()
}

fn end_check(
    ctx: &mut CommandContext<'_, '_>,
    meta: &mut store::Streaming,
    number: u64,
    error: &str,
) -> io::Result<bool> {
    let Some(check) = meta.wal_check.as_mut().filter(|check| check.is_running && check.number == number) else {
        return Ok(false);
    };
    check.is_running = false;
    check.error = shorten(error);
    if error.is_empty() && !check.is_dry_run {
        meta.wal_change = Some(begin(ctx, meta.wal_change.take(), check.target)?);
    }
    Ok(true)
}

/// Returns a new change that replaces the last one, which may still run.
pub(super) fn begin(
    ctx: &mut CommandContext<'_, '_>,
    last: Option<store::WalChange>,
    target: i32,
) -> io::Result<store::WalChange> {
    let mut former = last.map(|last| [last.former, vec![last.target]].concat()).unwrap_or_default();
    for row in pchannel::all(ctx.txn)? {
        former.extend(channel_kind(ctx.txn, &row)?.map(i32::from).filter(|kind| *kind != target));
    }
    former.sort_unstable();
    former.dedup();
    journal::event(journal::CHANNEL, "changing-wal", SUBJECT).detail(format!("to {}", kind_name(target))).write(ctx)?;
    Ok(store::WalChange { target, former, started_ms: ctx.now_ms, ..Default::default() })
}

fn finish(
    ctx: &mut CommandContext<'_, '_>,
    change: &mut store::WalChange,
    needs_backup: bool,
) -> Result<bool, ApplyError> {
    for row in pchannel::all(ctx.txn)? {
        if row.wal_stage() != WalStage::Idle || channel_kind(ctx.txn, &row)?.map(i32::from) != Some(change.target) {
            return Ok(false);
        }
    }
    change.ended_ms = ctx.now_ms.max(1);
    change.obstacle.clear();
    let name = kind_name(change.target);
    journal::event(journal::CHANNEL, "changed-wal", SUBJECT).detail(format!("to {name}")).write(ctx)?;
    let setting = (setting_key(&worker::root(ctx.txn)?.unwrap_or_default()), Some(name.into_bytes()));
    keyspace::write_all(ctx.txn, ctx.events, ctx.now_ms, vec![setting]).map_err(io::Error::other)?;
    if needs_backup {
        RequestBackup.apply(ctx)?;
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::testing::assert_stored_as;

    #[test]
    fn stored_bytes() {
        let steps = [
            (WalChangeStep::EndCheck { number: 2, error: "r".into() }, "01120900020172"),
            (WalChangeStep::Block { obstacle: "o".into() }, "01120901016f"),
            (WalChangeStep::Finish { needs_backup: true }, "0112090201"),
        ];
        for (step, bytes) in steps {
            assert_stored_as(AdvanceWalChange { step }, WalAdvanced { changed: true }, [bytes, "01150701"]);
        }
    }
}

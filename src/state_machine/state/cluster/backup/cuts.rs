//! A backup flushes every collection. The time tick of that flush in a vchannel is its *cut*: the backup's segments up
//! to the cut hold exactly the writes before it. Later segments may hold any part of the writes since, which is
//! harmless as long as a streaming node replays the rest.

use std::fmt;
use std::io;
use std::ops::RangeInclusive;

use roost_machine::kv::{Read, Txn};
use serde::{Deserialize, Serialize};

use super::rows::registry;
use super::{Done, rows};
use crate::error::Rejection;
use crate::pb::store;
use crate::state::engine::table::Table;
use crate::state::{Apply, ApplyError, CommandContext, Flags, LOGICAL_BITS, View};

/// Keyed by vchannel.
pub(crate) const CUTS: Table<String, store::BackupCut> = Table::new(0x18, "backup's cut");

/// Maximum number of vchannels in one command.
pub const BATCH_SIZE: usize = 1024;

/// Records the time ticks at which the backup in progress has flushed these vchannels.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordCuts {
    pub cuts: Vec<(String, u64)>,
}

impl Apply for RecordCuts {
    const NAME: &'static str = "record_backup_cuts";
    type Reply = Done;

    fn flags(&self) -> Flags {
        Flags::FREES_SPACE | Flags::LONG_RUNNING | Flags::SINCE_13
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Done, ApplyError> {
        let registry = registry(ctx.txn)?;
        if registry.writing.is_empty() || self.cuts.len() > BATCH_SIZE {
            let detail = format!("only a backup in progress has cuts, at most {BATCH_SIZE} at once");
            return Err(Rejection::invalid(detail).into());
        }
        for (vchannel, time_tick) in &self.cuts {
            // The collection may have been dropped since its flush.
            if checkpoint_ts(ctx.txn, vchannel)?.is_some() {
                let row = store::BackupCut { number: registry.number, time_tick: *time_tick, ..Default::default() };
                CUTS.put(ctx.txn, vchannel, &row);
            }
        }
        rows::save_registry(ctx.txn, registry);
        Ok(Done)
    }
}

impl fmt::Display for RecordCuts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "record cuts of {} vchannels", self.cuts.len())
    }
}

/// Keeps only the cuts of the restored backup. The state has segments that are newer than the others, and complete.
pub(super) fn inherit(txn: &mut Txn<'_>, registry: &store::BackupBook) -> io::Result<()> {
    let restored_bound_ts = View::new(txn).tso_bound_ms()? << LOGICAL_BITS;
    for (vchannel, row) in CUTS.page(txn, &(), None, usize::MAX)? {
        if registry.writing.is_empty() || row.number != registry.number {
            CUTS.delete(txn, &vchannel);
            continue;
        }
        let restored_checkpoint_ts = checkpoint_ts(txn, &vchannel)?.unwrap_or_default();
        CUTS.put(txn, &vchannel, &store::BackupCut { restored_checkpoint_ts, restored_bound_ts, ..row });
    }
    Ok(())
}

/// Returns the times of the writes that the restored backup may have only in part. Returns `None` if it has not flushed
/// the vchannel, or if a node has saved writes since.
pub(crate) fn after_restored(read: &dyn Read, vchannel: &String) -> io::Result<Option<RangeInclusive<u64>>> {
    let checkpoint_ts = checkpoint_ts(read, vchannel)?;
    let row = CUTS.get(read, vchannel)?.filter(|row| Some(row.restored_checkpoint_ts) == checkpoint_ts);
    Ok(row.map(|row| row.time_tick.saturating_add(1)..=row.restored_bound_ts))
}

fn checkpoint_ts(read: &dyn Read, vchannel: &str) -> io::Result<Option<u64>> {
    Ok(View::new(read).segments().checkpoint(vchannel)?.map(|position| position.timestamp))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::testing::assert_stored_as;

    #[test]
    fn stored_bytes() {
        let command = RecordCuts { cuts: vec![("v".into(), 5)] };
        assert_stored_as(command, Done, ["011a0701017605", "011d00"]);
    }
}

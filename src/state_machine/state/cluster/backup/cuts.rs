//! A backup flushes every collection. The time tick of that flush in a vchannel is its *cut*: the backup's segments up
//! to the cut hold exactly the writes before it. Later segments may hold any part of the writes since, which is
//! harmless as long as a streaming node replays the rest.

use std::io;
use std::ops::RangeInclusive;

use roost_machine::kv::{Read, Txn};

use crate::error::Rejection;
use crate::pb::store;
use crate::state::engine::context::ApplyError;
use crate::state::engine::table::Table;
use crate::state::{LOGICAL_BITS, View};

/// Keyed by vchannel.
pub(crate) const CUTS: Table<String, store::BackupCut> = Table::new(0x18, "backup's cut");

/// Maximum number of vchannels in one command.
pub const BATCH_SIZE: usize = 1024;

pub(super) fn record(
    txn: &mut Txn<'_>,
    registry: &store::BackupBook,
    time_ticks: &[(String, u64)],
) -> Result<(), ApplyError> {
    if registry.writing.is_empty() || time_ticks.len() > BATCH_SIZE {
        let detail = format!("only a backup in progress has cuts, at most {BATCH_SIZE} at once");
        return Err(Rejection::invalid(detail).into());
    }
    for (vchannel, time_tick) in time_ticks {
        // The collection may have been dropped since its flush.
        if checkpoint_ts(txn, vchannel)?.is_some() {
            let row = store::BackupCut { number: registry.number, time_tick: *time_tick, ..Default::default() };
            CUTS.put(txn, vchannel, &row);
        }
    }
    Ok(())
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

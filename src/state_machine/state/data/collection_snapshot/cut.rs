//! Makes a snapshot a cut in time. The leader flushes the collection, and the snapshot takes the segments that precede
//! the flush in each WAL. Three rules keep later writes out of these, and the collection's other changes in order:
//!
//! - Sorts and compactions that are queued after the snapshot has begun wait for its cut. Earlier ones have only older
//!   inputs.
//! - A truncation, a drop of a partition or an import that overtakes the flush makes the leader flush again.
//! - A snapshot without a cut is dropped after some minutes, so that the compactions go on.

use std::collections::BTreeMap;
use std::fmt;
use std::io;

use roost_machine::kv::Txn;
use serde::{Deserialize, Serialize};

use super::{FLUSHING, IN_PROGRESS, SNAPSHOTS, SnapshotOutcome, capture, create, moment};
use crate::error::Rejection;
use crate::pb::store;
use crate::state::catalog::collection;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// The time of a change that has none in the WALs yet. Only a flush that begins afterwards is known to be later.
const UNKNOWN_TS: u64 = u64::MAX;

/// The leader has flushed the snapshot's collection up to this time tick in each vchannel. Begins to copy the
/// segments before it. Replies `Gone` if the leader must flush again, or need not any more.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CutSnapshot {
    pub id: i64,
    pub cut: BTreeMap<String, u64>,
}

impl Apply for CutSnapshot {
    const NAME: &'static str = "cut_collection_snapshot";
    type Reply = SnapshotOutcome;

    fn flags(&self) -> Flags {
        Flags::LONG_RUNNING | Flags::SINCE_13
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<SnapshotOutcome, ApplyError> {
        let row = SNAPSHOTS.get(ctx.txn, &self.id)?.filter(store::CollectionSnapshot::is_flushing);
        let Some(mut row) = row else { return Ok(SnapshotOutcome::Gone) };
        if let Some(progress) = row.moment {
            return Ok(moment::cut(ctx, row, progress)?);
        }
        let collection = collection::find_by_id(ctx.txn, row.collection_id)?;
        let key = (collection.id, self.id);
        let changed_ts = FLUSHING.get_or_default(ctx.txn, &key)?.changed_ts;
        if changed_ts >= self.cut.values().min().copied()
            || IN_PROGRESS.get(ctx.txn, &collection.id)?.is_some()
            || create::is_truncating(ctx.txn, &collection, ctx.rules)?
        {
            FLUSHING.put(
                ctx.txn,
                &key,
                &store::SnapshotFlush { changed_ts: changed_ts.filter(|ts| *ts != UNKNOWN_TS) },
            );
            return Ok(SnapshotOutcome::Gone);
        }
        row.positions = capture::checkpoints(ctx.txn, &collection)?;
        for position in &mut row.positions {
            let ts = self.cut.get(&position.channel_name).filter(|ts| **ts <= position.timestamp);
            let unflushed = || Rejection::invalid(format!("vchannel {} is not flushed", position.channel_name));
            position.timestamp = *ts.ok_or_else(unflushed)?;
        }
        FLUSHING.delete(ctx.txn, &key);
        capture::describe(ctx.txn, &mut row, collection)?;
        capture::begin_copy(ctx, row)?;
        Ok(SnapshotOutcome::Done)
    }
}

impl fmt::Display for CutSnapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cut snapshot id={}", self.id)
    }
}

/// Notes a change of a collection's rows that bypasses the write buffers, at `ts` if its time in the WALs is known.
pub(crate) fn on_rows_changed(txn: &mut Txn<'_>, collection_id: i64, ts: Option<u64>) -> io::Result<()> {
    for (key, flush) in FLUSHING.page(txn, &collection_id, None, usize::MAX)? {
        let changed_ts = flush.changed_ts.max(Some(ts.unwrap_or(UNKNOWN_TS)));
        FLUSHING.put(txn, &key, &store::SnapshotFlush { changed_ts });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::testing::assert_stored_as;

    #[test]
    fn stored_bytes() {
        let command = CutSnapshot { id: 1, cut: [("v".into(), 5)].into() };
        assert_stored_as(command, SnapshotOutcome::Done, ["011f0f0201017605", "012200"]);
    }
}

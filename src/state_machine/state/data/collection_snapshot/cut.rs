//! Makes a snapshot a cut in time. The leader flushes the collection, and the snapshot takes the segments that precede
//! the flush in each WAL. Three rules keep later writes out of these, and the collection's other changes in order:
//!
//! - Sorts and compactions that are queued after the snapshot has begun wait for its cut. Earlier ones have only older
//!   inputs.
//! - A truncation, a drop of a partition or an import that overtakes the flush makes the leader flush again.
//! - A snapshot without a cut is dropped after [`FLUSH_TIMEOUT_MS`], so that the compactions go on.

use std::collections::BTreeMap;
use std::io;

use roost_machine::kv::Txn;

use super::{CreateSnapshot, FLUSHING, IN_PROGRESS, SNAPSHOTS, SnapshotReply, SnapshotResult, create, lifecycle, save};
use crate::error::Rejection;
use crate::pb::store::{self, CollectionSnapshotState};
use crate::state::catalog::collection;
use crate::state::engine::context::CommandContext;

/// The first apply version in which a snapshot is a cut.
pub const CUT_SINCE: u32 = 13;
pub(super) const FLUSH_TIMEOUT_MS: u64 = 5 * 60 * 1000;
/// The time of a change that has none in the WALs yet. Only a flush that begins afterwards is known to be later.
const UNKNOWN_TS: u64 = u64::MAX;

/// Takes the snapshot's name, and asks the leader for the flush.
pub(super) fn begin(ctx: &mut CommandContext<'_, '_>, command: &CreateSnapshot) -> SnapshotResult {
    let collection = command.check(ctx)?;
    create::check_not_changing(ctx.txn, &collection, ctx.apply_version)?;
    let mut row = command.new_row(ctx, &collection)?;
    create::describe(ctx.txn, &mut row, collection)?;
    row.set_state(CollectionSnapshotState::Flushing);
    FLUSHING.put(ctx.txn, &(row.collection_id, row.id), &store::SnapshotFlush::default());
    save(ctx, &row)?;
    Ok(SnapshotReply::Created { id: row.id })
}

/// Begins to copy the segments before `cut`. Replies `Gone` if the leader must flush again, or need not any more.
pub(super) fn take(ctx: &mut CommandContext<'_, '_>, id: i64, cut: &BTreeMap<String, u64>) -> SnapshotResult {
    let row = SNAPSHOTS.get(ctx.txn, &id)?.filter(store::CollectionSnapshot::is_flushing);
    let Some(mut row) = row else { return Ok(SnapshotReply::Gone) };
    let collection = collection::find_by_id(ctx.txn, row.collection_id)?;
    let key = (collection.id, id);
    let changed_ts = FLUSHING.get_or_default(ctx.txn, &key)?.changed_ts;
    if changed_ts >= cut.values().min().copied()
        || IN_PROGRESS.get(ctx.txn, &collection.id)?.is_some()
        || create::is_truncating(ctx.txn, &collection, ctx.apply_version)?
    {
        FLUSHING.put(ctx.txn, &key, &store::SnapshotFlush { changed_ts: changed_ts.filter(|ts| *ts != UNKNOWN_TS) });
        return Ok(SnapshotReply::Gone);
    }
    row.positions = create::checkpoints(ctx.txn, &collection)?;
    for position in &mut row.positions {
        let ts = cut.get(&position.channel_name).filter(|ts| **ts <= position.timestamp);
        let unflushed = || Rejection::invalid(format!("vchannel {} is not flushed", position.channel_name));
        position.timestamp = *ts.ok_or_else(unflushed)?;
    }
    FLUSHING.delete(ctx.txn, &key);
    create::describe(ctx.txn, &mut row, collection)?;
    create::begin_copy(ctx, row)?;
    Ok(SnapshotReply::Done)
}

pub(super) fn expire(ctx: &mut CommandContext<'_, '_>, row: store::CollectionSnapshot) -> io::Result<()> {
    if row.due_ms().is_some_and(|due_ms| due_ms <= ctx.now_ms) {
        lifecycle::begin_drop(ctx, row, "the streaming nodes have not flushed its collection in time")?;
    }
    Ok(())
}

/// Notes a change of a collection's rows that bypasses the write buffers, at `ts` if its time in the WALs is known.
pub(crate) fn on_rows_changed(txn: &mut Txn<'_>, collection_id: i64, ts: Option<u64>) -> io::Result<()> {
    for (key, flush) in FLUSHING.page(txn, &collection_id, None, usize::MAX)? {
        let changed_ts = flush.changed_ts.max(Some(ts.unwrap_or(UNKNOWN_TS)));
        FLUSHING.put(txn, &key, &store::SnapshotFlush { changed_ts });
    }
    Ok(())
}

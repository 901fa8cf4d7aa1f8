//! Retains a dropped collection's metadata for undrop. Each partition, index and segment is saved by the Raft log entry
//! that drops it, so each apply stays bounded.

use std::io;

use roost_machine::kv::{Read, Txn};

use super::{DEFINITIONS, DROPPED, KEPT_INDEXES, KEPT_PARTITIONS, KEPT_SEGMENTS, remove, transition};
use crate::pb::common::{SegmentLevel, SegmentState};
use crate::pb::messages::MessageType;
use crate::pb::store::{self, DroppedState};
use crate::state::data::segment::saved_until_ts;
use crate::state::engine::tables::{DATABASES, SEGMENT_SWEEPS, TRUNCATIONS};
use crate::state::streaming::broadcast::BroadcastView;
use crate::state::streaming::replayed_drop;
use crate::state::{Ceiling, CommandContext};

const TS_BEFORE_ALL_ROWS: u64 = 1;

/// Saves the definition of a collection that is about to be dropped.
pub(crate) fn retain_collection(
    ctx: &mut CommandContext<'_, '_>,
    database: &str,
    collection: &store::Collection,
) -> io::Result<()> {
    if !ctx.rules.retains_dropped_collections() {
        return Ok(());
    }
    if let Some(mut previous) = DROPPED.get(ctx.txn, &collection.id)? {
        remove(ctx.txn, &mut previous)?;
    }
    let mut row = store::DroppedCollection {
        id: collection.id,
        database: database.to_owned(),
        name: collection.name.clone(),
        dropped_ms: ctx.now_ms,
        truncated_ts: pending_truncation_ts(ctx, collection)?,
        window_ms: DATABASES.get_or_default(ctx.txn, &collection.database_id)?.ceiling(Ceiling::History),
        ..store::DroppedCollection::default()
    };
    transition(ctx.txn, &mut row, DroppedState::Kept);
    DEFINITIONS.put(ctx.txn, &collection.id, collection);
    Ok(())
}

/// Records whether the segments have all writes, once no node saves any more of them.
pub(crate) fn record_last_writes(
    txn: &mut Txn<'_>,
    collection: &store::Collection,
    is_complete: bool,
) -> io::Result<()> {
    let Some(mut row) = get_if_retaining(txn, collection.id)? else { return Ok(()) };
    row.is_complete = is_complete;
    row.saved_until_ts = saved_until_ts(txn, collection)?;
    transition(txn, &mut row, DroppedState::Kept);
    Ok(())
}

/// Notes that a node has reported writes of a dropped segment. It does not wait for earlier saves when it reads a drop.
pub(crate) fn on_late_save(txn: &mut Txn<'_>, segment: &store::Segment) -> io::Result<()> {
    let id = segment.collection_id;
    let Some(row) = get_if_retaining(txn, id)?.filter(|row| row.is_complete) else { return Ok(()) };
    if DEFINITIONS.get_or_default(txn, &id)?.vchannels.contains(&segment.vchannel) {
        DROPPED.put(txn, &id, &store::DroppedCollection { is_complete: false, ..row });
    }
    Ok(())
}

/// Returns the timestamp of a truncation that has not reached the shards, or 0 if the collection was never truncated. A
/// delivered truncation yields `TS_BEFORE_ALL_ROWS`, so that `is_truncated` relies on each vchannel's row in
/// `TRUNCATIONS`. The real timestamp would wrongly exclude later imports, whose rows may have older timestamps.
fn pending_truncation_ts(ctx: &CommandContext<'_, '_>, collection: &store::Collection) -> io::Result<u64> {
    if !ctx.rules.undrop_ignores_finished_truncations() || collection.truncated_ts == 0 {
        return Ok(collection.truncated_ts);
    }
    let undelivered = BroadcastView::new(ctx.txn).undelivered(collection.id)?;
    let is_pending = undelivered.iter().any(|task| task.kind() == MessageType::TruncateCollection);
    Ok(if is_pending { collection.truncated_ts } else { TS_BEFORE_ALL_ROWS })
}

/// Returns the dropped collection's row if it is retained (`Kept`), or a failed undrop is rolling back (`Leaving`).
fn get_if_retaining(read: &dyn Read, collection_id: i64) -> io::Result<Option<store::DroppedCollection>> {
    let row = DROPPED.get(read, &collection_id)?;
    Ok(row.filter(|row| matches!(row.state(), DroppedState::Kept | DroppedState::Leaving)))
}

pub(crate) fn retain_partition(txn: &mut Txn<'_>, partition: &store::Partition) -> io::Result<()> {
    if get_if_retaining(txn, partition.collection_id)?.is_some() {
        KEPT_PARTITIONS.put(txn, &(partition.collection_id, partition.id), partition);
    }
    Ok(())
}

pub(crate) fn retain_index(txn: &mut Txn<'_>, index: &store::Index) -> io::Result<()> {
    if get_if_retaining(txn, index.collection_id)?.is_some() {
        KEPT_INDEXES.put(txn, &(index.collection_id, index.id), index);
    }
    Ok(())
}

/// Retains a live segment that is about to be dropped with its vchannel, if its rows still belong to the collection.
pub(crate) fn retain_segment(ctx: &mut CommandContext<'_, '_>, segment: &store::Segment) -> io::Result<()> {
    let txn = &mut *ctx.txn;
    let Some(mut row) = get_if_retaining(txn, segment.collection_id)? else { return Ok(()) };
    let partition_gone = SEGMENT_SWEEPS.get(txn, &(segment.collection_id, segment.partition_id))?.is_some();
    // A node seals no segment when it reads a drop, which after a restore may be one from after the backup.
    let has_stopped_growing = (ctx.rules.closes_dropped_collections() && segment.state() != SegmentState::Importing)
        || replayed_drop::is_closed(txn, &segment.vchannel)?;
    let is_final = segment.state() == SegmentState::Flushed || (segment.rows > 0 && has_stopped_growing);
    if !is_final || segment.importing || partition_gone || is_truncated(txn, segment, row.truncated_ts)? {
        return Ok(());
    }
    KEPT_SEGMENTS.put(txn, &(row.id, segment.id), &store::Present {});
    row.segments = row.segments.saturating_add(1);
    row.rows = row.rows.saturating_add(data_rows(segment));
    DROPPED.put(txn, &row.id, &row);
    Ok(())
}

pub(super) fn data_rows(segment: &store::Segment) -> i64 {
    if segment.level() == SegmentLevel::L0 { 0 } else { segment.rows }
}

/// Whether a truncation still pending at the drop would have removed the segment. L0 segments are harmless to keep.
fn is_truncated(read: &dyn Read, segment: &store::Segment, truncated_ts: u64) -> io::Result<bool> {
    if truncated_ts == 0 || segment.level() == SegmentLevel::L0 {
        return Ok(false);
    }
    let end_ts = segment.end_ts().unwrap_or(0);
    let begin_ts = if segment.start_position.is_some() { segment.begin_ts() } else { end_ts };
    let pending = TRUNCATIONS.get(read, &segment.vchannel)?;
    Ok(begin_ts <= truncated_ts || pending.is_some_and(|pending| end_ts <= pending.until_ts))
}

/// Whether the files of a dropped collection's index must be kept for a possible undrop.
pub(crate) fn is_index_retained(read: &dyn Read, collection_id: i64, index_id: i64) -> io::Result<bool> {
    Ok(KEPT_INDEXES.get(read, &(collection_id, index_id))?.is_some())
}

/// Makes a collection that was just dropped ineligible for undrop.
pub(crate) fn expire(txn: &mut Txn<'_>, collection_id: i64) -> io::Result<()> {
    if let Some(mut row) = DROPPED.get(txn, &collection_id)? {
        transition(txn, &mut row, DroppedState::Expired);
    }
    Ok(())
}

/// Releases a dropped segment to garbage collection; its collection can then no longer be undropped. Returns false if
/// the segment must stay, because an undrop is in progress.
pub(crate) fn release_to_gc(txn: &mut Txn<'_>, segment: &store::Segment) -> io::Result<bool> {
    if KEPT_SEGMENTS.get(txn, &(segment.collection_id, segment.id))?.is_none() {
        return Ok(true);
    }
    let id = segment.collection_id;
    let mut row = DROPPED.require(txn, &id)?;
    if row.state() == DroppedState::Kept {
        transition(txn, &mut row, DroppedState::Expired);
    }
    Ok(!row.is_undropping())
}

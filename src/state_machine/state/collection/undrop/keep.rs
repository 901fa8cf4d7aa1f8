//! What a drop remembers. Each part is recorded by the entry that deletes or drops it, so the cost stays bounded.

use std::io;

use roost_raft::kv::{Read, Txn};

use super::{DEFINITIONS, DROPPED, KEPT_INDEXES, KEPT_PARTITIONS, KEPT_SEGMENTS, SINCE, enter, remove};
use crate::pb::common::{SegmentLevel, SegmentState};
use crate::pb::messages::MessageType;
use crate::pb::store::{self, DroppedState};
use crate::state::broadcast::BroadcastView;
use crate::state::context::CommandContext;
use crate::state::quarantine;
use crate::state::tables::{SEGMENT_SWEEPS, TRUNCATIONS};

/// The first apply version in which a finished truncation excludes no segment from an undrop.
const FINISHED_TRUNCATION_SINCE: u32 = 11;
const BEFORE_ALL_ROWS: u64 = 1;

/// Remembers a collection that is about to be dropped.
pub(in crate::state) fn keep_collection(
    ctx: &mut CommandContext<'_, '_>,
    database: &str,
    collection: &store::Collection,
) -> io::Result<()> {
    if ctx.apply_version < SINCE {
        return Ok(());
    }
    if let Some(mut returned) = DROPPED.get(ctx.txn, &collection.id)? {
        remove(ctx.txn, &mut returned)?;
    }
    let mut row = store::DroppedCollection {
        id: collection.id,
        database: database.to_owned(),
        name: collection.name.clone(),
        dropped_ms: ctx.now_ms,
        truncated_ts: unapplied_truncation(ctx, collection)?,
        ..store::DroppedCollection::default()
    };
    enter(ctx.txn, &mut row, DroppedState::Kept);
    DEFINITIONS.put(ctx.txn, &collection.id, collection);
    Ok(())
}

/// Returns the time up to which a truncation that has not reached the shards excludes segments. The shards keep track
/// of any other, and rows that are imported after it may have older times. 0 means that there never was one.
fn unapplied_truncation(ctx: &CommandContext<'_, '_>, collection: &store::Collection) -> io::Result<u64> {
    if ctx.apply_version < FINISHED_TRUNCATION_SINCE || collection.truncated_ts == 0 {
        return Ok(collection.truncated_ts);
    }
    let undelivered = BroadcastView::new(ctx.txn).undelivered(collection.id)?;
    let is_pending = undelivered.iter().any(|task| task.kind() == MessageType::TruncateCollection);
    Ok(if is_pending { collection.truncated_ts } else { BEFORE_ALL_ROWS })
}

/// Returns the row of a collection whose parts are remembered when they are dropped.
fn keeping(read: &dyn Read, collection_id: i64) -> io::Result<Option<store::DroppedCollection>> {
    let row = DROPPED.get(read, &collection_id)?;
    Ok(row.filter(|row| matches!(row.state(), DroppedState::Kept | DroppedState::Leaving)))
}

pub(in crate::state) fn keep_partition(txn: &mut Txn<'_>, partition: &store::Partition) -> io::Result<()> {
    if keeping(txn, partition.collection_id)?.is_some() {
        KEPT_PARTITIONS.put(txn, &(partition.collection_id, partition.id), partition);
    }
    Ok(())
}

pub(in crate::state) fn keep_index(txn: &mut Txn<'_>, index: &store::Index) -> io::Result<()> {
    if keeping(txn, index.collection_id)?.is_some() {
        KEPT_INDEXES.put(txn, &(index.collection_id, index.id), index);
    }
    Ok(())
}

/// Remembers a live segment that is about to be dropped with its vchannel, if its rows belong to the collection.
pub(in crate::state) fn keep_segment(txn: &mut Txn<'_>, segment: &store::Segment) -> io::Result<()> {
    let Some(mut row) = keeping(txn, segment.collection_id)? else { return Ok(()) };
    let is_swept = SEGMENT_SWEEPS.get(txn, &(segment.collection_id, segment.partition_id))?.is_some();
    // No flush can follow on a closed vchannel, so what is saved of a growing segment counts.
    let is_final = segment.state() == SegmentState::Flushed
        || (segment.rows > 0 && quarantine::is_closed(txn, &segment.vchannel)?);
    if !is_final || segment.importing || is_swept || is_truncated(txn, segment, row.truncated_ts)? {
        return Ok(());
    }
    KEPT_SEGMENTS.put(txn, &(row.id, segment.id), &store::Present {});
    row.segments = row.segments.saturating_add(1);
    row.rows = row.rows.saturating_add(rows_of(segment));
    DROPPED.put(txn, &row.id, &row);
    Ok(())
}

pub(super) fn rows_of(segment: &store::Segment) -> i64 {
    if segment.level() == SegmentLevel::L0 { 0 } else { segment.rows }
}

/// Whether a truncation would have dropped the segment, had the drop not overtaken it. Deletes do no harm.
fn is_truncated(read: &dyn Read, segment: &store::Segment, truncated_ts: u64) -> io::Result<bool> {
    if truncated_ts == 0 || segment.level() == SegmentLevel::L0 {
        return Ok(false);
    }
    let end_ts = segment.end_ts().unwrap_or(0);
    let begin_ts = if segment.start_position.is_some() { segment.begin_ts() } else { end_ts };
    let pending = TRUNCATIONS.get(read, &segment.vchannel)?;
    Ok(begin_ts <= truncated_ts || pending.is_some_and(|pending| end_ts <= pending.until_ts))
}

/// Whether the files of this index are needed, although the index is gone with its collection.
pub(in crate::state) fn is_index_kept(read: &dyn Read, collection_id: i64, index_id: i64) -> io::Result<bool> {
    Ok(KEPT_INDEXES.get(read, &(collection_id, index_id))?.is_some())
}

/// Ends the chance of a collection that was dropped just now.
pub(in crate::state) fn expire(txn: &mut Txn<'_>, collection_id: i64) -> io::Result<()> {
    if let Some(mut row) = DROPPED.get(txn, &collection_id)? {
        enter(txn, &mut row, DroppedState::Expired);
    }
    Ok(())
}

/// Gives a dropped segment to garbage collection, which ends the chance of its collection. Returns false if the
/// segment must stay, because its collection is being brought back.
pub(in crate::state) fn release(txn: &mut Txn<'_>, segment: &store::Segment) -> io::Result<bool> {
    if KEPT_SEGMENTS.get(txn, &(segment.collection_id, segment.id))?.is_none() {
        return Ok(true);
    }
    let id = segment.collection_id;
    let mut row = DROPPED.get(txn, &id)?.ok_or_else(|| DROPPED.missing(&id))?;
    if row.state() == DroppedState::Kept {
        enter(txn, &mut row, DroppedState::Expired);
    }
    Ok(!row.is_moving())
}

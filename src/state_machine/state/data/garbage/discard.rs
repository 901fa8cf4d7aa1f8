//! Garbage collection (GC) of segment and index metadata. Discarding moves an unused record to a table that only GC
//! reads, and purging deletes it after its files. The leader selects the records, and apply rechecks them for races.

use std::io;

use roost_machine::kv::Read;
use serde::{Deserialize, Serialize};

use super::{COLLECTION_DISCARDED, DISCARDED_INDEXES, DISCARDED_SEGMENTS, GARBAGE, GarbageReply, pause};
use crate::error::Rejection;
use crate::pb::common::SegmentState;
use crate::pb::store::{self, TaskKind};
use crate::state::LOGICAL_BITS;
use crate::state::catalog::collection::undrop;
use crate::state::data::collection_snapshot::SnapshotView;
use crate::state::data::segment;
use crate::state::data::task::TaskView;
use crate::state::engine::context::{ApplyError, CommandContext};
use crate::state::engine::event::Event;
use crate::state::engine::tables::{
    CHECKPOINTS, COLLECTION_SEGMENTS, COLLECTION_SUMMARIES, COLLECTIONS, INDEXES, SEGMENT_FILES, SEGMENT_INDEXES,
    SEGMENT_TASKS, SEGMENTS,
};

/// Maximum number of segments in one command. Their file lists can be long.
pub const SEGMENT_BATCH_SIZE: usize = 64;
/// Maximum number of indexes or vchannels in one command.
pub const INDEX_BATCH_SIZE: usize = 256;

/// Discards the listed records that are still unused. Does nothing while GC is on hold (`held` has the reason).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiscardRecords {
    /// Ordered so that compaction inputs precede their results.
    pub segments: Vec<i64>,
    /// Pairs of segment id and index id.
    pub indexes: Vec<(i64, i64)>,
    /// Segments are kept for this time after they were dropped.
    pub drop_tolerance_ms: u64,
}

/// Deletes discarded records whose files are gone, and the checkpoints of vchannels without a collection. Skips records
/// that a collection snapshot references.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PurgeRecords {
    pub segments: Vec<i64>,
    pub indexes: Vec<(i64, i64)>,
    pub vchannels: Vec<String>,
}

fn check_batch_size(segments: usize, others: usize) -> Result<(), Rejection> {
    if segments > SEGMENT_BATCH_SIZE || others > INDEX_BATCH_SIZE {
        let detail = format!("{segments} segments and {others} other records are too many for one command");
        return Err(Rejection::ParameterTooLarge { detail });
    }
    Ok(())
}

impl DiscardRecords {
    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<GarbageReply, ApplyError> {
        check_batch_size(self.segments.len(), self.indexes.len())?;
        let mut segments = 0;
        let mut indexes = 0;
        if GARBAGE.get_or_default(ctx.txn, &())?.held.is_empty() {
            for id in &self.segments {
                segments += u32::from(self.discard_segment(ctx, *id)?);
            }
            for key in &self.indexes {
                indexes += u32::from(discard_index(ctx, *key)?);
            }
        }
        Ok(GarbageReply::Discarded { segments, indexes })
    }

    fn discard_segment(&self, ctx: &mut CommandContext<'_, '_>, id: i64) -> io::Result<bool> {
        let Some(row) = SEGMENTS.get(ctx.txn, &id)? else { return Ok(false) };
        if !is_segment_unused(ctx.txn, &row, self.drop_tolerance_ms, ctx.now_ms, &|_| false)?
            || pause::is_paused(ctx.txn, row.collection_id, ctx.now_ms)?
        {
            return Ok(false);
        }
        if !undrop::release_to_gc(ctx.txn, &row)? {
            return Ok(false);
        }
        let files = SEGMENT_FILES.get_or_default(ctx.txn, &id)?;
        let indexes = TaskView::new(ctx.txn).indexes(id)?;
        indexes.iter().for_each(|index| SEGMENT_INDEXES.delete(ctx.txn, &(id, index.index_id)));
        segment::remove(ctx.txn, &row)?;
        COLLECTION_DISCARDED.put(ctx.txn, &(row.collection_id, row.partition_id, id), &store::Present {});
        let event = Event::SegmentsChanged { collection_id: row.collection_id };
        if !ctx.events.contains(&event) {
            ctx.events.push(event);
        }
        let discarded = store::DiscardedSegment { segment: Some(row), files: Some(files), indexes, at_ms: ctx.now_ms };
        DISCARDED_SEGMENTS.put(ctx.txn, &id, &discarded);
        Ok(true)
    }
}

fn discard_index(ctx: &mut CommandContext<'_, '_>, key: (i64, i64)) -> io::Result<bool> {
    let Some(row) = SEGMENT_INDEXES.get(ctx.txn, &key)? else { return Ok(false) };
    if !is_index_unused(ctx.txn, &row)? || pause::is_paused(ctx.txn, row.collection_id, ctx.now_ms)? {
        return Ok(false);
    }
    SEGMENT_INDEXES.delete(ctx.txn, &key);
    DISCARDED_INDEXES.put(ctx.txn, &key, &store::DiscardedIndex { index: Some(row), at_ms: ctx.now_ms });
    Ok(true)
}

/// Sets the discard time of a segment and its indexes to now, because a collection snapshot used their files until now.
/// The files are then retained for the backups that contain that snapshot.
pub(crate) fn reset_discard_time(
    ctx: &mut CommandContext<'_, '_>,
    segment_id: i64,
    indexes: &[store::SegmentIndex],
) -> io::Result<()> {
    if let Some(row) = DISCARDED_SEGMENTS.get(ctx.txn, &segment_id)? {
        DISCARDED_SEGMENTS.put(ctx.txn, &segment_id, &store::DiscardedSegment { at_ms: ctx.now_ms, ..row });
    }
    for key in indexes.iter().map(|index| (segment_id, index.index_id)) {
        if let Some(row) = DISCARDED_INDEXES.get(ctx.txn, &key)? {
            DISCARDED_INDEXES.put(ctx.txn, &key, &store::DiscardedIndex { at_ms: ctx.now_ms, ..row });
        }
    }
    Ok(())
}

/// Whether no record and no WAL position still needs this segment. Query nodes may still use its files. `is_discarded`
/// says which other segments to treat as discarded.
///
/// Compaction inputs are discarded before their result: while they exist, queries may fall back to them, and then need
/// the later deletes in the result's files. An import finds its current segments through the segments they replaced, so
/// all of its segments are kept until the import ends.
pub(super) fn is_segment_unused(
    read: &dyn Read,
    row: &store::Segment,
    drop_tolerance_ms: u64,
    now_ms: u64,
    is_discarded: &dyn Fn(i64) -> bool,
) -> io::Result<bool> {
    let is_recent = now_ms.saturating_sub(row.dropped_at_ms) < drop_tolerance_ms;
    if row.state() != SegmentState::Dropped || row.importing || is_recent {
        return Ok(false);
    }
    for input in &row.compaction_from {
        if !is_discarded(*input) && SEGMENTS.get(read, input)?.is_some() {
            return Ok(false);
        }
    }
    Ok(SEGMENT_TASKS.page(read, &row.id, None, 1)?.is_empty() && is_checkpointed(read, row)?)
}

/// Whether streaming nodes will never replay the segment's rows from the WAL. A replay would recreate a missing
/// segment, and so duplicate rows that are also in other segments.
fn is_checkpointed(read: &dyn Read, row: &store::Segment) -> io::Result<bool> {
    if COLLECTION_SUMMARIES.get(read, &row.collection_id)?.is_none() {
        return Ok(true);
    }
    let checkpoint = CHECKPOINTS.get(read, &row.vchannel)?.and_then(|row| row.position);
    if checkpoint.is_none() {
        // An undropped collection has new vchannels, and its retired vchannels are never replayed.
        return Ok(COLLECTIONS.get(read, &row.collection_id)?.is_some_and(|meta| meta.has_retired(&row.vchannel)));
    }
    // For a segment without a position, use the drop time as an upper bound.
    let end = row.end_ts().unwrap_or(row.dropped_at_ms << LOGICAL_BITS);
    Ok(checkpoint.is_some_and(|checkpoint| checkpoint.timestamp >= end))
}

/// Whether the row's index is dropped and not being built. A dropped segment's indexes are discarded along with it.
pub(super) fn is_index_unused(read: &dyn Read, row: &store::SegmentIndex) -> io::Result<bool> {
    let kind = u8::try_from(i32::from(TaskKind::Index)).unwrap_or(u8::MAX);
    Ok(INDEXES.get(read, &(row.collection_id, row.index_id))?.is_none()
        && !undrop::is_index_retained(read, row.collection_id, row.index_id)?
        && SEGMENT_TASKS.get(read, &(row.segment_id, kind, row.index_id))?.is_none())
}

/// Whether a vchannel's collection and all records of its segments are deleted.
pub(super) fn is_channel_unused(read: &dyn Read, vchannel: &str) -> io::Result<bool> {
    let Some(collection_id) = segment::collection_of(vchannel) else { return Ok(false) };
    Ok(COLLECTION_SUMMARIES.get(read, &collection_id)?.is_none() && is_purged(read, collection_id, None)?)
}

/// Whether the collection or partition has no segment records left, including discarded records.
pub(super) fn is_purged(read: &dyn Read, collection_id: i64, partition_id: Option<i64>) -> io::Result<bool> {
    Ok(match partition_id {
        Some(partition_id) => {
            let key = (collection_id, partition_id);
            COLLECTION_SEGMENTS.page(read, &key, None, 1)?.is_empty()
                && COLLECTION_DISCARDED.page(read, &key, None, 1)?.is_empty()
        }
        None => {
            COLLECTION_SEGMENTS.page(read, &collection_id, None, 1)?.is_empty()
                && COLLECTION_DISCARDED.page(read, &collection_id, None, 1)?.is_empty()
        }
    })
}

impl PurgeRecords {
    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<GarbageReply, ApplyError> {
        check_batch_size(self.segments.len(), self.indexes.len().max(self.vchannels.len()))?;
        for id in &self.segments {
            let Some(row) = DISCARDED_SEGMENTS.get(ctx.txn, id)? else { continue };
            if SnapshotView::new(ctx.txn).is_referenced(*id)? {
                continue;
            }
            let store::Segment { collection_id, partition_id, .. } = row.segment.unwrap_or_default();
            COLLECTION_DISCARDED.delete(ctx.txn, &(collection_id, partition_id, *id));
            DISCARDED_SEGMENTS.delete(ctx.txn, id);
        }
        for key in &self.indexes {
            let Some(row) = DISCARDED_INDEXES.get(ctx.txn, key)? else { continue };
            if !SnapshotView::new(ctx.txn).is_referenced(row.index.unwrap_or_default().build_id)? {
                DISCARDED_INDEXES.delete(ctx.txn, key);
            }
        }
        for vchannel in &self.vchannels {
            if is_channel_unused(ctx.txn, vchannel)? {
                segment::delete_channel(ctx.txn, vchannel)?;
            }
        }
        Ok(GarbageReply::Done)
    }
}

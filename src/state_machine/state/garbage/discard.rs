//! Moves unused records out of their tables, and deletes them after their files. The leader names the records, and the
//! command checks again whether they are unused, because they may have changed since.

use std::io;

use roost_raft::kv::Read;
use serde::{Deserialize, Serialize};

use super::{COLLECTION_DISCARDED, DISCARDED_INDEXES, DISCARDED_SEGMENTS, GARBAGE, GarbageReply, pause};
use crate::error::Rejection;
use crate::pb::common::SegmentState;
use crate::pb::store::{self, TaskKind};
use crate::state::LOGICAL_BITS;
use crate::state::collection::undrop;
use crate::state::collection_snapshot::SnapshotView;
use crate::state::context::{CommandContext, Refusal};
use crate::state::event::Event;
use crate::state::segment;
use crate::state::tables::{
    CHECKPOINTS, COLLECTION_LINES, COLLECTION_SEGMENTS, COLLECTIONS, INDEXES, SEGMENT_FILES, SEGMENT_INDEXES,
    SEGMENT_TASKS, SEGMENTS,
};
use crate::state::task::TaskView;

/// Maximum number of segments in one command. The lists of their files can be long.
pub const SEGMENTS_AT_ONCE: usize = 64;
/// Maximum number of indexes or vchannels in one command.
pub const INDEXES_AT_ONCE: usize = 256;

/// Discards the records that are unused, and skips the others.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Discard {
    /// Inputs of compactions before their results.
    pub segments: Vec<i64>,
    /// Segment and index.
    pub indexes: Vec<(i64, i64)>,
    /// Segments are kept for this time after they were dropped.
    pub drop_tolerance_ms: u64,
}

/// Deletes discarded records whose files are deleted, and the checkpoints of vchannels without a collection. Skips
/// records that a snapshot holds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Forget {
    pub segments: Vec<i64>,
    pub indexes: Vec<(i64, i64)>,
    pub vchannels: Vec<String>,
}

fn check(segments: usize, others: usize) -> Result<(), Rejection> {
    if segments > SEGMENTS_AT_ONCE || others > INDEXES_AT_ONCE {
        let detail = format!("{segments} segments and {others} other records are too many for one command");
        return Err(Rejection::ParameterTooLarge { detail });
    }
    Ok(())
}

impl Discard {
    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<GarbageReply, Refusal> {
        check(self.segments.len(), self.indexes.len())?;
        let (mut segments, mut indexes) = (0, 0);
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
        if !is_unused(ctx.txn, &row, self.drop_tolerance_ms, ctx.now_ms, &|_| false)?
            || pause::is_paused(ctx.txn, row.collection_id, ctx.now_ms)?
        {
            return Ok(false);
        }
        if !undrop::release(ctx.txn, &row)? {
            return Ok(false);
        }
        let files = SEGMENT_FILES.get_or_default(ctx.txn, &id)?;
        let indexes = TaskView::new(ctx.txn).indexes(id)?;
        indexes.iter().for_each(|built| SEGMENT_INDEXES.delete(ctx.txn, &(id, built.index_id)));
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

/// Lets the discarded records of a segment and of these indexes count as discarded now, because a snapshot has named
/// their files until now. Backups that contain the snapshot then keep them.
pub(in crate::state) fn discarded_anew(
    ctx: &mut CommandContext<'_, '_>,
    segment_id: i64,
    indexes: &[store::SegmentIndex],
) -> io::Result<()> {
    if let Some(row) = DISCARDED_SEGMENTS.get(ctx.txn, &segment_id)? {
        DISCARDED_SEGMENTS.put(ctx.txn, &segment_id, &store::DiscardedSegment { at_ms: ctx.now_ms, ..row });
    }
    for key in indexes.iter().map(|built| (segment_id, built.index_id)) {
        if let Some(row) = DISCARDED_INDEXES.get(ctx.txn, &key)? {
            DISCARDED_INDEXES.put(ctx.txn, &key, &store::DiscardedIndex { at_ms: ctx.now_ms, ..row });
        }
    }
    Ok(())
}

/// Whether no record and no log position needs this segment. Query nodes may still use its files. `is_gone` tells which
/// other segments count as discarded.
///
/// The inputs of a compaction are discarded before its result. While they exist, queries may return to them, and need
/// the later deletes in the result's files. An import finds its new segments through those that they replaced, so all
/// of them stay until it ends.
pub(super) fn is_unused(
    read: &dyn Read,
    row: &store::Segment,
    drop_tolerance_ms: u64,
    now_ms: u64,
    is_gone: &dyn Fn(i64) -> bool,
) -> io::Result<bool> {
    let is_young = now_ms.saturating_sub(row.dropped_at_ms) < drop_tolerance_ms;
    if row.state() != SegmentState::Dropped || row.importing || is_young {
        return Ok(false);
    }
    for input in &row.compaction_from {
        if !is_gone(*input) && SEGMENTS.get(read, input)?.is_some() {
            return Ok(false);
        }
    }
    Ok(SEGMENT_TASKS.page(read, &row.id, None, 1)?.is_empty() && is_saved(read, row)?)
}

/// Whether streaming nodes will never read the segment's rows from the log again. They would create a missing segment
/// anew, with rows that are also in other segments.
fn is_saved(read: &dyn Read, row: &store::Segment) -> io::Result<bool> {
    if COLLECTION_LINES.get(read, &row.collection_id)?.is_none() {
        return Ok(true);
    }
    let saved = CHECKPOINTS.get(read, &row.vchannel)?.and_then(|row| row.position);
    if saved.is_none() {
        return Ok(COLLECTIONS.get(read, &row.collection_id)?.is_some_and(|own| own.has_retired(&row.vchannel)));
    }
    // Without a position, the segment began at some time before it was dropped.
    let end = row.end_ts().unwrap_or(row.dropped_at_ms << LOGICAL_BITS);
    Ok(saved.is_some_and(|saved| saved.timestamp >= end))
}

/// Whether the row belongs to a dropped index that no node builds. Indexes of dropped segments leave with the segment.
pub(super) fn is_index_unused(read: &dyn Read, row: &store::SegmentIndex) -> io::Result<bool> {
    let kind = u8::try_from(i32::from(TaskKind::Index)).unwrap_or(u8::MAX);
    Ok(INDEXES.get(read, &(row.collection_id, row.index_id))?.is_none()
        && !undrop::is_index_kept(read, row.collection_id, row.index_id)?
        && SEGMENT_TASKS.get(read, &(row.segment_id, kind, row.index_id))?.is_none())
}

/// Whether a vchannel's collection and all records of its segments are deleted.
pub(super) fn is_channel_unused(read: &dyn Read, vchannel: &str) -> io::Result<bool> {
    let Some(collection_id) = segment::collection_of(vchannel) else { return Ok(false) };
    Ok(COLLECTION_LINES.get(read, &collection_id)?.is_none() && is_clean(read, collection_id, None)?)
}

/// Whether there are no records of segments, not even of discarded ones.
pub(super) fn is_clean(read: &dyn Read, collection_id: i64, partition_id: Option<i64>) -> io::Result<bool> {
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

impl Forget {
    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<GarbageReply, Refusal> {
        check(self.segments.len(), self.indexes.len().max(self.vchannels.len()))?;
        for id in &self.segments {
            let Some(row) = DISCARDED_SEGMENTS.get(ctx.txn, id)? else { continue };
            if SnapshotView::new(ctx.txn).holds(*id)? {
                continue;
            }
            let store::Segment { collection_id, partition_id, .. } = row.segment.unwrap_or_default();
            COLLECTION_DISCARDED.delete(ctx.txn, &(collection_id, partition_id, *id));
            DISCARDED_SEGMENTS.delete(ctx.txn, id);
        }
        for key in &self.indexes {
            let Some(row) = DISCARDED_INDEXES.get(ctx.txn, key)? else { continue };
            if !SnapshotView::new(ctx.txn).holds(row.index.unwrap_or_default().build_id)? {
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

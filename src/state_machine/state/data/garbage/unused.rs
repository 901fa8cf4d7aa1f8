//! Decides which records of segments, indexes and vchannels nothing needs any more.

use std::io;

use roost_machine::kv::Read;

use super::COLLECTION_DISCARDED;
use crate::pb::common::SegmentState;
use crate::pb::store::{self, TaskKind};
use crate::state::LOGICAL_BITS;
use crate::state::catalog::collection::undrop;
use crate::state::data::segment;
use crate::state::engine::tables::{
    CHECKPOINTS, COLLECTION_SEGMENTS, COLLECTION_SUMMARIES, COLLECTIONS, INDEXES, SEGMENT_TASKS, SEGMENTS,
};

/// Whether no record and no WAL position still needs this segment. Query nodes may still use its files. `is_discarded`
/// says which other segments to treat as discarded.
///
/// Compaction inputs are discarded before their result: while they exist, queries may fall back to them, and then need
/// the later deletes in the result's files. An import finds its current segments through the segments they replaced, so
/// all of its segments are kept until the import ends.
pub(super) fn is_segment_unused(
    read: &dyn Read,
    row: &store::Segment,
    window_ms: u64,
    now_ms: u64,
    is_discarded: &dyn Fn(i64) -> bool,
) -> io::Result<bool> {
    let is_recent = now_ms.saturating_sub(row.dropped_at_ms) < window_ms;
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

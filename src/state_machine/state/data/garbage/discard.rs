//! Moves unused records of segments and indexes to tables that only garbage collection (GC) reads. The leader selects
//! the records, and apply rechecks them for races.

use std::fmt;
use std::io;

use serde::{Deserialize, Serialize};

use super::unused::{is_index_unused, is_segment_unused};
use super::{COLLECTION_DISCARDED, DISCARDED_INDEXES, DISCARDED_SEGMENTS, Discarded, GARBAGE, pause};
use crate::error::Rejection;
use crate::pb::store;
use crate::state::catalog::collection::undrop;
use crate::state::data::history;
use crate::state::data::segment;
use crate::state::data::task::TaskView;
use crate::state::engine::tables::{SEGMENT_FILES, SEGMENT_INDEXES, SEGMENTS};
use crate::state::{Apply, ApplyError, CommandContext, Event, Flags};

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
    /// Segments are kept for this time after they were dropped, unless their database has its own window.
    pub drop_tolerance_ms: u64,
}

impl Apply for DiscardRecords {
    const NAME: &'static str = "discard_records";
    type Reply = Discarded;

    fn flags(&self) -> Flags {
        Flags::FREES_SPACE | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Discarded, ApplyError> {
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
        Ok(Discarded { segments, indexes })
    }
}

impl fmt::Display for DiscardRecords {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "discard segments={:?} indexes={:?}", self.segments, self.indexes)
    }
}

impl DiscardRecords {
    fn discard_segment(&self, ctx: &mut CommandContext<'_, '_>, id: i64) -> io::Result<bool> {
        let Some(row) = SEGMENTS.get(ctx.txn, &id)? else { return Ok(false) };
        let window_ms = history::HistoryView::new(ctx.txn).window_ms(row.collection_id, self.drop_tolerance_ms)?;
        if !is_segment_unused(ctx.txn, &row, window_ms, ctx.now_ms, &|_| false)?
            || pause::is_paused(ctx.txn, row.collection_id, ctx.now_ms)?
        {
            return Ok(false);
        }
        if !undrop::release_to_gc(ctx.txn, &row)? {
            return Ok(false);
        }
        let files = SEGMENT_FILES.get_or_default(ctx.txn, &id)?;
        let indexes = TaskView::new(ctx.txn).indexes(id)?;
        for index in &indexes {
            SEGMENT_INDEXES.delete(ctx.txn, &(id, index.index_id));
        }
        history::on_discarded(ctx, &row)?;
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

pub(super) fn check_batch_size(segments: usize, others: usize) -> Result<(), Rejection> {
    if segments > SEGMENT_BATCH_SIZE || others > INDEX_BATCH_SIZE {
        let detail = format!("{segments} segments and {others} other records are too many for one command");
        return Err(Rejection::ParameterTooLarge { detail });
    }
    Ok(())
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

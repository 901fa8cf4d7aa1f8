//! Read-only queries about garbage collection (GC). GC discards a segment's or index's metadata record, deletes its
//! files, and then purges the record. A hold blocks deletions until an operator has reviewed a dry run.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::io;

use roost_machine::kv::Read;

use super::status::HOLD_CLONED;
use super::unused::{is_channel_unused, is_index_unused, is_purged, is_segment_unused};
use super::{
    COLLECTION_DISCARDED, DISCARDED_INDEXES, DISCARDED_SEGMENTS, FileOwnership, GARBAGE, GcSchedule, OWNERSHIP, RUNS,
    begin, ownership, pause,
};
use crate::pb::common::SegmentState;
use crate::pb::store;
use crate::state::catalog::vector::vector_fields;
use crate::state::data::history::HistoryView;
use crate::state::engine::clock;
use crate::state::engine::tables::{
    CHECKPOINTS, COLLECTION_SEGMENTS, COLLECTIONS, INDEXES, LOADS, SEGMENT_INDEXES, SEGMENTS,
};

/// A segment id and an index id.
type SegmentIndexKey = (i64, i64);

#[derive(Clone, Copy)]
pub struct GarbageView<'a> {
    read: &'a dyn Read,
}

impl<'a> GarbageView<'a> {
    pub fn new(read: &'a dyn Read) -> Self {
        GarbageView { read }
    }

    /// Returns the schedule state and the hold reason, if any.
    pub fn status(&self) -> io::Result<store::Garbage> {
        GARBAGE.get_or_default(self.read, &())
    }

    /// Whether a clone of this cluster was detected since the hold was last released.
    pub fn has_clone(&self) -> io::Result<bool> {
        Ok(self.status()?.held == HOLD_CLONED)
    }

    pub fn ownership(&self) -> io::Result<FileOwnership> {
        FileOwnership::read(self.read)
    }

    /// Returns the result of the latest comparison of the records with the object store.
    pub fn findings(&self) -> io::Result<store::GarbageFindings> {
        Ok(OWNERSHIP.get_or_default(self.read, &())?.findings.unwrap_or_default())
    }

    /// Returns why the latest findings prevent releasing the hold, with advice for the operator.
    pub fn release_blocker(&self) -> io::Result<Option<String>> {
        ownership::release_blocker(self.read)
    }

    /// Whether Milvus' nodes have files in the object store, as far as the records tell.
    pub fn has_segments(&self) -> io::Result<bool> {
        Ok(!SEGMENTS.page(self.read, &(), None, 1)?.is_empty() || !self.discarded_segments(None, 1)?.is_empty())
    }

    /// Returns the collections that have live or discarded segment records. Reads two keys per collection.
    pub fn collections_with_records(&self) -> io::Result<BTreeSet<i64>> {
        let mut ids = BTreeSet::new();
        for table in [COLLECTION_SEGMENTS, COLLECTION_DISCARDED] {
            let mut after = None;
            while let Some(((id, _, _), _)) = table.page(self.read, &(), after.as_ref(), 1)?.pop() {
                ids.insert(id);
                after = Some((id, i64::MAX, i64::MAX));
            }
        }
        Ok(ids)
    }

    /// Returns up to `limit` (collection, partition, segment) keys of the collection's discarded segments.
    pub fn discarded_keys(
        &self,
        collection_id: i64,
        after: Option<(i64, i64, i64)>,
        limit: usize,
    ) -> io::Result<Vec<(i64, i64, i64)>> {
        let page = COLLECTION_DISCARDED.page(self.read, &collection_id, after.as_ref(), limit)?;
        Ok(page.into_iter().map(|(key, _)| key).collect())
    }

    /// Returns the latest runs, the newest first.
    pub fn runs(&self) -> io::Result<Vec<store::GarbageRun>> {
        let page = RUNS.page(self.read, &(), None, usize::MAX)?;
        Ok(page.into_iter().rev().map(|(_, run)| run).collect())
    }

    pub fn run(&self, id: i64) -> io::Result<Option<store::GarbageRun>> {
        RUNS.get(self.read, &id)
    }

    /// Returns the active pauses.
    pub fn pauses(&self) -> io::Result<Vec<pause::ActivePause>> {
        pause::list_active(self.read, clock::now_ms(self.read)?)
    }

    /// Whether deletions are paused for the collection. Id 0 means an unknown collection.
    pub fn is_paused(&self, collection_id: i64) -> io::Result<bool> {
        pause::is_paused(self.read, collection_id, clock::now_ms(self.read)?)
    }

    pub fn is_due(&self, schedule: GcSchedule) -> io::Result<bool> {
        begin::is_due(self.read, schedule, clock::now_ms(self.read)?)
    }

    /// Whether the collection or partition has no segment records left, including discarded records.
    pub fn is_purged(&self, collection_id: i64, partition_id: Option<i64>) -> io::Result<bool> {
        is_purged(self.read, collection_id, partition_id)
    }

    /// Scans up to `limit` segments after the id `after`, and returns the unused segments and the last id scanned.
    /// Segments in `discarded` are treated as already discarded, and the unused segments are added to that set.
    pub fn unused_segments(
        &self,
        after: Option<i64>,
        limit: usize,
        drop_tolerance_ms: u64,
        discarded: &mut BTreeSet<i64>,
    ) -> io::Result<(Vec<store::Segment>, Option<i64>)> {
        let now_ms = clock::now_ms(self.read)?;
        let mut unused = Vec::new();
        let page = SEGMENTS.page(self.read, &(), after.as_ref(), limit)?;
        let last = page.last().map(|(id, _)| *id);
        let mut windows = BTreeMap::new();
        for (id, row) in page.into_iter().filter(|(_, row)| row.state() == SegmentState::Dropped) {
            let window_ms = match windows.entry(row.collection_id) {
                Entry::Occupied(known) => *known.get(),
                Entry::Vacant(new) => {
                    *new.insert(HistoryView::new(self.read).window_ms(row.collection_id, drop_tolerance_ms)?)
                }
            };
            if is_segment_unused(self.read, &row, window_ms, now_ms, &|id| discarded.contains(&id))? {
                discarded.insert(id);
                unused.push(row);
            }
        }
        Ok((unused, last))
    }

    /// Scans up to `limit` segment indexes, and returns the unused indexes and the last key scanned.
    pub fn unused_indexes(
        &self,
        after: Option<(i64, i64)>,
        limit: usize,
    ) -> io::Result<(Vec<store::SegmentIndex>, Option<SegmentIndexKey>)> {
        let page = SEGMENT_INDEXES.page(self.read, &(), after.as_ref(), limit)?;
        let last = page.last().map(|(key, _)| *key);
        let mut unused = Vec::new();
        for (_, row) in page {
            if is_index_unused(self.read, &row)? {
                unused.push(row);
            }
        }
        Ok((unused, last))
    }

    /// Returns vchannels that have a checkpoint, but no collection and no records of segments.
    pub fn unused_channels(&self) -> io::Result<Vec<String>> {
        let mut unused = Vec::new();
        for (vchannel, _) in CHECKPOINTS.page(self.read, &(), None, usize::MAX)? {
            if is_channel_unused(self.read, &vchannel)? {
                unused.push(vchannel);
            }
        }
        Ok(unused)
    }

    /// Returns up to `limit` segments whose files are being deleted, after the id `after`.
    pub fn discarded_segments(&self, after: Option<i64>, limit: usize) -> io::Result<Vec<store::DiscardedSegment>> {
        DISCARDED_SEGMENTS.rows(self.read, &(), after.as_ref(), limit)
    }

    pub fn discarded_segment(&self, id: i64) -> io::Result<Option<store::DiscardedSegment>> {
        DISCARDED_SEGMENTS.get(self.read, &id)
    }

    /// Returns the discarded segments of a partition. A backup or a snapshot may still need their files.
    pub fn discarded_in_partition(&self, collection_id: i64, partition_id: i64) -> io::Result<Vec<store::Segment>> {
        let mut segments = Vec::new();
        for ((_, _, id), _) in COLLECTION_DISCARDED.page(self.read, &(collection_id, partition_id), None, usize::MAX)? {
            segments.extend(self.discarded_segment(id)?.and_then(|row| row.segment));
        }
        Ok(segments)
    }

    /// Returns up to `limit` indexes whose files are being deleted, after the segment and index `after`.
    pub fn discarded_indexes(&self, after: Option<(i64, i64)>, limit: usize) -> io::Result<Vec<store::DiscardedIndex>> {
        DISCARDED_INDEXES.rows(self.read, &(), after.as_ref(), limit)
    }

    /// Returns the segment's indexes whose files are being deleted.
    pub fn discarded_indexes_of(&self, segment_id: i64) -> io::Result<Vec<store::DiscardedIndex>> {
        DISCARDED_INDEXES.rows(self.read, &segment_id, None, usize::MAX)
    }

    /// Whether queries can read the collection's segments: it is loaded, or every vector field has an index.
    pub fn is_loadable(&self, collection_id: i64) -> io::Result<bool> {
        if LOADS.get(self.read, &collection_id)?.is_some() {
            return Ok(true);
        }
        let Some(collection) = COLLECTIONS.get(self.read, &collection_id)? else { return Ok(false) };
        let indexes = INDEXES.page(self.read, &collection_id, None, usize::MAX)?;
        let schema = collection.decoded_schema()?;
        Ok(vector_fields(&schema).all(|field| indexes.iter().any(|(_, index)| index.field_id == field.field_id)))
    }
}

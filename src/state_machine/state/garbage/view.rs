//! Queries about garbage collection, for the leader and for operators.

use std::collections::BTreeSet;
use std::io;

use roost_raft::kv::Read;

use super::discard::{is_channel_unused, is_clean, is_index_unused, is_unused};
use super::{
    COLLECTION_DISCARDED, DISCARDED_INDEXES, DISCARDED_SEGMENTS, GARBAGE, OWNERSHIP, Ownership, RUNS, Schedule,
    ownership, pause, run,
};
use crate::pb::common::SegmentState;
use crate::pb::store;
use crate::state::clock;
use crate::state::tables::{CHECKPOINTS, COLLECTION_SEGMENTS, COLLECTIONS, INDEXES, LOADS, SEGMENT_INDEXES, SEGMENTS};
use crate::state::vector::vector_fields;

/// A segment and its index.
type IndexPlace = (i64, i64);

/// Queries over the tables of garbage collection.
#[derive(Clone, Copy)]
pub struct GarbageView<'a> {
    read: &'a dyn Read,
}

impl<'a> GarbageView<'a> {
    pub fn new(read: &'a dyn Read) -> Self {
        GarbageView { read }
    }

    /// Returns the schedule, and why deletions are held back.
    pub fn status(&self) -> io::Result<store::Garbage> {
        GARBAGE.get_or_default(self.read, &())
    }

    /// Whether a copy of this cluster was seen since the last release.
    pub fn has_twin(&self) -> io::Result<bool> {
        Ok(self.status()?.held == run::TWIN)
    }

    pub fn ownership(&self) -> io::Result<Ownership> {
        Ownership::read(self.read)
    }

    /// Returns the result of the latest comparison of the records with the object store.
    pub fn findings(&self) -> io::Result<store::GarbageFindings> {
        Ok(OWNERSHIP.get_or_default(self.read, &())?.findings.unwrap_or_default())
    }

    /// Returns why these findings forbid a release of deletions, and what to do about it.
    pub fn objection(&self) -> io::Result<Option<String>> {
        ownership::objection(self.read)
    }

    /// Whether Milvus' nodes have files in the object store, as far as the records tell.
    pub fn has_segments(&self) -> io::Result<bool> {
        Ok(!SEGMENTS.page(self.read, &(), None, 1)?.is_empty() || !self.discarded_segments(None, 1)?.is_empty())
    }

    /// Returns the collections that have records of segments, including discarded ones. Reads two keys of each.
    pub fn collections_with_records(&self) -> io::Result<BTreeSet<i64>> {
        let mut found = BTreeSet::new();
        for table in [COLLECTION_SEGMENTS, COLLECTION_DISCARDED] {
            let mut after = None;
            while let Some(((id, _, _), _)) = table.page(self.read, &(), after.as_ref(), 1)?.pop() {
                found.insert(id);
                after = Some((id, i64::MAX, i64::MAX));
            }
        }
        Ok(found)
    }

    /// Returns up to `limit` keys of a collection's segments whose files are being deleted: collection, partition and
    /// segment.
    pub fn discarded_of(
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

    /// Returns the current pauses as collection (0: all), ticket, and end in milliseconds since 1970.
    pub fn pauses(&self) -> io::Result<Vec<(i64, String, u64)>> {
        pause::current(self.read, clock::now_ms(self.read)?)
    }

    /// Whether nothing of this collection may be deleted. Collection 0 means an unknown one.
    pub fn is_paused(&self, collection_id: i64) -> io::Result<bool> {
        pause::is_paused(self.read, collection_id, clock::now_ms(self.read)?)
    }

    /// Whether the leader should begin a run.
    pub fn is_due(&self, schedule: Schedule) -> io::Result<bool> {
        run::is_due(self.read, schedule, clock::now_ms(self.read)?)
    }

    /// Whether no record of a segment is left, not even one whose files are being deleted.
    pub fn is_clean(&self, collection_id: i64, partition_id: Option<i64>) -> io::Result<bool> {
        is_clean(self.read, collection_id, partition_id)
    }

    /// Returns the unused ones of the next `limit` segments after the id `after`, and the last id that was checked.
    /// Segments in `gone` count as discarded, and unused ones are added to it.
    pub fn unused_segments(
        &self,
        after: Option<i64>,
        limit: usize,
        drop_tolerance_ms: u64,
        gone: &mut BTreeSet<i64>,
    ) -> io::Result<(Vec<store::Segment>, Option<i64>)> {
        let (now_ms, mut found) = (clock::now_ms(self.read)?, Vec::new());
        let page = SEGMENTS.page(self.read, &(), after.as_ref(), limit)?;
        let last = page.last().map(|(id, _)| *id);
        for (id, row) in page {
            if row.state() == SegmentState::Dropped
                && is_unused(self.read, &row, drop_tolerance_ms, now_ms, &|id| gone.contains(&id))?
            {
                gone.insert(id);
                found.push(row);
            }
        }
        Ok((found, last))
    }

    /// Returns the unused ones of the next `limit` rows of segments' indexes, and the last key that was checked.
    pub fn unused_indexes(
        &self,
        after: Option<(i64, i64)>,
        limit: usize,
    ) -> io::Result<(Vec<store::SegmentIndex>, Option<IndexPlace>)> {
        let page = SEGMENT_INDEXES.page(self.read, &(), after.as_ref(), limit)?;
        let (last, mut found) = (page.last().map(|(key, _)| *key), Vec::new());
        for (_, row) in page {
            if is_index_unused(self.read, &row)? {
                found.push(row);
            }
        }
        Ok((found, last))
    }

    /// Returns vchannels that have a checkpoint, but no collection and no records of segments.
    pub fn unused_channels(&self) -> io::Result<Vec<String>> {
        let mut found = Vec::new();
        for (vchannel, _) in CHECKPOINTS.page(self.read, &(), None, usize::MAX)? {
            if is_channel_unused(self.read, &vchannel)? {
                found.push(vchannel);
            }
        }
        Ok(found)
    }

    /// Returns up to `limit` segments whose files are being deleted, after the id `after`.
    pub fn discarded_segments(&self, after: Option<i64>, limit: usize) -> io::Result<Vec<store::DiscardedSegment>> {
        let page = DISCARDED_SEGMENTS.page(self.read, &(), after.as_ref(), limit)?;
        Ok(page.into_iter().map(|(_, row)| row).collect())
    }

    pub fn discarded_segment(&self, id: i64) -> io::Result<Option<store::DiscardedSegment>> {
        DISCARDED_SEGMENTS.get(self.read, &id)
    }

    /// Returns up to `limit` indexes whose files are being deleted, after the segment and index `after`.
    pub fn discarded_indexes(&self, after: Option<(i64, i64)>, limit: usize) -> io::Result<Vec<store::DiscardedIndex>> {
        let page = DISCARDED_INDEXES.page(self.read, &(), after.as_ref(), limit)?;
        Ok(page.into_iter().map(|(_, row)| row).collect())
    }

    /// Returns the segment's indexes whose files are being deleted.
    pub fn discarded_indexes_of(&self, segment_id: i64) -> io::Result<Vec<store::DiscardedIndex>> {
        let page = DISCARDED_INDEXES.page(self.read, &segment_id, None, usize::MAX)?;
        Ok(page.into_iter().map(|(_, row)| row).collect())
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

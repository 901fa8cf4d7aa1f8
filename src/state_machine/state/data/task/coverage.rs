//! Decides whether a segment has the vector indexes that it needs to be merged, and to replace its inputs in queries.

use std::io;

use roost_machine::kv::Read;

use super::rules::TaskRules;
use super::totals;
use crate::pb::common::IndexState;
use crate::pb::store;
use crate::state::catalog::index;
use crate::state::catalog::vector::vector_fields;
use crate::state::engine::tables::{COLLECTIONS, FLUSHED_TOTALS, INDEX_TOTALS, SEGMENT_INDEXES};

/// The indexes that each segment of a collection needs.
pub struct IndexCoverage<'a> {
    read: &'a dyn Read,
    /// The ids of the vector indexes.
    indexes: Vec<i64>,
    /// The indexes that a handoff may wait for: those, and their successors after the cut.
    awaited: Vec<(i64, store::IndexSuccession)>,
    /// False if a vector field has no index, so that no large segment is covered.
    is_complete: bool,
    /// True if the totals show that every flushed segment has all of these, which saves the per-segment lookups.
    all_indexed: bool,
    min_rows: i64,
}

impl<'a> IndexCoverage<'a> {
    pub fn new(read: &'a dyn Read, collection_id: i64) -> io::Result<Self> {
        let min_rows = TaskRules::read(read)?.min_indexed_rows;
        let Some(collection) = COLLECTIONS.get(read, &collection_id)? else {
            let awaited = Vec::new();
            let indexes = Vec::new();
            return Ok(IndexCoverage { read, indexes, awaited, is_complete: false, all_indexed: false, min_rows });
        };
        let existing = index::list_with_successors(read, collection_id)?;
        let schema = collection.decoded_schema()?;
        // A successor has a greater id than the index that it replaces, so this finds the latter.
        let index_for_field = |id: i64| existing.iter().find(|index| index.field_id == id).map(|index| index.id);
        let indexes: Vec<i64> = vector_fields(&schema).filter_map(|field| index_for_field(field.field_id)).collect();
        let is_complete = indexes.len() == vector_fields(&schema).count();
        let is_awaited = |index: &&store::Index| match index.replaces() {
            Some(old) => indexes.contains(&old) && index.succession_or_own().cut_id != 0,
            None => indexes.contains(&index.id),
        };
        let awaited = Vec::from_iter(existing.iter().filter(is_awaited).map(|row| (row.id, row.succession_or_own())));
        let flushed = FLUSHED_TOTALS.get_or_default(read, &collection_id)?.segments;
        let mut all_indexed = is_complete && flushed > 0;
        for (index, _) in &awaited {
            all_indexed &= INDEX_TOTALS.get_or_default(read, &(collection_id, *index))?.finished_segments == flushed;
        }
        Ok(IndexCoverage { read, indexes, awaited, is_complete, all_indexed, min_rows })
    }

    /// Whether every vector field has a finished index, or the segment is too small to need one.
    pub fn covers(&self, segment: &store::Segment) -> io::Result<bool> {
        let is_small = segment.sorted && segment.rows < self.min_rows;
        Ok(is_small || (self.is_complete && self.has_builds(segment)?))
    }

    /// Whether queries read a compaction's output instead of its inputs. It waits only for the indexes that are older
    /// than itself, as the ids tell. That set never grows, and a finished build stays on record, so a handoff is final.
    ///
    /// An index that replaces an older one counts from its cut on, for later outputs and for builds that are queued
    /// later. Neither has been handed off before.
    pub fn is_handed_off(&self, output: &store::Segment) -> io::Result<bool> {
        if self.all_indexed && totals::is_indexable(output) {
            return Ok(true);
        }
        for (index, succession) in self.awaited.iter().filter(|(_, succession)| succession.first_id < output.id) {
            let build = SEGMENT_INDEXES.get(self.read, &(output.id, *index))?.unwrap_or_default();
            if build.state() != IndexState::Finished && succession.cut_id < output.id.max(build.build_id) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn has_builds(&self, segment: &store::Segment) -> io::Result<bool> {
        if self.all_indexed && totals::is_indexable(segment) {
            return Ok(true);
        }
        for index in &self.indexes {
            let row = SEGMENT_INDEXES.get(self.read, &(segment.id, *index))?;
            if row.is_none_or(|row| row.state() != IndexState::Finished) {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

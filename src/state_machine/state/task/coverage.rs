//! Decides whether a segment is indexed well enough to be served: either every vector field has a finished index, or
//! the segment is too small to need one.

use std::io;

use roost_machine::kv::Read;

use super::rules::TaskRules;
use super::totals;
use crate::pb::common::IndexState;
use crate::pb::store;
use crate::state::index;
use crate::state::tables::{COLLECTIONS, FLUSHED_TOTALS, INDEX_TOTALS, SEGMENT_INDEXES};
use crate::state::vector::vector_fields;

/// The indexes that each segment of a collection needs.
pub struct IndexCoverage<'a> {
    read: &'a dyn Read,
    /// The index of each vector field. `None` if a field has no index, so that no segment is covered.
    indexes: Option<Vec<i64>>,
    /// True if the totals show that every flushed segment has these indexes, which saves the per-segment lookups.
    all_indexed: bool,
    min_rows: i64,
}

impl<'a> IndexCoverage<'a> {
    pub fn new(read: &'a dyn Read, collection_id: i64) -> io::Result<Self> {
        let min_rows = TaskRules::read(read)?.min_indexed_rows;
        let Some(collection) = COLLECTIONS.get(read, &collection_id)? else {
            return Ok(IndexCoverage { read, indexes: None, all_indexed: false, min_rows });
        };
        let existing = index::list(read, collection_id)?;
        let schema = collection.decoded_schema()?;
        let index_for_field = |id: i64| existing.iter().find(|index| index.field_id == id).map(|index| index.id);
        let indexes: Option<Vec<i64>> = vector_fields(&schema).map(|field| index_for_field(field.field_id)).collect();
        let flushed = FLUSHED_TOTALS.get_or_default(read, &collection_id)?.segments;
        let mut all_indexed = indexes.is_some() && flushed > 0;
        for index in indexes.iter().flatten() {
            all_indexed &= INDEX_TOTALS.get_or_default(read, &(collection_id, *index))?.finished_segments == flushed;
        }
        Ok(IndexCoverage { read, indexes, all_indexed, min_rows })
    }

    pub fn covers(&self, segment: &store::Segment) -> io::Result<bool> {
        if (segment.sorted && segment.rows < self.min_rows) || (self.all_indexed && totals::is_indexable(segment)) {
            return Ok(true);
        }
        let Some(indexes) = &self.indexes else { return Ok(false) };
        for index in indexes {
            let row = SEGMENT_INDEXES.get(self.read, &(segment.id, *index))?;
            if row.is_none_or(|row| row.state() != IndexState::Finished) {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

//! Decides whether queries can use a segment's files. Either every vector field has a finished index, or the segment is
//! too small for one.

use std::io;

use roost_raft::kv::Read;

use super::rules::TaskRules;
use super::totals;
use crate::pb::common::IndexState;
use crate::pb::store;
use crate::state::index;
use crate::state::tables::{COLLECTIONS, FLUSHED_TOTALS, INDEX_TOTALS, SEGMENT_INDEXES};
use crate::state::vector::vector_fields;

/// The indexes that each segment of a collection needs.
pub struct Covered<'a> {
    read: &'a dyn Read,
    /// The index of each vector field. `None` if a field has no index, so that no segment is covered.
    indexes: Option<Vec<i64>>,
    /// The totals show that every flushed segment has these indexes, so that none has to be looked up.
    is_complete: bool,
    min_rows: i64,
}

impl<'a> Covered<'a> {
    pub fn of(read: &'a dyn Read, collection_id: i64) -> io::Result<Self> {
        let min_rows = TaskRules::read(read)?.min_indexed_rows;
        let Some(collection) = COLLECTIONS.get(read, &collection_id)? else {
            return Ok(Covered { read, indexes: None, is_complete: false, min_rows });
        };
        let present = index::of_collection(read, collection_id)?;
        let schema = collection.decoded_schema()?;
        let of_field = |id: i64| present.iter().find(|index| index.field_id == id).map(|index| index.id);
        let indexes: Option<Vec<i64>> = vector_fields(&schema).map(|field| of_field(field.field_id)).collect();
        let flushed = FLUSHED_TOTALS.get_or_default(read, &collection_id)?.segments;
        let mut is_complete = indexes.is_some() && flushed > 0;
        for index in indexes.iter().flatten() {
            is_complete &= INDEX_TOTALS.get_or_default(read, &(collection_id, *index))?.finished_segments == flushed;
        }
        Ok(Covered { read, indexes, is_complete, min_rows })
    }

    pub fn has(&self, segment: &store::Segment) -> io::Result<bool> {
        if (segment.sorted && segment.rows < self.min_rows) || (self.is_complete && totals::counts(segment)) {
            return Ok(true);
        }
        let Some(indexes) = &self.indexes else { return Ok(false) };
        for index in indexes {
            let built = SEGMENT_INDEXES.get(self.read, &(segment.id, *index))?;
            if built.is_none_or(|built| built.state() != IndexState::Finished) {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

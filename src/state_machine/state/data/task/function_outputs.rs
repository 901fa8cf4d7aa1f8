//! Decides which function outputs a segment lacks. Its own files are the record of the backfill, so the answer is the
//! same after a restore, an undrop or a migration.

use std::io;

use roost_machine::kv::Read;

use crate::pb::common::{SegmentLevel, SegmentState};
use crate::pb::store;
use crate::state::catalog::collection::backfilled_fields;
use crate::state::catalog::index;
use crate::state::cluster::worker::{self, Feature};
use crate::state::engine::tables::{SEGMENT_FILES, SEGMENT_INDEXES};

/// The outputs of a collection's functions that a backfill can compute.
pub struct FunctionOutputs<'a> {
    read: &'a dyn Read,
    outputs: Vec<FunctionOutput>,
    /// An unflushed segment with a lower schema version may predate a function. `None` if none was ever added: nodes of
    /// Milvus 2.6 report no version.
    schema_version: Option<i32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FunctionOutput {
    pub field_id: i64,
    index_id: Option<i64>,
    /// Hybrid timestamp at which the output's index was created, or else the collection last changed.
    pub since_ts: u64,
}

impl<'a> FunctionOutputs<'a> {
    pub(super) fn new(read: &'a dyn Read, collection: &store::Collection) -> io::Result<Self> {
        let fields = backfilled_fields(&collection.decoded_schema()?);
        if fields.is_empty() {
            return Ok(FunctionOutputs { read, outputs: Vec::new(), schema_version: None });
        }
        let indexes = index::list(read, collection.id)?;
        let to_output = |field_id| {
            let index = indexes.iter().find(|index| index.field_id == field_id);
            let since_ts = index.map_or(collection.updated_ts.max(collection.created_ts), |index| index.created_ts);
            FunctionOutput { field_id, index_id: index.map(|index| index.id), since_ts }
        };
        let schema_version = worker::was_used(read, Feature::AddFunction)?.then_some(collection.schema_version);
        Ok(FunctionOutputs { read, outputs: fields.into_iter().map(to_output).collect(), schema_version })
    }

    pub fn is_empty(&self) -> bool {
        self.outputs.is_empty()
    }

    /// Returns the outputs that the segment's rows lack.
    pub fn missing(&self, segment: &store::Segment) -> io::Result<Vec<FunctionOutput>> {
        let mut missing = Vec::new();
        for output in self.outputs.iter().filter(|_| segment.level() != SegmentLevel::L0) {
            if !self.is_indexed(segment, output)? {
                missing.push(*output);
            }
        }
        if missing.is_empty() {
            return Ok(missing);
        }
        let files = SEGMENT_FILES.get_or_default(self.read, &segment.id)?;
        // A schema change seals the growing segments, but they may have no files yet.
        let is_unsaved = segment.state() != SegmentState::Flushed && !segment.importing && files.binlogs.is_empty();
        let is_behind = self.schema_version.is_some_and(|version| segment.schema_version < version);
        missing.retain(|output| (is_unsaved && is_behind) || files.lacks_field(output.field_id));
        Ok(missing)
    }

    /// Index files prove that the segment has the field, which saves reading the long list of its binlogs.
    fn is_indexed(&self, segment: &store::Segment, output: &FunctionOutput) -> io::Result<bool> {
        let Some(index_id) = output.index_id else { return Ok(false) };
        Ok(SEGMENT_INDEXES.get(self.read, &(segment.id, index_id))?.is_some_and(|build| !build.files.is_empty()))
    }
}

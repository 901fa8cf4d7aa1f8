//! Decides whether a segment has enough values to build an index. Without an index, searches use brute force.

use crate::pb::data::{Binlog, FieldBinlog};
use crate::pb::schema::{CollectionSchema, DataType, FieldSchema};
use crate::pb::store;
use crate::state::catalog::collection::backfilled_fields;
use crate::state::catalog::param_key::{INDEX_TYPE, METRIC_TYPE};
use crate::state::catalog::vector::{vector_bytes, vector_fields};
use crate::state::upgrade::{self, Rules};

/// Index types that have no index files.
const FLAT_TYPES: [&str; 2] = ["FLAT", "BIN_FLAT"];
/// The prefix of the metric types that compare whole vector arrays.
const MAX_SIM: &str = "MAX_SIM";
/// The size of the length field that each vector array has in memory.
const LENGTH_BYTES: i64 = 4;

/// Whether indexes of this type are never built.
pub fn has_no_files(index_type: &str) -> bool {
    FLAT_TYPES.contains(&index_type)
}

/// A segment and an index that might be built for it.
pub(crate) struct IndexCandidate<'a> {
    pub segment: &'a store::Segment,
    pub files: &'a store::SegmentFiles,
    pub schema: &'a CollectionSchema,
    pub index: &'a store::Index,
}

impl IndexCandidate<'_> {
    pub fn is_worth_building(&self, rules: Rules, min_rows: i64) -> bool {
        // The segment is rewritten with the output soon, and the result gets the index.
        if rules.backfills_functions() && self.awaits_backfill() {
            return false;
        }
        let values = if rules.counts_vectors() { self.value_count() } else { upgrade::task::rows_without_nulls(self) };
        let index_type = self.index.param(INDEX_TYPE).unwrap_or_default();
        values >= min_rows && !has_no_files(index_type)
    }

    fn awaits_backfill(&self) -> bool {
        let field_id = self.index.field_id;
        backfilled_fields(self.schema).contains(&field_id) && self.files.lacks_field(field_id)
    }

    fn value_count(&self) -> i64 {
        let Some(field) = vector_fields(self.schema).find(|field| field.field_id == self.index.field_id) else {
            return self.segment.rows;
        };
        let metric = self.index.param(METRIC_TYPE).unwrap_or_default().to_uppercase();
        match field.data_type() {
            DataType::ArrayOfVector if metric.starts_with(MAX_SIM) => self.vector_count(field).min(self.segment.rows),
            DataType::ArrayOfVector => self.vector_count(field),
            // The segment may predate the field, and then has no binlogs for it.
            _ if field.nullable => self.sum(|log| log.entries_num.saturating_sub(self.null_count(log))),
            _ => self.segment.rows,
        }
    }

    /// Estimates the number of vectors in an array field from its binlog sizes.
    fn vector_count(&self, field: &FieldSchema) -> i64 {
        let per_row = LENGTH_BYTES + i64::from(field.nullable);
        let bytes = self.sum(|log| log.memory_size.saturating_sub(log.entries_num.saturating_mul(per_row)).max(0));
        bytes / vector_bytes(field).max(1)
    }

    /// Sums `amount` over the binlogs that contain the field.
    fn sum(&self, amount: impl Fn(&Binlog) -> i64) -> i64 {
        let field_id = self.index.field_id;
        let has_field = |group: &&FieldBinlog| group.field_id == field_id || group.child_fields.contains(&field_id);
        let logs = self.files.binlogs.iter().filter(has_field).flat_map(|group| &group.binlogs);
        logs.map(amount).fold(0, i64::saturating_add)
    }

    pub fn null_count(&self, log: &Binlog) -> i64 {
        log.field_null_counts.get(&self.index.field_id).copied().unwrap_or(0)
    }
}

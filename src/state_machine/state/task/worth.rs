//! Decides whether a segment has enough values for an index. Without one, searches read every row.

use crate::pb::data::{Binlog, FieldBinlog};
use crate::pb::schema::{CollectionSchema, DataType, FieldSchema};
use crate::pb::store;
use crate::state::param_key::{DIM, INDEX_TYPE, METRIC_TYPE};
use crate::state::vector::vector_fields;

/// The first apply version that counts the vectors in a segment's files.
pub(super) const VECTORS_SINCE: u32 = 10;
/// The index types without files.
const WITHOUT_FILES: [&str; 2] = ["FLAT", "BIN_FLAT"];
/// The start of the metrics that compare whole arrays of vectors.
const OF_ARRAYS: &str = "MAX_SIM";
/// In memory, each array of vectors has its length beside the vectors.
const LENGTH_BYTES: i64 = 4;

/// An index of one segment.
pub(super) struct Candidate<'a> {
    pub segment: &'a store::Segment,
    pub files: &'a store::SegmentFiles,
    pub schema: &'a CollectionSchema,
    pub index: &'a store::Index,
}

impl Candidate<'_> {
    pub fn is_worth_building(&self, apply_version: u32, min_rows: i64) -> bool {
        let values = if apply_version < VECTORS_SINCE { self.rows_without_nulls() } else { self.values() };
        let index_type = self.index.param(INDEX_TYPE).unwrap_or_default();
        values >= min_rows && !WITHOUT_FILES.contains(&index_type)
    }

    fn values(&self) -> i64 {
        let Some(field) = vector_fields(self.schema).find(|field| field.field_id == self.index.field_id) else {
            return self.segment.rows;
        };
        let metric = self.index.param(METRIC_TYPE).unwrap_or_default().to_uppercase();
        match field.data_type() {
            DataType::ArrayOfVector if metric.starts_with(OF_ARRAYS) => self.in_arrays(field).min(self.segment.rows),
            DataType::ArrayOfVector => self.in_arrays(field),
            // The segment may be older than the field, and has no logs of it then.
            _ if field.nullable => self.sum(|log| log.entries_num.saturating_sub(self.nulls(log))),
            _ => self.segment.rows,
        }
    }

    /// Estimates the number of vectors by the size of their logs.
    fn in_arrays(&self, field: &FieldSchema) -> i64 {
        let per_row = LENGTH_BYTES + i64::from(field.nullable);
        let bytes = self.sum(|log| log.memory_size.saturating_sub(log.entries_num.saturating_mul(per_row)).max(0));
        bytes / vector_bytes(field).max(1)
    }

    /// Adds up an amount over the logs that hold the field.
    fn sum(&self, amount: impl Fn(&Binlog) -> i64) -> i64 {
        let field_id = self.index.field_id;
        let holds = |group: &&FieldBinlog| group.field_id == field_id || group.child_fields.contains(&field_id);
        let logs = self.files.binlogs.iter().filter(holds).flat_map(|group| &group.binlogs);
        logs.map(amount).fold(0, i64::saturating_add)
    }

    fn nulls(&self, log: &Binlog) -> i64 {
        log.field_null_counts.get(&self.index.field_id).copied().unwrap_or(0)
    }

    /// The count before [`VECTORS_SINCE`].
    fn rows_without_nulls(&self) -> i64 {
        if self.index.param(METRIC_TYPE).is_none() {
            return self.segment.rows;
        }
        let logs = self.files.binlogs.iter().flat_map(|group| &group.binlogs);
        self.segment.rows.saturating_sub(logs.map(|log| self.nulls(log)).fold(0, i64::saturating_add))
    }
}

/// Returns the size of one vector of an array.
fn vector_bytes(field: &FieldSchema) -> i64 {
    let dim = field.type_params.iter().find(|param| param.key == DIM);
    let dim: i64 = dim.and_then(|param| param.value.parse().ok()).unwrap_or(0);
    match field.element_type() {
        DataType::BinaryVector => dim.saturating_add(7) / 8,
        DataType::Int8Vector => dim,
        DataType::Float16Vector | DataType::BFloat16Vector => dim.saturating_mul(2),
        _ => dim.saturating_mul(4),
    }
}

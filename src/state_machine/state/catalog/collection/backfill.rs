//! The backfill of a function that was added after some rows.
//!
//! Data nodes compute missing outputs whenever they rewrite a segment. So the leader backfills by compacting each
//! segment whose files lack an output.
//!
//! Query nodes skip such a segment without an error. Withholding the index from them would not help, because a
//! delegator without BM25 statistics returns an empty result before it looks for the index. So proxies do not see the
//! field until the leader deletes the property `backfilling_fields`. Snapshots and undrops keep that property.

use std::io;

use super::drop_field;
use crate::pb::common::KeyValuePair;
use crate::pb::data::FieldBinlog;
use crate::pb::schema::{CollectionSchema, FunctionSchema, FunctionType};
use crate::pb::store;
use crate::state::catalog::param_key::BACKFILLING_FIELDS;
use crate::state::catalog::property;

/// Whether data nodes can compute the function for existing rows.
pub fn can_backfill(function: &FunctionSchema) -> bool {
    matches!(function.r#type(), FunctionType::Bm25 | FunctionType::MinHash)
}

/// Returns the ids of the fields that a segment gets by a backfill if it predates them.
pub fn backfilled_fields(schema: &CollectionSchema) -> Vec<i64> {
    let functions = schema.functions.iter().filter(|function| can_backfill(function));
    functions.flat_map(|function| &function.output_field_ids).copied().collect()
}

/// Returns the ids of the outputs that proxies must not see yet.
pub fn hidden_outputs(schema: &CollectionSchema, properties: &[KeyValuePair]) -> Vec<i64> {
    let Some(names) = properties.iter().find(|property| property.key == BACKFILLING_FIELDS) else { return Vec::new() };
    let outputs = backfilled_fields(schema);
    let named = schema.fields.iter().filter(|field| names.value.split(',').any(|name| name == field.name));
    named.map(|field| field.field_id).filter(|id| outputs.contains(id)).collect()
}

impl store::Collection {
    /// Returns the value of the property `backfilling_fields`.
    pub fn backfilling_names(&self) -> Option<&str> {
        self.properties.iter().find(|property| property.key == BACKFILLING_FIELDS).map(|found| found.value.as_str())
    }

    pub fn hidden_outputs(&self) -> io::Result<Vec<i64>> {
        if self.backfilling_names().is_none() {
            return Ok(Vec::new());
        }
        Ok(hidden_outputs(&self.decoded_schema()?, &property::to_pairs(&self.properties)))
    }
}

/// Returns the ids of the fields that a node reads to compute the function, including those that choose an analyzer.
pub fn function_inputs(schema: &CollectionSchema, function: &FunctionSchema) -> Vec<i64> {
    let inputs = schema.fields.iter().filter(|field| function.input_field_ids.contains(&field.field_id));
    let names: Vec<String> = inputs.flat_map(drop_field::analyzer_selectors).collect();
    let selectors = schema.fields.iter().filter(|field| names.contains(&field.name)).map(|field| field.field_id);
    function.input_field_ids.iter().copied().chain(selectors).collect()
}

impl store::SegmentFiles {
    /// Whether the segment has binlogs, and none of them has this field.
    pub fn lacks_field(&self, field_id: i64) -> bool {
        let has_field = |group: &FieldBinlog| group.field_id == field_id || group.child_fields.contains(&field_id);
        !self.binlogs.is_empty() && !self.binlogs.iter().any(has_field)
    }
}

//! Adds a function to an existing collection, together with its output field and that field's index.
//!
//! Data nodes compute missing outputs whenever they rewrite a segment. So the leader backfills by compacting each
//! segment whose files lack an output.
//!
//! Query nodes skip such a segment without an error. Withholding the index from them would not help, because a
//! delegator without BM25 statistics returns an empty result before it looks for the index. So proxies do not see the
//! field until the leader deletes the property `backfilling_fields`. Snapshots and undrops keep that property.

use std::{fmt, io};

use prost::Message;
use serde::{Deserialize, Serialize};

use super::add_field::{FieldLimits, check_added_field, check_unique_name};
use super::edit::{self, EditTarget};
use super::{drop_field, functions};
use crate::error::Rejection;
use crate::pb::common::KeyValuePair;
use crate::pb::data::FieldBinlog;
use crate::pb::schema::{CollectionSchema, FieldSchema, FunctionSchema, FunctionType};
use crate::pb::store;
use crate::state::catalog::index::{CreateIndex, IndexCommand};
use crate::state::catalog::param_key::BACKFILLING_FIELDS;
use crate::state::catalog::{name, property};
use crate::state::cluster::worker::{self, Feature};
use crate::state::engine::context::{CommandContext, CommandResult};
use crate::state::engine::tables::COLLECTIONS;

/// The first apply version in which a segment may lack the output of a function.
pub(crate) const ADD_FUNCTION_SINCE: u32 = 12;
/// The first apply version in which proxies do not see an added output during its backfill.
const HIDDEN_OUTPUT_SINCE: u32 = 13;

/// Not idempotent, as in Milvus: an existing name is rejected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddFunctionField {
    /// Empty means the default database.
    pub database: String,
    pub collection: String,
    /// The version of the schema against which the proposer validated the function's input.
    pub schema_version: i32,
    /// An encoded `FieldSchema` and an encoded `FunctionSchema`. Apply assigns their ids.
    pub field: Vec<u8>,
    pub function: Vec<u8>,
    /// Also has the collection's id and the timestamp of the change. Apply sets the field's id.
    pub index: CreateIndex,
    pub limits: FieldLimits,
}

impl AddFunctionField {
    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> CommandResult {
        let CreateIndex { collection_id: expected_id, ts, .. } = self.index;
        let target = EditTarget { database: &self.database, collection: &self.collection, expected_id, ts };
        let field = FieldSchema::decode(self.field.as_slice())
            .map_err(|error| Rejection::invalid(format!("failed to unmarshal field schema: {error}")))?;
        let function = functions::decode_function(&self.function)?;
        worker::use_feature(ctx, Feature::AddFunction)?;
        let mut row = edit::find_target(ctx, &target)?;
        if row.schema_version != self.schema_version {
            return Err(Rejection::Unavailable { detail: "the schema has changed during the call".to_owned() }.into());
        }
        // Also without segments, because streaming nodes may start one until they have the new schema.
        if ctx.apply_version >= HIDDEN_OUTPUT_SINCE {
            let names: Vec<&str> = row.backfilling_names().into_iter().chain([field.name.as_str()]).collect();
            let set = vec![(BACKFILLING_FIELDS.to_owned(), names.join(","))];
            row.properties = property::apply_changes(&row.properties, &set, &[], ctx.apply_version)?;
            COLLECTIONS.put(ctx.txn, &row.id, &row);
        }
        let mut index = self.index.clone();
        let reply = edit::update_with_ids(ctx, &target, |schema, ids| {
            // Unlike other added fields, an output is never null.
            check_added_field(schema, &FieldSchema { nullable: true, ..field.clone() }, &self.limits)?;
            check_unique_name(schema, &field.name)?;
            index.field_id = ids.alloc()?;
            schema.fields.push(FieldSchema { field_id: index.field_id, is_function_output: false, ..field });
            functions::add(schema, function)
        })?;
        IndexCommand::Create(index).apply(ctx)?;
        Ok(reply)
    }
}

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

impl fmt::Display for AddFunctionField {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let database = name::database_or_default(&self.database);
        let name = self.collection.escape_debug();
        write!(f, "add function field to collection {}.{name}", database.escape_debug())
    }
}

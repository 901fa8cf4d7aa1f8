//! Adds a function to an existing collection, together with its output field and that field's index.
//!
//! Data nodes compute missing outputs whenever they rewrite a segment. So the leader backfills by compacting each
//! segment whose files lack an output.

use std::fmt;

use prost::Message;
use serde::{Deserialize, Serialize};

use super::add_field::{FieldLimits, check_added_field, check_unique_name};
use super::edit::{self, EditTarget};
use super::{drop_field, functions};
use crate::error::Rejection;
use crate::pb::data::FieldBinlog;
use crate::pb::schema::{CollectionSchema, FieldSchema, FunctionSchema, FunctionType};
use crate::pb::store;
use crate::state::context::{CommandContext, CommandResult};
use crate::state::index::{CreateIndex, IndexCommand};
use crate::state::name;
use crate::state::worker::{self, Feature};

/// The first apply version in which a segment may lack the output of a function.
pub(in crate::state) const ADD_FUNCTION_SINCE: u32 = 12;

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
        if edit::find_target(ctx, &target)?.schema_version != self.schema_version {
            return Err(Rejection::Unavailable { detail: "the schema has changed during the call".to_owned() }.into());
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
        let (database, name) = (name::database_or_default(&self.database), self.collection.escape_debug());
        write!(f, "add function field to collection {}.{name}", database.escape_debug())
    }
}

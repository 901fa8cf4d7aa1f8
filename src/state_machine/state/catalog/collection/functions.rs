//! Adds, alters and drops the functions of a collection. The services have validated the inputs and outputs. Apply
//! rechecks only what may have changed since: that the name and the output fields are still unused.

use std::fmt;

use prost::Message;
use serde::{Deserialize, Serialize};

use super::edit::{self, EditTarget};
use crate::error::Rejection;
use crate::pb::schema::{CollectionSchema, FunctionSchema, FunctionType};
use crate::state::catalog::name;
use crate::state::engine::context::{CommandContext, CommandResult};

const FIRST_FUNCTION_ID: i64 = 100;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeFunction {
    /// Empty means the default database.
    pub database: String,
    pub collection: String,
    /// The id of the collection against which the proposer validated the function, or 0 for none.
    pub expected_id: i64,
    pub change: FunctionChange,
    /// Hybrid timestamp of the change.
    pub ts: u64,
}

/// The Raft log stores variants by index: only append variants, never reorder, change or remove them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FunctionChange {
    /// An encoded `FunctionSchema`. Apply assigns its ids. Not idempotent: an existing function name is rejected.
    Add(Vec<u8>),
    /// An encoded `FunctionSchema` that replaces the function with the same name.
    Alter(Vec<u8>),
    /// The name of a function. Idempotent: dropping a missing function succeeds. Its output fields become ordinary
    /// fields.
    Drop(String),
}

impl ChangeFunction {
    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> CommandResult {
        let target = EditTarget {
            database: &self.database,
            collection: &self.collection,
            expected_id: self.expected_id,
            ts: self.ts,
        };
        match &self.change {
            FunctionChange::Add(bytes) => {
                let function = decode_function(bytes)?;
                edit::update(ctx, &target, |schema| add(schema, function))
            }
            FunctionChange::Alter(bytes) => {
                let function = decode_function(bytes)?;
                edit::update(ctx, &target, |schema| alter(schema, function))
            }
            FunctionChange::Drop(name) => edit::update(ctx, &target, |schema| remove(schema, name)),
        }
    }
}

pub(super) fn decode_function(bytes: &[u8]) -> Result<FunctionSchema, Rejection> {
    FunctionSchema::decode(bytes)
        .map_err(|error| Rejection::invalid(format!("failed to unmarshal function schema: {error}")))
}

pub(super) fn add(schema: &mut CollectionSchema, mut function: FunctionSchema) -> Result<bool, Rejection> {
    if schema.functions.iter().any(|f| f.name == function.name) {
        return Err(Rejection::invalid(format!("function name already exists: {}", function.name)));
    }
    let ids = schema.functions.iter().map(|f| f.id.saturating_add(1));
    function.id = ids.max().unwrap_or_default().max(FIRST_FUNCTION_ID);
    bind_fields(schema, &mut function)?;
    schema.functions.push(function);
    Ok(true)
}

fn alter(schema: &mut CollectionSchema, mut function: FunctionSchema) -> Result<bool, Rejection> {
    let Some(index) = schema.functions.iter().position(|f| f.name == function.name) else {
        return Err(Rejection::invalid(format!("function {} not exists", function.name)));
    };
    let old = schema.functions.remove(index);
    reject_bm25(&old, "alter")?;
    unbind_fields(schema, &old);
    function.id = old.id;
    bind_fields(schema, &mut function)?;
    let changed = function != old;
    schema.functions.push(function);
    Ok(changed)
}

fn remove(schema: &mut CollectionSchema, name: &str) -> Result<bool, Rejection> {
    let Some(index) = schema.functions.iter().position(|f| f.name == name) else { return Ok(false) };
    let old = schema.functions.remove(index);
    reject_bm25(&old, "droping")?;
    unbind_fields(schema, &old);
    Ok(true)
}

/// Rejects changes to BM25 functions: existing entities contain their output, which cannot be recomputed.
fn reject_bm25(function: &FunctionSchema, action: &str) -> Result<(), Rejection> {
    if function.r#type == i32::from(FunctionType::Bm25) {
        return Err(Rejection::invalid(format!("currently does not support {action} BM25 function")));
    }
    Ok(())
}

/// Resolves the function's fields and marks its outputs.
fn bind_fields(schema: &mut CollectionSchema, function: &mut FunctionSchema) -> Result<(), Rejection> {
    function.input_field_ids.clear();
    function.output_field_ids.clear();
    for name in &function.input_field_names {
        let Some(field) = schema.fields.iter().find(|field| field.name == *name) else {
            return Err(Rejection::invalid(format!("function's input field {name} not exists")));
        };
        function.input_field_ids.push(field.field_id);
    }
    for name in &function.output_field_names {
        let Some(field) = schema.fields.iter_mut().find(|field| field.name == *name) else {
            return Err(Rejection::invalid(format!("function's output field {name} not exists")));
        };
        if field.is_function_output {
            let detail = format!("function's output field {name} is already of other functions");
            return Err(Rejection::invalid(detail));
        }
        field.is_function_output = true;
        function.output_field_ids.push(field.field_id);
    }
    Ok(())
}

fn unbind_fields(schema: &mut CollectionSchema, function: &FunctionSchema) {
    for field in schema.fields.iter_mut().filter(|field| function.output_field_names.contains(&field.name)) {
        field.is_function_output = false;
    }
}

impl fmt::Display for ChangeFunction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let database = name::database_or_default(&self.database);
        let collection = self.collection.escape_debug();
        let database = database.escape_debug();
        match &self.change {
            FunctionChange::Add(_) => write!(f, "add function to collection {database}.{collection}"),
            FunctionChange::Alter(_) => write!(f, "alter function of collection {database}.{collection}"),
            FunctionChange::Drop(name) => {
                write!(f, "drop function {} of collection {database}.{collection}", name.escape_debug())
            }
        }
    }
}

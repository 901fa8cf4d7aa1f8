//! Edits the functions of a schema, and marks the fields that are their outputs.

use prost::Message;

use crate::error::Rejection;
use crate::pb::schema::{CollectionSchema, FunctionSchema, FunctionType};

const FIRST_FUNCTION_ID: i64 = 100;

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

pub(super) fn alter(schema: &mut CollectionSchema, mut function: FunctionSchema) -> Result<bool, Rejection> {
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

pub(super) fn remove(schema: &mut CollectionSchema, name: &str) -> Result<bool, Rejection> {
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

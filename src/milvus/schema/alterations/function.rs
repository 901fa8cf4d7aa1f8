//! Validation of changes to the functions of an existing collection.

use std::collections::BTreeMap;

use prost::Message;
use roost_state_machine::error::{Rejection, trim_for_error};
use roost_state_machine::limits::{Limits, MilvusDialect};
use roost_state_machine::pb::schema::{CollectionSchema, DataType, FieldSchema, FunctionSchema, FunctionType};
use roost_state_machine::pb::store;
use roost_state_machine::state::can_backfill;

use super::field::{decode_field, prepare_new_field};
use crate::schema::{RequestOrigin, embeddings, functions, min_hash};

/// Embedding function parameters that do not affect the generated vectors.
const CONNECTION_PARAMS: [&str; 10] = [
    "url",
    "credential",
    "integration_id",
    "model_deployment_id",
    "timeout_ms",
    "max_client_batch_size",
    "region",
    "location",
    "projectid",
    "user",
];

/// Returns the error of Milvus 3.0 for adding or dropping a function without its output field.
pub fn retired_function_rpc_error(is_add: bool) -> Rejection {
    Rejection::invalid(if is_add {
        "AddCollectionFunction RPC is no longer supported; add BM25/MinHash via add_function_field, and define a \
             TextEmbedding function at collection creation"
    } else {
        "DropCollectionFunction RPC is no longer supported; drop a function via drop_function_field"
    })
}

/// Validates the function in an add request (`name` is `None`) or in a request that alters the function `name`.
pub fn check_function_request<'a>(
    name: Option<&str>,
    function: Option<&'a FunctionSchema>,
) -> Result<&'a FunctionSchema, Rejection> {
    let Some(function) = function else {
        return Err(Rejection::invalid("function schema is empty"));
    };
    if is_bm25(function) {
        return Err(bm25_change_error(name));
    }
    match name {
        Some(name) if name != function.name => Err(Rejection::invalid("invalid function config, name not match")),
        _ => Ok(function),
    }
}

/// Validates the collection's functions as they would be after adding `function` or replacing the function `name`.
pub fn check_function_change(
    schema: &CollectionSchema,
    name: Option<&str>,
    function: &FunctionSchema,
    origin: RequestOrigin,
    dialect: MilvusDialect,
) -> Result<(), Rejection> {
    let mut new_schema = schema.clone();
    match name {
        None => new_schema.functions.push(function.clone()),
        Some(name) => {
            let missing = || Rejection::invalid(format!("function {name} not found"));
            let old = new_schema.functions.iter_mut().find(|old| old.name == name).ok_or_else(missing)?;
            if is_bm25(old) {
                return Err(bm25_change_error(Some(name)));
            }
            if dialect.is_v3() {
                check_same_vectors(old, function)?;
            }
            old.clone_from(function);
        }
    }
    functions::check(&mut new_schema, dialect)?;
    match origin {
        RequestOrigin::Client => embeddings::check(function, &new_schema),
        RequestOrigin::Proxy => Ok(()),
    }
}

/// Validates a function that is added together with its output, an encoded `FieldSchema`. Appends both to `schema`,
/// without ids, and returns the field.
pub fn prepare_function_field(
    function: &FunctionSchema,
    output: &[u8],
    collection: &store::Collection,
    schema: &mut CollectionSchema,
    limits: &Limits,
) -> Result<FieldSchema, Rejection> {
    let given: FieldSchema = decode_field(output, "FieldSchema", limits.dialect)?;
    let nullable = given.nullable;
    // All rules for added fields apply, except that they must be nullable.
    let as_nullable = FieldSchema { nullable: true, ..given }.encode_to_vec();
    let field = FieldSchema { nullable, ..prepare_new_field(&as_nullable, collection, schema, limits)? };
    check_backfill(function, &field, schema)?;
    schema.fields.push(field.clone());
    schema.functions.push(function.clone());
    functions::check(schema, limits.dialect)?;
    min_hash::check(function, schema)?;
    Ok(FieldSchema { is_function_output: true, ..field })
}

/// Checks that data nodes can compute `field` for the existing rows.
fn check_backfill(function: &FunctionSchema, field: &FieldSchema, schema: &CollectionSchema) -> Result<(), Rejection> {
    if !can_backfill(function) {
        let detail = "For now, only BM25 and MinHash functions are supported in add_function_field interface";
        return Err(Rejection::invalid(detail));
    }
    let kind = function.r#type().as_str_name();
    let ([input], [output]) = (function.input_field_names.as_slice(), function.output_field_names.as_slice()) else {
        let detail = format!("{kind} function should have exactly one input field and exactly one output field");
        return Err(Rejection::invalid(detail));
    };
    if *output != field.name {
        let output = trim_for_error(output);
        let detail = format!("function output field {output:?} must be the newly-added field {:?}", field.name);
        return Err(Rejection::invalid(detail));
    }
    match schema.fields.iter().find(|field| field.name == *input) {
        Some(field) if field.is_function_output => Err(Rejection::invalid(format!(
            "function {} input field {input} is the output of another function; function cascade is not supported",
            trim_for_error(&function.name)
        ))),
        Some(field) if field.data_type() == DataType::Text => Err(Rejection::invalid(format!(
            "adding a {kind} function with a TEXT input field ({input}) is not supported: its output cannot be \
             backfilled into existing segments; use a VARCHAR input field"
        ))),
        _ => Ok(()),
    }
}

fn is_bm25(function: &FunctionSchema) -> bool {
    function.r#type == i32::from(FunctionType::Bm25)
}

fn bm25_change_error(name: Option<&str>) -> Rejection {
    let verb = if name.is_some() { "alter" } else { "adding" };
    Rejection::invalid(format!("currently does not support {verb} BM25 function"))
}

/// Milvus 3.0 rejects any change that would make the vectors of new rows incompatible with the existing ones.
fn check_same_vectors(old: &FunctionSchema, new: &FunctionSchema) -> Result<(), Rejection> {
    let name = &old.name;
    let parts = [
        ("type", old.r#type == new.r#type),
        ("input fields", old.input_field_names == new.input_field_names),
        ("output fields", old.output_field_names == new.output_field_names),
    ];
    if let Some((part, _)) = parts.into_iter().find(|(_, is_same)| !is_same) {
        return Err(Rejection::invalid(format!("function {part} cannot be altered: function {name}")));
    }
    if old.r#type() != FunctionType::TextEmbedding {
        let kind = old.r#type().as_str_name();
        return Err(Rejection::invalid(format!("function type {kind} has no alterable params")));
    }
    let old = param_map(old)?;
    let new = param_map(new)?;
    let is_forbidden = |key: &&String| old.get(*key) != new.get(*key) && !CONNECTION_PARAMS.contains(&key.as_str());
    match old.keys().chain(new.keys()).find(is_forbidden) {
        None => Ok(()),
        Some(key) => Err(Rejection::invalid(format!(
            "function param {:?} cannot be altered for function {name}; only connection/runtime params may be changed",
            trim_for_error(key)
        ))),
    }
}

/// Returns the parameters by lower-cased key, rejecting duplicates.
fn param_map(function: &FunctionSchema) -> Result<BTreeMap<String, &str>, Rejection> {
    let mut params = BTreeMap::new();
    for pair in &function.params {
        if params.insert(pair.key.to_lowercase(), pair.value.as_str()).is_some() {
            return Err(Rejection::invalid(format!("duplicate function param key {:?}", trim_for_error(&pair.key))));
        }
    }
    Ok(params)
}

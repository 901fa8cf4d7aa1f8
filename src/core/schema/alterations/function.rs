//! Validation of changes to the functions of an existing collection.

use std::collections::BTreeMap;

use crate::error::{Rejection, trim_for_error};
use crate::limits::MilvusDialect;
use crate::pb::schema::{CollectionSchema, FunctionSchema, FunctionType};
use crate::schema::{RequestOrigin, embeddings, functions};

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
    Rejection::invalid(match is_add {
        true => {
            "AddCollectionFunction RPC is no longer supported; add BM25/MinHash via add_function_field, and define a \
             TextEmbedding function at collection creation"
        }
        false => "DropCollectionFunction RPC is no longer supported; drop a function via drop_function_field",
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
    let (old, new) = (param_map(old)?, param_map(new)?);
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

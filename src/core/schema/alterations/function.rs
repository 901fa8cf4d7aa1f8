//! Validation of changes to the functions of an existing collection.

use std::collections::BTreeMap;

use crate::error::{Rejection, inserted};
use crate::limits::Dialect;
use crate::pb::schema::{CollectionSchema, FunctionSchema, FunctionType};
use crate::schema::{Origin, embeddings, functions};

/// The parameters of an embedding that do not change its vectors.
const OF_CONNECTION: [&str; 10] = [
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
pub fn function_change_is_retired(adds: bool) -> Rejection {
    Rejection::invalid(match adds {
        true => {
            "AddCollectionFunction RPC is no longer supported; add BM25/MinHash via add_function_field, and define a \
             TextEmbedding function at collection creation"
        }
        false => "DropCollectionFunction RPC is no longer supported; drop a function via drop_function_field",
    })
}

/// Validates the function that a request adds, or with which it replaces the function `name`.
pub fn named_function<'a>(
    name: Option<&str>,
    function: Option<&'a FunctionSchema>,
) -> Result<&'a FunctionSchema, Rejection> {
    let Some(function) = function else {
        return Err(Rejection::invalid("function schema is empty"));
    };
    if is_bm25(function) {
        return Err(bm25_is_fixed(name));
    }
    match name {
        Some(name) if name != function.name => Err(Rejection::invalid("invalid function config, name not match")),
        _ => Ok(function),
    }
}

/// Validates the functions of a collection after such a change.
pub fn changed_functions(
    schema: &CollectionSchema,
    name: Option<&str>,
    function: &FunctionSchema,
    origin: Origin,
    dialect: Dialect,
) -> Result<(), Rejection> {
    let mut wanted = schema.clone();
    match name {
        None => wanted.functions.push(function.clone()),
        Some(name) => {
            let missing = || Rejection::invalid(format!("function {name} not found"));
            let own = wanted.functions.iter_mut().find(|own| own.name == name).ok_or_else(missing)?;
            if is_bm25(own) {
                return Err(bm25_is_fixed(Some(name)));
            }
            if dialect.is_3() {
                check_same_vectors(own, function)?;
            }
            own.clone_from(function);
        }
    }
    functions::check(&mut wanted, dialect)?;
    match origin {
        Origin::Client => embeddings::check(function, &wanted),
        Origin::Proxy => Ok(()),
    }
}

fn is_bm25(function: &FunctionSchema) -> bool {
    function.r#type == i32::from(FunctionType::Bm25)
}

fn bm25_is_fixed(name: Option<&str>) -> Rejection {
    let verb = if name.is_some() { "alter" } else { "adding" };
    Rejection::invalid(format!("currently does not support {verb} BM25 function"))
}

/// Milvus 3.0 allows no change after which new rows would get other vectors than the old ones.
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
    let (old, new) = (params_of(old)?, params_of(new)?);
    let is_forbidden = |key: &&String| old.get(*key) != new.get(*key) && !OF_CONNECTION.contains(&key.as_str());
    match old.keys().chain(new.keys()).find(is_forbidden) {
        None => Ok(()),
        Some(key) => Err(Rejection::invalid(format!(
            "function param {:?} cannot be altered for function {name}; only connection/runtime params may be changed",
            inserted(key)
        ))),
    }
}

/// Returns the parameters by their keys in lower case.
fn params_of(function: &FunctionSchema) -> Result<BTreeMap<String, &str>, Rejection> {
    let mut params = BTreeMap::new();
    for pair in &function.params {
        if params.insert(pair.key.to_lowercase(), pair.value.as_str()).is_some() {
            return Err(Rejection::invalid(format!("duplicate function param key {:?}", inserted(&pair.key))));
        }
    }
    Ok(params)
}

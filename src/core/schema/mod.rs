//! Validation of CreateCollection requests, which turns a request into a `NewCollection`. `alterations` validates later
//! changes.
//!
//! Rules, texts and their order are those of Milvus, its proxy's before its RootCoord's, so clients get the same
//! errors. The `Dialect` of the limits says of which version. The functions are pure; `state` checks a request against
//! existing objects.

mod alterations;
mod analyzers;
mod bounds;
mod database;
mod defaults;
pub mod embedded_json;
mod embeddings;
mod fields;
mod functions;
mod geometry;
mod keys;
mod min_hash;
mod names;
mod normal;
mod params;
mod properties;
mod structs;
#[cfg(test)]
mod tests;
mod times;
mod types;
mod unsupported;

use crate::error::Rejection;
use crate::limits::{Dialect, Limits, MAX_SCHEMA_BYTES};
use crate::pb::common::ConsistencyLevel;
use crate::pb::milvus::CreateCollectionRequest;
use crate::pb::schema::CollectionSchema;
use crate::state::check_expiry;
use crate::state::memory;

pub use alterations::{
    Alteration, Altered, SchemaAction, added_field, added_struct, alteration, altered_field, changed_functions,
    check_alteration, check_altered_analyzer, function_change_is_retired, named_function, schema_action,
    sets_or_deletes,
};
pub use analyzers::analyzers_of;
pub use database::{
    altered_database_properties, check_database_alteration, database_without_replication, new_database_properties,
};
pub use names::{alias_name, collection_name, database_name, index_name, new_name, not_too_many, partition_name};
pub use normal::{client_schema, is_users_own};
pub use params::switch;
pub use properties::check_warmup;

/// A valid declaration of a collection, with defaults for everything that the request left open.
#[derive(Debug, Clone, PartialEq)]
pub struct NewCollection {
    pub name: String,
    /// Includes ids, `$meta`, and the system fields RowID (0) and Timestamp (1) after the user's; see `client_schema`.
    pub schema: CollectionSchema,
    /// 1..=limits.max_shards.
    pub shards: u32,
    /// A `ConsistencyLevel`.
    pub consistency: i32,
    /// In the client's order, without duplicates.
    pub properties: Vec<(String, String)>,
    /// The default partition, such as `_default`, or `_default_0`, `_default_1`, ... with a partition key.
    pub partition_names: Vec<String>,
}

/// Who has sent a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    Client,
    /// A proxy has tried the embedding functions, and may know more providers than Roost.
    Proxy,
}

/// A request that Milvus' proxy accepts.
#[derive(Debug)]
pub struct Declared {
    schema: CollectionSchema,
    /// The number of partitions of a collection with a partition key.
    partitions: Option<u64>,
}

/// Validates a request like Milvus' proxy. The function is pure. `schema` is the [`decoded`] schema of the request.
pub fn declared(
    req: &CreateCollectionRequest,
    mut schema: CollectionSchema,
    limits: &Limits,
    origin: Origin,
) -> Result<Declared, Rejection> {
    let dialect = limits.dialect;
    bounds::check_schema(&schema, limits)?;
    unsupported::check_schema(&schema, dialect)?;
    unsupported::check_properties(&req.properties, dialect)?;
    // A proxy sends the long names.
    structs::shorten(&mut schema);
    let trusts_functions = properties::trusts_functions(&req.properties)?;
    functions::check(&mut schema, dialect)?;
    if origin == Origin::Client && !trusts_functions {
        schema.functions.iter().try_for_each(|function| embeddings::check(function, &schema))?;
    }
    // Even if functions are trusted: a streaming node cannot take rows if these parameters are wrong.
    schema.functions.iter().try_for_each(|function| min_hash::check(function, &schema))?;
    if req.shards_num > 0 && req.shards_num.unsigned_abs() > limits.max_shards {
        let most = limits.max_shards;
        return Err(Rejection::invalid(format!("maximum shards's number should be limited to {most}")));
    }
    fields::check_counts(&schema, limits)?;
    names::collection_name(&schema.name)?;
    names::new_name("collection", &schema.name, limits)?;
    names::description(&schema.description, limits)?;
    if dialect.is_3() {
        names::no_reserved_fields(&schema)?;
    }
    keys::primary(&schema)?;
    fields::no_explicit_dynamic(&schema)?;
    keys::auto_id(&schema)?;
    types::check_declared(&schema)?;
    let partitions = keys::partition(&schema, req.num_partitions, limits)?;
    properties::isolation(&req.properties, &req.collection_name, partitions.is_some())?;
    properties::check_query_mode(&req.properties)?;
    properties::check_new_values(&req.properties, dialect)?;
    keys::clustering(&schema)?;
    schema.fields.iter().try_for_each(|field| fields::check(field, &schema.name, limits))?;
    schema.struct_array_fields.iter_mut().try_for_each(|parent| structs::check(parent, &schema.name, limits))?;
    schema.struct_array_fields.iter().try_for_each(|parent| names::new_name("field", &parent.name, limits))?;
    schema.struct_array_fields.iter_mut().for_each(structs::lengthen);
    names::no_duplicate_fields(&schema)?;
    fields::check_loaded(&schema)?;
    if dialect.is_3() {
        properties::check_ttl(&req.properties)?;
        check_expiry(&schema, &[], &req.properties)?;
    }
    Ok(Declared { schema, partitions })
}

/// Validates and completes a request like Milvus' RootCoord. The function is pure.
pub fn completed(
    req: &CreateCollectionRequest,
    declared: Declared,
    limits: &Limits,
    default_partition: &str,
) -> Result<NewCollection, Rejection> {
    let Declared { mut schema, partitions } = declared;
    if req.collection_name != schema.name {
        return Err(Rejection::ParameterUnexpected {
            expected: "collection name matches schema name".to_owned(),
            actual: "don't match".to_owned(),
            detail: format!("collection name = {}, schema.Name={}", req.collection_name, schema.name),
        });
    }
    defaults::check(&mut schema.fields)?;
    // Not the time zone of the collection, which is a property of the request.
    let zone = times::zone_of(&schema.properties);
    schema.fields.iter_mut().try_for_each(|field| defaults::resolve_time(field, zone))?;
    schema.struct_array_fields.iter().try_for_each(|parent| structs::check_stored(parent, limits))?;
    fields::no_system_names(&schema)?;
    schema.fields.iter().try_for_each(|field| analyzers::check(field, &schema, limits.dialect))?;
    schema.fields.iter().try_for_each(types::check_stored)?;
    let mut properties = properties::bounded(&req.properties)?;
    properties.retain(|(key, _)| key != properties::ENCRYPTION_ZONE);
    let consistency = match properties::take_consistency(&mut properties) {
        Some(level) => level,
        None => known_consistency(req.consistency_level)?,
    };
    normal::complete(&mut schema);
    Ok(NewCollection {
        name: schema.name.clone(),
        schema,
        // Like Milvus, treats zero and negative numbers as one shard.
        shards: u32::try_from(req.shards_num).unwrap_or(0).max(1),
        consistency,
        properties,
        partition_names: partition_names(default_partition, partitions),
    })
}

/// Decodes the schema of a request.
pub fn decoded(bytes: &[u8], dialect: Dialect) -> Result<CollectionSchema, Rejection> {
    if bytes.len() > MAX_SCHEMA_BYTES {
        let detail = format!("the schema has {} bytes, at most {MAX_SCHEMA_BYTES} are accepted", bytes.len());
        return Err(Rejection::ParameterTooLarge { detail });
    }
    let schema = unsupported::decoded(bytes, "CollectionSchema", dialect)?;
    memory::SCHEMA.check(memory::of_schema(&schema))?;
    Ok(schema)
}

/// Milvus' RootCoord ends when it receives an unknown level.
fn known_consistency(level: i32) -> Result<i32, Rejection> {
    ConsistencyLevel::try_from(level)
        .map(i32::from)
        .map_err(|_| Rejection::invalid(format!("unknown consistency level: {level}")))
}

fn partition_names(default: &str, numbered: Option<u64>) -> Vec<String> {
    match numbered {
        None => vec![default.to_owned()],
        Some(count) => (0..count).map(|index| format!("{default}_{index}")).collect(),
    }
}

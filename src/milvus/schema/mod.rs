//! Validation of CreateCollection requests, which turns a request into a `NewCollection`. `alterations` validates later
//! changes.
//!
//! The rules, error messages and their order follow Milvus (proxy checks first, then RootCoord checks), so clients get
//! the same errors. `Limits::dialect` selects the Milvus version. All functions are pure; the `state` module checks a
//! request against existing objects.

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
mod normalize;
mod params;
mod properties;
mod structs;
#[cfg(test)]
mod tests;
mod times;
mod types;
mod unsupported;

use roost_state_machine::error::Rejection;
use roost_state_machine::limits::{Limits, MAX_SCHEMA_BYTES, MilvusDialect};
use roost_state_machine::pb::common::ConsistencyLevel;
use roost_state_machine::pb::milvus::CreateCollectionRequest;
use roost_state_machine::pb::schema::CollectionSchema;
use roost_state_machine::state::catalog::memory;
use roost_state_machine::state::check_ttl;

pub use alterations::{
    AlterTarget, Alteration, SchemaAction, check_alter_field_size, check_alteration, check_altered_analyzer,
    check_function_change, check_function_request, check_set_or_delete, parse_alteration, parse_schema_action,
    prepare_function_field, prepare_new_field, prepare_new_struct, retired_function_rpc_error,
};
pub use analyzers::collect_analyzers;
pub use database::{
    altered_database_properties, check_database_alteration, new_database_properties, replication_disabled_error,
};
pub use names::{
    check_alias, check_collection, check_database, check_index_name, check_name_count, check_name_len, check_partition,
};
pub use normalize::{client_schema, is_user_field};
pub use params::parse_bool;
pub use properties::check_warmup;
pub use unsupported::{check_stored, check_types};

/// A validated collection definition, with defaults for everything that the request left unspecified.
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

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestOrigin {
    Client,
    /// A proxy has already tested the embedding functions, and may support more providers than Roost.
    Proxy,
}

/// A schema that has passed the checks of Milvus' proxy.
#[derive(Debug)]
pub struct ValidatedSchema {
    schema: CollectionSchema,
    /// The number of partitions of a collection with a partition key.
    partitions: Option<u64>,
}

/// Validates a request like Milvus' proxy. `schema` is the request's schema, as returned by [`decode_schema`].
pub fn validate_create(
    req: &CreateCollectionRequest,
    mut schema: CollectionSchema,
    limits: &Limits,
    origin: RequestOrigin,
) -> Result<ValidatedSchema, Rejection> {
    let dialect = limits.dialect;
    bounds::check_schema(&schema, limits)?;
    unsupported::check_schema(&schema, dialect)?;
    unsupported::check_properties(&req.properties, dialect)?;
    // A proxy sends qualified names (`struct[member]`).
    structs::unqualify_names(&mut schema);
    let skip_provider_check = properties::skips_provider_check(&req.properties)?;
    functions::check(&mut schema, dialect)?;
    if origin == RequestOrigin::Client && !skip_provider_check {
        schema.functions.iter().try_for_each(|function| embeddings::check(function, &schema))?;
    }
    // Always check MinHash parameters: if they are wrong, a streaming node cannot accept inserts.
    schema.functions.iter().try_for_each(|function| min_hash::check(function, &schema))?;
    if req.shards_num > 0 && req.shards_num.unsigned_abs() > limits.max_shards {
        let max = limits.max_shards;
        return Err(Rejection::invalid(format!("maximum shards's number should be limited to {max}")));
    }
    fields::check_counts(&schema, limits)?;
    names::check_collection(&schema.name)?;
    names::check_name_len("collection", &schema.name, limits)?;
    names::check_description(&schema.description, limits)?;
    if dialect.is_v3() {
        names::check_no_reserved(&schema)?;
    }
    keys::check_primary(&schema)?;
    fields::check_no_dynamic(&schema)?;
    keys::check_auto_id(&schema)?;
    types::check_declared(&schema)?;
    let partitions = keys::check_partition(&schema, req.num_partitions, limits)?;
    properties::parse_isolation(&req.properties, &req.collection_name, partitions.is_some())?;
    properties::check_query_mode(&req.properties)?;
    properties::check_new_values(&req.properties, dialect)?;
    keys::check_clustering(&schema)?;
    schema.fields.iter().try_for_each(|field| fields::check(field, &schema.name, limits))?;
    schema.struct_array_fields.iter_mut().try_for_each(|parent| structs::check(parent, &schema.name, limits))?;
    schema.struct_array_fields.iter().try_for_each(|parent| names::check_name_len("field", &parent.name, limits))?;
    for parent in &mut schema.struct_array_fields {
        structs::qualify_names(parent);
    }
    names::check_no_duplicates(&schema)?;
    fields::check_skip_load(&schema)?;
    if dialect.is_v3() {
        properties::check_ttl(&req.properties)?;
        check_ttl(&schema, &[], &req.properties)?;
    }
    Ok(ValidatedSchema { schema, partitions })
}

/// Validates a request like Milvus' RootCoord, and fills in ids and defaults.
pub fn build_collection(
    req: &CreateCollectionRequest,
    validated: ValidatedSchema,
    limits: &Limits,
    default_partition: &str,
) -> Result<NewCollection, Rejection> {
    let ValidatedSchema { mut schema, partitions } = validated;
    if req.collection_name != schema.name {
        return Err(Rejection::ParameterUnexpected {
            expected: "collection name matches schema name".to_owned(),
            actual: "don't match".to_owned(),
            detail: format!("collection name = {}, schema.Name={}", req.collection_name, schema.name),
        });
    }
    defaults::check(&mut schema.fields)?;
    // Use the schema's time zone here, not the collection's, which is in the request's properties.
    let zone = times::zone_or_utc(&schema.properties);
    schema.fields.iter_mut().try_for_each(|field| defaults::resolve_time(field, zone))?;
    schema.struct_array_fields.iter().try_for_each(|parent| structs::check_stored(parent, limits))?;
    fields::check_no_system_names(&schema)?;
    schema.fields.iter().try_for_each(|field| analyzers::check(field, &schema, limits.dialect))?;
    schema.fields.iter().try_for_each(|field| types::check_storable(field, limits))?;
    let mut properties = properties::normalize(&req.properties)?;
    properties.retain(|(key, _)| key != properties::ENCRYPTION_ZONE);
    let consistency = match properties::take_consistency(&mut properties) {
        Some(level) => level,
        None => check_consistency(req.consistency_level)?,
    };
    normalize::complete(&mut schema);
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

pub fn decode_schema(bytes: &[u8], dialect: MilvusDialect) -> Result<CollectionSchema, Rejection> {
    if bytes.len() > MAX_SCHEMA_BYTES {
        let detail = format!("the schema has {} bytes, at most {MAX_SCHEMA_BYTES} are accepted", bytes.len());
        return Err(Rejection::ParameterTooLarge { detail });
    }
    let schema = unsupported::decode_strict(bytes, "CollectionSchema", dialect)?;
    memory::SCHEMA.check(memory::schema_size(&schema))?;
    Ok(schema)
}

/// Rejects an unknown consistency level, which would crash Milvus' RootCoord.
fn check_consistency(level: i32) -> Result<i32, Rejection> {
    ConsistencyLevel::try_from(level)
        .map(i32::from)
        .map_err(|_| Rejection::invalid(format!("unknown consistency level: {level}")))
}

fn partition_names(default: &str, count: Option<u64>) -> Vec<String> {
    match count {
        None => vec![default.to_owned()],
        Some(count) => (0..count).map(|index| format!("{default}_{index}")).collect(),
    }
}

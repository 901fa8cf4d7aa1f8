//! Validates and compares collection schemas. The state machine only ensures that a stored schema is decodable and
//! unambiguous on every node. The services validate each field in more detail before they propose.

use std::collections::BTreeSet;
use std::io;

use prost::Message;
use roost_machine::kv::Read;

use crate::error::Rejection;
use crate::pb::common::KeyValuePair;
use crate::pb::schema::{CollectionSchema, DataType, FieldSchema};
use crate::pb::store;
use crate::state::Rules;
use crate::state::cluster::worker::{self, Feature};
use crate::state::engine::limits::MAX_SCHEMA_BYTES;
use crate::state::engine::tables::COLLECTIONS;

/// Decodes a proposed schema and checks it.
pub(crate) fn check(bytes: &[u8], collection: &str) -> Result<CollectionSchema, Rejection> {
    if bytes.len() > MAX_SCHEMA_BYTES {
        let detail = format!("schema of {} bytes, at most {MAX_SCHEMA_BYTES}", bytes.len());
        return Err(Rejection::ParameterTooLarge { detail });
    }
    let schema = CollectionSchema::decode(bytes)
        .map_err(|error| Rejection::invalid(format!("failed to unmarshal schema: {error}")))?;
    if schema.name != collection {
        return Err(Rejection::ParameterUnexpected {
            expected: "collection name matches schema name".to_owned(),
            actual: "don't match".to_owned(),
            detail: String::new(),
        });
    }
    check_primary_key(&schema)?;
    check_unique(&schema)?;
    Ok(schema)
}

fn check_primary_key(schema: &CollectionSchema) -> Result<(), Rejection> {
    let mut keys = schema.fields.iter().filter(|field| field.is_primary_key);
    match (keys.next(), keys.next()) {
        (None, _) => Err(Rejection::ParameterMissing { detail: "primary key is not specified".to_owned() }),
        (Some(_), None) => Ok(()),
        (Some(first), Some(second)) => Err(Rejection::invalid(format!(
            "there are more than one primary key, field name = {}, {}",
            first.name, second.name
        ))),
    }
}

/// Checks that names are unique within their level, and ids within the whole schema.
fn check_unique(schema: &CollectionSchema) -> Result<(), Rejection> {
    let structs = &schema.struct_array_fields;
    check_unique_names(schema.fields.iter().map(|f| &f.name).chain(structs.iter().map(|f| &f.name)))?;
    for parent in structs {
        check_unique_names(parent.fields.iter().map(|field| &field.name))?;
    }
    let mut ids = BTreeSet::new();
    let members = structs.iter().flat_map(|parent| &parent.fields);
    let field_ids = schema.fields.iter().chain(members).map(|field| field.field_id);
    match field_ids.chain(structs.iter().map(|parent| parent.field_id)).find(|id| !ids.insert(*id)) {
        None => Ok(()),
        Some(id) => Err(Rejection::invalid(format!("duplicated fieldID: {id}"))),
    }
}

fn check_unique_names<'a>(names: impl Iterator<Item = &'a String>) -> Result<(), Rejection> {
    let mut seen = BTreeSet::new();
    for name in names {
        if !seen.insert(name) {
            return Err(Rejection::invalid(format!("duplicated field name {name} found")));
        }
    }
    Ok(())
}

/// Whether two schemas have the same declaration. Ignores the order of parameters, and the ids and versions, which the
/// server assigns.
pub(crate) fn is_same(a: &CollectionSchema, b: &CollectionSchema) -> bool {
    with_sorted_params(normalize(a)) == with_sorted_params(normalize(b))
}

fn normalize(schema: &CollectionSchema) -> CollectionSchema {
    let mut schema = schema.clone();
    schema.version = 0;
    schema.db_name.clear();
    schema.file_resource_ids.clear();
    clear_field_ids(&mut schema.fields);
    for parent in &mut schema.struct_array_fields {
        parent.field_id = 0;
        clear_field_ids(&mut parent.fields);
    }
    for function in &mut schema.functions {
        function.id = 0;
        function.input_field_ids.clear();
        function.output_field_ids.clear();
    }
    schema
}

fn clear_field_ids(fields: &mut [FieldSchema]) {
    for field in fields {
        field.field_id = 0;
    }
}

/// Returns the field with this id, which may be a member of a struct field.
pub fn find_field(schema: &CollectionSchema, id: i64) -> Option<&FieldSchema> {
    let members = schema.struct_array_fields.iter().flat_map(|parent| &parent.fields);
    schema.fields.iter().chain(members).find(|field| field.field_id == id)
}

/// Like [`is_same`], but ignores the dynamic field's nullability, default value and description.
pub(crate) fn is_same_except_dynamic(a: &CollectionSchema, b: &CollectionSchema) -> bool {
    let mask_dynamic = |schema: &CollectionSchema| {
        let mut schema = schema.clone();
        for field in schema.fields.iter_mut().filter(|field| field.is_dynamic) {
            field.nullable = false;
            field.default_value = None;
            field.description.clear();
        }
        schema
    };
    is_same(&mask_dynamic(a), &mask_dynamic(b))
}

fn with_sorted_params(mut schema: CollectionSchema) -> CollectionSchema {
    for parent in &mut schema.struct_array_fields {
        sort_params(&mut parent.type_params);
    }
    for function in &mut schema.functions {
        sort_params(&mut function.params);
    }
    let members = schema.struct_array_fields.iter_mut().flat_map(|parent| &mut parent.fields);
    for field in schema.fields.iter_mut().chain(members) {
        sort_params(&mut field.type_params);
        sort_params(&mut field.index_params);
    }
    schema
}

fn sort_params(params: &mut [KeyValuePair]) {
    params.sort_by(|a, b| a.key.cmp(&b.key));
}

/// Whether the schema has a partition key. If so, users cannot create or drop partitions.
pub(crate) fn has_partition_key(schema: &CollectionSchema) -> bool {
    schema.fields.iter().any(|field| field.is_partition_key)
}

/// A collection with a TEXT field always uses Storage V3.
pub fn has_text_field(schema: &CollectionSchema) -> bool {
    schema.fields.iter().any(|field| field.data_type() == DataType::Text)
}

impl store::Collection {
    /// Returns the stored schema. An error means that the row is corrupt.
    pub fn decoded_schema(&self) -> io::Result<CollectionSchema> {
        CollectionSchema::decode(self.schema.as_slice())
            .map_err(|error| COLLECTIONS.undecodable(&COLLECTIONS.key(&self.id), &format!("schema: {error}")))
    }

    /// Whether streaming nodes may read the schema. Older Roost versions accepted Text fields without Storage V3, and
    /// these crash every streaming node of Milvus 2.6.20.
    pub fn is_safe_for_wal(&self, read: &dyn Read, rules: Rules) -> io::Result<bool> {
        if !has_text_field(&self.decoded_schema()?) {
            return Ok(true);
        }
        Ok(rules.supports_storage_v3() && worker::was_used(read, Feature::StorageV3)?)
    }

    /// Returns the creation time in milliseconds since the Unix epoch.
    pub fn created_utc_ms(&self) -> u64 {
        crate::state::engine::clock::physical_ms(self.created_ts)
    }
}

impl store::Partition {
    /// Returns the creation time in milliseconds since the Unix epoch.
    pub fn created_utc_ms(&self) -> u64 {
        crate::state::engine::clock::physical_ms(self.created_ts)
    }
}

impl store::Database {
    /// Returns the creation time in milliseconds since the Unix epoch.
    pub fn created_utc_ms(&self) -> u64 {
        crate::state::engine::clock::physical_ms(self.created_ts)
    }
}

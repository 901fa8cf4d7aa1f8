//! Checks the collection of a bundle like a client's CreateCollection. Its ids stay, because the files have them.

use prost::Message;
use roost_milvus::schema::{self, RequestOrigin};
use roost_state_machine::error::Rejection;
use roost_state_machine::limits::Limits;
use roost_state_machine::pb::milvus::CreateCollectionRequest;
use roost_state_machine::pb::schema::{CollectionSchema, FieldSchema};
use roost_state_machine::pb::store;
use roost_state_machine::state::catalog::param_key::INDEX_TYPE;
use roost_state_machine::state::catalog::system_field::FIRST_USER_ID;
use roost_state_machine::state::to_pairs;

use super::ingest::RECORD_BYTES_MAX;

pub(super) fn check(
    definition: &store::SnapshotDefinition,
    new_name: &str,
    limits: &Limits,
    default_partition: &str,
) -> Result<(), Rejection> {
    let row = definition.collection.clone().unwrap_or_default();
    if row.properties.iter().any(|property| property.key == "cipher.ezID") {
        return Err(Rejection::Unimplemented { detail: "Roost does not support encryption".to_owned() });
    }
    let stored = schema::decode_schema(&row.schema, limits.dialect)?;
    let mut declared = CollectionSchema { name: new_name.to_owned(), ..schema::client_schema(&stored) };
    // The output of a function that was added later may be nullable.
    for field in &mut declared.fields {
        field.nullable &= !field.is_function_output;
    }
    let has_key = stored.fields.iter().any(|field| field.is_partition_key);
    let request = CreateCollectionRequest {
        collection_name: new_name.to_owned(),
        shards_num: i32::try_from(row.shards).unwrap_or(i32::MAX),
        consistency_level: row.consistency,
        properties: to_pairs(&row.properties),
        num_partitions: if has_key { row.partitions.into() } else { 0 },
        ..Default::default()
    };
    let validated = schema::validate_create(&request, declared, limits, RequestOrigin::Proxy)?;
    let expected = schema::build_collection(&request, validated, limits, default_partition)?;
    let has_partition = |name: &String| definition.partitions.iter().any(|partition| partition.name == *name);
    let has_type = |index: &store::Index| index.index_params.iter().any(|param| param.key == INDEX_TYPE);
    let problem = if outline(&stored) != outline(&expected.schema) || !has_valid_ids(&stored) {
        "its system fields, function outputs or ids are wrong"
    } else if !expected.partition_names.iter().all(has_partition) {
        "it lacks a default partition"
    } else if !definition.indexes.iter().all(has_type) {
        "an index has no type"
    } else if definition.encoded_len() > RECORD_BYTES_MAX {
        "its collection is too large"
    } else {
        return Ok(());
    };
    Err(Rejection::invalid(format!("invalid snapshot: {problem}")))
}

/// Returns what the server decides about each field, and the check of a client's schema therefore does not see.
fn outline(schema: &CollectionSchema) -> Vec<(String, i64, i32, [bool; 4])> {
    let outline = |field: &FieldSchema| {
        let flags = [field.is_dynamic, field.is_function_output, field.is_partition_key, field.is_clustering_key];
        (field.name.clone(), field.field_id.min(FIRST_USER_ID), field.data_type, flags)
    };
    let members = schema.struct_array_fields.iter().flat_map(|parent| &parent.fields);
    let mut fields: Vec<_> = schema.fields.iter().chain(members).map(outline).collect();
    fields.sort();
    fields
}

fn has_valid_ids(schema: &CollectionSchema) -> bool {
    let id_of = |name: &String| schema.fields.iter().find(|field| field.name == *name).map(|field| field.field_id);
    let agree = |names: &[String], ids: &[i64]| names.iter().map(id_of).eq(ids.iter().copied().map(Some));
    // Later changes count on from these numbers.
    let has_room = |number: i64| (0..1 << 30).contains(&number);
    let members = schema.struct_array_fields.iter().flat_map(|parent| &parent.fields);
    has_room(schema.version.into())
        && schema.fields.iter().chain(members).all(|field| has_room(field.field_id))
        && schema.struct_array_fields.iter().all(|parent| parent.field_id >= FIRST_USER_ID && has_room(parent.field_id))
        && schema.functions.iter().all(|function| {
            has_room(function.id)
                && agree(&function.input_field_names, &function.input_field_ids)
                && agree(&function.output_field_names, &function.output_field_ids)
        })
}

//! The normal form of a schema: ids are assigned, system fields added, and values that only the server sets are reset.
//! Two requests describe the same collection if and only if their normal forms are equal.

use roost_state_machine::pb::schema::value_field::Data;
use roost_state_machine::pb::schema::{CollectionSchema, DataType, FieldSchema, FieldState, ValueField};

use super::{defaults, structs, times};
pub(super) use roost_state_machine::state::catalog::system_field::{
    DYNAMIC_FIELD, NAMESPACE_FIELD, ROW_ID_FIELD, TIMESTAMP_FIELD,
};
use roost_state_machine::state::catalog::system_field::{FIRST_USER_ID, ROW_ID, TIMESTAMP};

/// Whether a stored field was declared by the user or is the dynamic field. False for RowID and Timestamp.
pub fn is_user_field(field: &FieldSchema) -> bool {
    field.field_id >= FIRST_USER_ID
}

/// Completes a validated schema. Ids are assigned to fields first, then to struct fields and their members. Functions
/// have their own ids.
pub(super) fn complete(schema: &mut CollectionSchema) {
    schema.auto_id = false;
    schema.db_name.clear(); // stored beside the schema
    schema.properties.clear(); // stored beside the schema
    schema.version = 0;
    if schema.enable_dynamic_field {
        schema.fields.push(FieldSchema {
            name: DYNAMIC_FIELD.to_owned(),
            description: "dynamic schema".to_owned(),
            data_type: DataType::Json.into(),
            is_dynamic: true,
            nullable: true,
            default_value: Some(ValueField { data: Some(Data::BytesData(b"{}".to_vec())) }),
            ..FieldSchema::default()
        });
    }
    assign_ids(schema);
    schema.fields.push(system_field(ROW_ID, ROW_ID_FIELD, "row id"));
    schema.fields.push(system_field(TIMESTAMP, TIMESTAMP_FIELD, "time stamp"));
}

fn assign_ids(schema: &mut CollectionSchema) {
    let mut ids = FIRST_USER_ID..;
    let mut assign = |field: &mut FieldSchema| {
        field.field_id = ids.next().unwrap_or_default();
        field.state = FieldState::FieldCreated.into();
    };
    for field in &mut schema.fields {
        assign(field);
    }
    for parent in &mut schema.struct_array_fields {
        let mut placeholder = FieldSchema::default();
        assign(&mut placeholder);
        parent.field_id = placeholder.field_id;
        for field in &mut parent.fields {
            assign(field);
        }
    }
    let id_of = |name: &String| schema.fields.iter().find(|field| field.name == *name).map(|field| field.field_id);
    for (function, id) in schema.functions.iter_mut().zip(FIRST_USER_ID..) {
        function.id = id;
        function.input_field_ids = function.input_field_names.iter().filter_map(id_of).collect();
        function.output_field_ids = function.output_field_names.iter().filter_map(id_of).collect();
    }
}

fn system_field(field_id: i64, name: &str, description: &str) -> FieldSchema {
    FieldSchema {
        field_id,
        name: name.to_owned(),
        description: description.to_owned(),
        data_type: DataType::Int64.into(),
        ..FieldSchema::default()
    }
}

/// Converts a stored schema to the form that MilvusService returns: no system fields or version, unqualified struct
/// sub-field names, and TIMESTAMPTZ defaults as strings. RootCoord returns the stored schema unchanged.
pub fn client_schema(stored: &CollectionSchema) -> CollectionSchema {
    let mut schema = CollectionSchema { version: 0, ..stored.clone() };
    schema.fields.retain(|field| is_user_field(field) && !field.is_dynamic);
    let zone = times::zone_or_utc(&schema.properties);
    for field in &mut schema.fields {
        defaults::format_time(field, zone);
    }
    structs::unqualify_names(&mut schema);
    schema
}

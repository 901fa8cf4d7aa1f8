//! Checks a field that is added to an existing schema, and gives it an id.

use serde::{Deserialize, Serialize};

use super::field_ids::FieldIdAllocator;
use crate::error::Rejection;
use crate::pb::schema::{CollectionSchema, DataType, FieldSchema};
use crate::state::catalog::system_field::{FIRST_USER_ID, SYSTEM_NAMES};
use crate::state::catalog::vector::is_vector_field;

/// Maximum numbers of fields in a schema, as configured on the proposing node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FieldLimits {
    pub max_fields: u64,
    pub max_vector_fields: u64,
}

impl From<&crate::limits::Limits> for FieldLimits {
    fn from(limits: &crate::limits::Limits) -> Self {
        FieldLimits { max_fields: limits.max_fields as u64, max_vector_fields: limits.max_vector_fields as u64 }
    }
}

/// Checks that the field can be added. The order of checks and the error messages match Milvus' proxy.
pub fn check_added_field(
    schema: &CollectionSchema,
    field: &FieldSchema,
    limits: &FieldLimits,
) -> Result<(), Rejection> {
    let name = &field.name;
    let members = || schema.struct_array_fields.iter().flat_map(|parent| &parent.fields);
    if user_field_count(schema) as u64 >= limits.max_fields {
        let max = limits.max_fields;
        return Err(Rejection::invalid(format!("The number of fields has reached the maximum value {max}")));
    }
    let data_type = DataType::try_from(field.data_type).unwrap_or_default();
    if data_type == DataType::None {
        return Err(Rejection::ParameterUnexpected {
            expected: "valid field".to_owned(),
            actual: format!("field data type: {} is not supported", type_name(field.data_type)),
            detail: String::new(),
        });
    }
    if is_vector_field(field) {
        let max = limits.max_vector_fields;
        let vectors = schema.fields.iter().chain(members()).filter(|field| is_vector_field(field)).count();
        if vectors as u64 >= max {
            let detail = format!("maximum vector field's number should be limited to {max}");
            return Err(Rejection::invalid(detail));
        }
    }
    if field.is_dynamic || SYSTEM_NAMES.contains(&name.as_str()) {
        return Err(Rejection::invalid(format!("not support to add system field, field name = {name}")));
    }
    if field.is_primary_key {
        return Err(Rejection::invalid(format!("not support to add pk field, field name = {name}")));
    }
    if !field.nullable {
        return Err(Rejection::invalid(format!("added field must be nullable, please check it, field name = {name}")));
    }
    let sparse = data_type == DataType::SparseFloatVector;
    if is_vector_field(field) && !sparse && field.type_params.is_empty() {
        return Err(Rejection::invalid(format!("vector field must have dimension specified, field name = {name}")));
    }
    check_key_flags(schema, field, data_type)
}

/// Returns the number of fields that clients see. A struct field counts as one, plus one for each member.
pub fn user_field_count(schema: &CollectionSchema) -> usize {
    let user_fields = schema.fields.iter().filter(|field| field.field_id >= FIRST_USER_ID && !field.is_dynamic);
    user_fields.count() + schema.struct_array_fields.iter().map(|parent| parent.fields.len() + 1).sum::<usize>()
}

pub fn check_unique_name(schema: &CollectionSchema, name: &str) -> Result<(), Rejection> {
    let members = schema.struct_array_fields.iter().flat_map(|parent| &parent.fields);
    let structs = schema.struct_array_fields.iter().map(|parent| &parent.name);
    if schema.fields.iter().chain(members).map(|field| &field.name).chain(structs).any(|other| other == name) {
        Err(Rejection::invalid(format!("duplicate field name: {name}")))
    } else {
        Ok(())
    }
}

/// Checks the auto id, partition key and clustering key flags of an added field.
fn check_key_flags(schema: &CollectionSchema, field: &FieldSchema, data_type: DataType) -> Result<(), Rejection> {
    use DataType::{Double, Float, Int8, Int16, Int32, Int64, VarChar};
    let name = &field.name;
    if field.auto_id {
        let detail = format!("only primary field can speficy AutoID with true, field name = {name}");
        return Err(Rejection::invalid(detail));
    }
    if field.is_partition_key {
        return Err(Rejection::invalid(format!("not support to add partition key field, field name  = {name}")));
    }
    if field.is_clustering_key {
        if !matches!(data_type, Int8 | Int16 | Int32 | Int64 | Float | Double | VarChar) {
            let kind = type_name(field.data_type);
            let detail = format!("clustering key field {name} has unsupported data type {kind}");
            return Err(Rejection::invalid(detail));
        }
        if schema.fields.iter().any(|field| field.is_clustering_key) {
            let detail = format!("already has another clutering key field, field name: {name}");
            return Err(Rejection::invalid(detail));
        }
    }
    Ok(())
}

/// Returns the name of a type as Milvus prints it. An unknown type is printed as a number.
fn type_name(data_type: i32) -> String {
    DataType::try_from(data_type).map_or_else(|_| data_type.to_string(), |kind| kind.as_str_name().to_owned())
}

/// Appends the field with the next id.
pub(super) fn append_field(
    schema: &mut CollectionSchema,
    field: FieldSchema,
    ids: &mut FieldIdAllocator,
) -> Result<(), Rejection> {
    schema.fields.push(FieldSchema { field_id: ids.alloc()?, is_function_output: false, ..field });
    Ok(())
}

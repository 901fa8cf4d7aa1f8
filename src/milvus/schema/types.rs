//! Validates data types and their required parameters: dimension, length, capacity and element type.

use roost_state_machine::error::Rejection;
use roost_state_machine::limits::Limits;
use roost_state_machine::pb::schema::{CollectionSchema, DataType, FieldSchema};
use roost_state_machine::state::catalog::param_key::{DIM, MAX_CAPACITY, MAX_LENGTH};

use super::params;

const STRING_UNSUPPORTED: &str = "string data type not supported yet, please use VarChar type instead";

/// Returns the name that Milvus prints for a type, or the number of an unknown type.
pub(super) fn type_name(data_type: i32) -> String {
    DataType::try_from(data_type).map_or_else(|_| data_type.to_string(), |kind| kind.as_str_name().to_owned())
}

/// Rejects the types `String` and `None`, invalid array element types, and struct members that are not arrays.
pub(super) fn check_declared(schema: &CollectionSchema) -> Result<(), Rejection> {
    for field in &schema.fields {
        match DataType::try_from(field.data_type) {
            Ok(DataType::String) => return Err(Rejection::invalid(STRING_UNSUPPORTED)),
            Ok(DataType::None) => return Err(Rejection::invalid("data type None is not valid")),
            Ok(DataType::Array) => check_element(field.element_type)?,
            _ => {}
        }
    }
    for field in schema.struct_array_fields.iter().flat_map(|parent| &parent.fields) {
        if !matches!(DataType::try_from(field.data_type), Ok(DataType::Array | DataType::ArrayOfVector)) {
            return Err(Rejection::invalid(format!(
                "fields in StructArrayField must be Array or ArrayOfVector, field name = {}, field type = {}",
                field.name,
                type_name(field.data_type)
            )));
        }
    }
    Ok(())
}

/// Rejects types that Milvus does not know or cannot store. Milvus 2.6 accepts Text fields, but its streaming nodes
/// crash when they receive one.
pub(super) fn check_storable(field: &FieldSchema, limits: &Limits) -> Result<(), Rejection> {
    match DataType::try_from(field.data_type) {
        Ok(DataType::String) => Err(Rejection::invalid(STRING_UNSUPPORTED)),
        Ok(DataType::Text) if limits.has_storage_v3 => Ok(()),
        Ok(DataType::Text) if limits.dialect.is_v3() => {
            Err(Rejection::invalid("TEXT field requires StorageV3; enable common.storage.useLoonFFI"))
        }
        Ok(DataType::Text | DataType::Struct | DataType::None) | Err(_) => Err(Rejection::ParameterUnexpected {
            expected: "Invalid field".to_owned(),
            actual: format!("field data type: {} is not supported", type_name(field.data_type)),
            detail: String::new(),
        }),
        Ok(DataType::Array) => check_element(field.element_type),
        Ok(_) => Ok(()),
    }
}

pub(super) fn check_element(element: i32) -> Result<(), Rejection> {
    use DataType::*;
    match DataType::try_from(element) {
        Ok(Bool | Int8 | Int16 | Int32 | Int64 | Float | Double | VarChar) => Ok(()),
        Ok(String) => Err(Rejection::invalid(STRING_UNSUPPORTED)),
        Ok(None) => Err(Rejection::invalid("element data type None is not valid")),
        _ => Err(Rejection::invalid(format!("element type {} is not supported", type_name(element)))),
    }
}

/// Checks a vector's `dim`. `vector` is the field's type, or the element type of an array of vectors.
pub(super) fn check_dimension(field: &FieldSchema, vector: DataType, limits: &Limits) -> Result<(), Rejection> {
    let name = &field.name;
    let max = limits.max_dimension;
    let value = params::get(&field.type_params, DIM).map(parse_int).transpose()?;
    if vector == DataType::SparseFloatVector {
        return match value {
            None => Ok(()),
            Some(_) => Err(Rejection::invalid(format!(
                "dim should not be specified for sparse vector field {name}({})",
                field.field_id
            ))),
        };
    }
    let Some(dim) = value else {
        return Err(Rejection::invalid(format!(
            "dimension is not defined in field type params of field {name}, check type param `dim` for vector field"
        )));
    };
    let prefix = format!("invalid dimension: {dim}");
    if dim < 2 {
        return Err(Rejection::invalid(format!("{prefix}. should be in range 2 ~ {max}")));
    }
    if vector != DataType::BinaryVector {
        return if dim <= max {
            Ok(())
        } else {
            let range = format!("float vector dimension should be in range 2 ~ {max}");
            Err(Rejection::invalid(format!("{prefix} of field {name}. {range}")))
        };
    }
    if dim % 8 != 0 {
        return Err(Rejection::invalid(format!(
            "{prefix} of field {name}. binary vector dimension should be multiple of 8. "
        )));
    }
    let max = max.saturating_mul(8);
    if dim > max {
        let range = format!("binary vector dimension should be in range 2 ~ {max}");
        return Err(Rejection::invalid(format!("{prefix} of field {name}. {range}")));
    }
    Ok(())
}

/// Checks `max_length`, which VarChar fields require.
pub(super) fn check_length(field: &FieldSchema, collection: &str, limits: &Limits) -> Result<(), Rejection> {
    let name = &field.name;
    let max = limits.max_varchar_length;
    let Some(value) = params::get(&field.type_params, MAX_LENGTH) else {
        let context = format!("for the field({name}) of collection {collection}");
        return Err(Rejection::missing(format!("type param(max_length) should be specified {context}")));
    };
    let length = parse_int(value)?;
    if length < 1 || length > max {
        return Err(Rejection::invalid(format!(
            "the maximum length specified for the field({name}) should be in (0, {max}], but got {length} instead"
        )));
    }
    Ok(())
}

pub(super) fn check_capacity(field: &FieldSchema, collection: &str, limits: &Limits) -> Result<(), Rejection> {
    let name = &field.name;
    let Some(value) = params::get(&field.type_params, MAX_CAPACITY) else {
        return Err(Rejection::missing(format!(
            "type param(max_capacity) should be specified for array field {name} of collection {collection}"
        )));
    };
    let capacity = params::parse_int(value)
        .map_err(|_| Rejection::invalid(format!("the value for {MAX_CAPACITY} of field {name} must be an integer")))?;
    check_capacity_range(capacity, limits)
}

pub(super) fn check_capacity_range(capacity: i64, limits: &Limits) -> Result<(), Rejection> {
    let max = limits.max_array_capacity;
    if capacity < 1 || capacity > max {
        let detail = format!("the maximum capacity specified for a Array should be in (0, {max}]");
        return Err(Rejection::invalid(detail));
    }
    Ok(())
}

/// For these parameters, Milvus returns Go's raw parse error.
fn parse_int(value: &str) -> Result<i64, Rejection> {
    params::parse_int(value).map_err(|detail| Rejection::Unexpected { detail })
}

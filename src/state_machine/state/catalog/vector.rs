//! Vector data types and vector fields: predicates and sizes.

use super::param_key::DIM;
use crate::pb::schema::{CollectionSchema, DataType, FieldSchema};

/// Whether each value of the type is a single vector.
pub fn is_vector(data_type: DataType) -> bool {
    use DataType::*;
    matches!(data_type, BinaryVector | FloatVector | Float16Vector | BFloat16Vector | SparseFloatVector | Int8Vector)
}

/// Whether the values of the type are vectors, or arrays of vectors.
pub fn has_vectors(data_type: DataType) -> bool {
    is_vector(data_type) || data_type == DataType::ArrayOfVector
}

/// Whether the field's values are vectors, or arrays of vectors.
pub fn is_vector_field(field: &FieldSchema) -> bool {
    has_vectors(field.data_type())
}

/// Returns the fields with vectors, including the members of struct fields.
pub fn vector_fields(schema: &CollectionSchema) -> impl Iterator<Item = &FieldSchema> {
    let members = schema.struct_array_fields.iter().flat_map(|parent| &parent.fields);
    schema.fields.iter().chain(members).filter(|field| is_vector_field(field))
}

/// Returns the size of one vector of the field, or 0 if it has no dimension.
pub fn vector_bytes(field: &FieldSchema) -> i64 {
    let dim = field.type_params.iter().find(|param| param.key == DIM);
    let dim: i64 = dim.and_then(|param| param.value.parse().ok()).unwrap_or(0);
    match if is_vector(field.data_type()) { field.data_type() } else { field.element_type() } {
        DataType::BinaryVector => dim.saturating_add(7) / 8,
        DataType::Int8Vector => dim,
        DataType::Float16Vector | DataType::BFloat16Vector => dim.saturating_mul(2),
        _ => dim.saturating_mul(4),
    }
}

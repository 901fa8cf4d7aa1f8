//! Predicates for vector data types and vector fields.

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

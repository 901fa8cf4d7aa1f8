//! Validates struct array fields. Each row holds a list of structs, and each member (sub-field) is stored as one array.
//! Milvus processes use the qualified name `struct[member]`, whereas clients use plain `member`.

use roost_state_machine::error::Rejection;
use roost_state_machine::limits::Limits;
use roost_state_machine::pb::schema::{CollectionSchema, DataType, FieldSchema, StructArrayFieldSchema};
use roost_state_machine::state::catalog::name::subfield_name;
use roost_state_machine::state::catalog::param_key::MAX_CAPACITY;
use roost_state_machine::state::catalog::vector::is_vector;

use super::{fields, names, params, types};

/// Checks a struct field like Milvus' proxy. Expects unqualified member names. Members inherit the field's nullability.
pub(super) fn check(parent: &mut StructArrayFieldSchema, collection: &str, limits: &Limits) -> Result<(), Rejection> {
    if parent.fields.is_empty() {
        return Err(Rejection::invalid(format!("struct array field {} has no sub-fields", parent.name)));
    }
    fields::check_warmup(&parent.type_params, "struct field", &parent.name, limits.dialect)?;
    parent.fields.iter().try_for_each(|member| check_member(member, collection, limits))?;
    if !limits.dialect.is_v3() {
        return Ok(());
    }
    check_same_capacity(parent, limits)?;
    for member in &mut parent.fields {
        if member.nullable && !parent.nullable {
            return Err(Rejection::invalid(format!(
                "sub-field in non-nullable struct cannot be nullable individually, set nullable on the struct \
                 instead: structName={}, subFieldName={}",
                parent.name, member.name
            )));
        }
        member.nullable = parent.nullable;
    }
    Ok(())
}

fn check_member(member: &FieldSchema, collection: &str, limits: &Limits) -> Result<(), Rejection> {
    use DataType::{Array, ArrayOfStruct, ArrayOfVector, SparseFloatVector, VarChar};
    let name = &member.name;
    names::check_new_field(name, limits)?;
    if !matches!(member.data_type(), Array | ArrayOfVector) {
        return Err(Rejection::invalid(format!(
            "fields in StructArrayField can only be array or array of struct, but field {name} is {}",
            types::type_name(member.data_type)
        )));
    }
    let element = DataType::try_from(member.element_type).unwrap_or_default();
    if matches!(element, Array | ArrayOfStruct | ArrayOfVector) {
        return Err(Rejection::invalid(format!("nested array is not supported {name}")));
    }
    if member.data_type == i32::from(Array) {
        types::check_element(member.element_type)?;
    } else {
        if !is_vector(element) || element == SparseFloatVector {
            let kind = types::type_name(member.element_type);
            let prefix = if limits.dialect.is_v3() { "Unsupported" } else { "unsupported" };
            return Err(Rejection::invalid(format!(
                "{prefix} element type {kind} of ArrayOfVector field {name}, only fixed dimension vector types \
                 are supported"
            )));
        }
        types::check_dimension(member, element, limits)?;
    }
    if element == VarChar {
        types::check_length(member, collection, limits)?;
    }
    if limits.dialect.is_v3() {
        types::check_capacity(member, collection, limits)?;
    } else if member.nullable {
        let detail = format!("nullable is not supported for fields in struct array now, fieldName = {name}");
        return Err(Rejection::invalid(detail));
    }
    fields::check_warmup(&member.type_params, "field", name, limits.dialect)
}

/// Checks a struct field like Milvus' RootCoord. Expects qualified member names.
pub(super) fn check_stored(parent: &StructArrayFieldSchema, limits: &Limits) -> Result<(), Rejection> {
    for member in &parent.fields {
        if member.default_value.is_some() {
            return Err(Rejection::invalid(format!(
                "fields in struct array field not support default_value, data type:{}, element type:{}, name:{}",
                types::type_name(member.data_type),
                types::type_name(member.element_type),
                member.name
            )));
        }
        params::check(member)?;
    }
    check_same_capacity(parent, limits)
}

/// All members of a struct field must have the same capacity, because their arrays have the same length.
fn check_same_capacity(parent: &StructArrayFieldSchema, limits: &Limits) -> Result<(), Rejection> {
    let key = MAX_CAPACITY;
    let parent_name = &parent.name;
    let mut expected: Option<i64> = None;
    for member in &parent.fields {
        let name = &member.name;
        let Some(value) = params::get(&member.type_params, key) else {
            return Err(Rejection::missing(format!(
                "type param({key}) should be specified for field {name} in struct array field {parent_name}"
            )));
        };
        let capacity = params::parse_int(value).map_err(|_| {
            Rejection::invalid(format!(
                "the value for {key} of field {name} in struct array field {parent_name} must be an integer"
            ))
        })?;
        types::check_capacity_range(capacity, limits)?;
        let first = *expected.get_or_insert(capacity);
        if capacity != first {
            return Err(Rejection::invalid(format!(
                "all sub-fields in struct array field must have the same max_capacity: structName={parent_name}, \
                 subFieldName={name}, max_capacity={capacity}, expected={first}"
            )));
        }
    }
    Ok(())
}

/// Renames all members to `struct[member]`.
pub(super) fn qualify_names(StructArrayFieldSchema { name, fields, .. }: &mut StructArrayFieldSchema) {
    for member in fields {
        member.name = format!("{name}[{}]", subfield_name(name, &member.name));
    }
}

/// Renames all members to `member`.
pub(super) fn unqualify_names(schema: &mut CollectionSchema) {
    for StructArrayFieldSchema { name, fields, .. } in &mut schema.struct_array_fields {
        for member in fields {
            member.name = subfield_name(name, &member.name).to_owned();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_have_a_short_and_a_long_name() {
        assert_eq!(subfield_name("clips", "clips[start]"), "start");
        assert_eq!(subfield_name("clips", "start"), "start");
        assert_eq!(subfield_name("clips", "other[start]"), "other[start]");
        assert_eq!(subfield_name("a", "a[]"), "");
        let member = FieldSchema { name: "start".into(), ..FieldSchema::default() };
        let parent =
            StructArrayFieldSchema { name: "clips".into(), fields: vec![member], ..StructArrayFieldSchema::default() };
        let mut schema = CollectionSchema { struct_array_fields: vec![parent], ..CollectionSchema::default() };
        let original = schema.clone();
        qualify_names(&mut schema.struct_array_fields[0]);
        let once = schema.clone();
        qualify_names(&mut schema.struct_array_fields[0]);
        assert_eq!(schema, once);
        assert_eq!(schema.struct_array_fields[0].fields[0].name, "clips[start]");
        unqualify_names(&mut schema);
        assert_eq!(schema, original);
    }
}

//! Selects the fields of a collection that are loaded: all loadable ones, or the requested ones.

use std::collections::BTreeSet;

use roost_milvus::schema;
use roost_state_machine::error::{Rejection, trim_for_error};
use roost_state_machine::pb::schema::{CollectionSchema, FieldSchema};
use roost_state_machine::state::catalog::system_field::FIRST_USER_ID;
use roost_state_machine::state::catalog::vector::is_vector_field;
use roost_state_machine::state::default_load_fields;

/// Returns the ids of the fields to load.
pub(super) fn select_by_name(
    schema: &CollectionSchema,
    names: &[String],
    skip_dynamic: bool,
) -> Result<Vec<i64>, Rejection> {
    if names.is_empty() {
        return Ok(select_all(schema, skip_dynamic));
    }
    let mut selected = Vec::new();
    // A repeated struct field would add all its members again.
    let mut seen = BTreeSet::new();
    for name in names.iter().filter(|name| seen.insert(*name)) {
        selected.extend(resolve_name(schema, name)?);
    }
    if !skip_dynamic {
        selected.extend(schema.fields.iter().filter(|field| field.is_dynamic));
    }
    validate(schema, names, &selected)?;
    Ok(selected.into_iter().map(|field| field.field_id).collect())
}

/// Returns the requested field ids, or all loadable ones. System fields are always loaded, so they are omitted.
pub(super) fn select_by_id(schema: &CollectionSchema, ids: &[i64]) -> Vec<i64> {
    let mut seen = BTreeSet::new();
    let ids: Vec<i64> = ids.iter().copied().filter(|id| *id >= FIRST_USER_ID && seen.insert(*id)).collect();
    if ids.is_empty() { select_all(schema, false) } else { ids }
}

fn select_all(schema: &CollectionSchema, skip_dynamic: bool) -> Vec<i64> {
    default_load_fields(schema)
        .filter(|field| !(skip_dynamic && field.is_dynamic))
        .map(|field| field.field_id)
        .collect()
}

/// Returns the field, or all members of the struct field.
fn resolve_name<'a>(schema: &'a CollectionSchema, name: &str) -> Result<Vec<&'a FieldSchema>, Rejection> {
    if let Some(parent) = schema.struct_array_fields.iter().find(|parent| parent.name == name) {
        return Ok(parent.fields.iter().collect());
    }
    let mut user_fields = schema.fields.iter().filter(|field| schema::is_user_field(field));
    match user_fields.find(|field| field.name == name) {
        Some(field) => Ok(vec![field]),
        None => {
            let detail = format!("failed to get field schema by name: fieldName({}) not found", trim_for_error(name));
            Err(Rejection::invalid(detail))
        }
    }
}

/// Checks that the selected fields include all keys and at least one vector field.
fn validate(schema: &CollectionSchema, names: &[String], selected: &[&FieldSchema]) -> Result<(), Rejection> {
    let prefix = format!("load field list [{}] does not contain", names.join(" "));
    let missing_key = |is_key: fn(&FieldSchema) -> bool| {
        let key = schema.fields.iter().find(|field| is_key(field))?;
        (!selected.iter().any(|field| field.field_id == key.field_id)).then_some(&key.name)
    };
    let detail = if let Some(name) = missing_key(|field| field.is_primary_key) {
        format!("{prefix} primary key field {name}")
    } else if !selected.iter().any(|field| is_vector_field(field)) {
        format!("{prefix} vector field")
    } else if let Some(name) = missing_key(|field| field.is_partition_key) {
        format!("{prefix} partition key field {name}")
    } else if let Some(name) = missing_key(|field| field.is_clustering_key) {
        format!("{prefix} clustering key field {name}")
    } else {
        return Ok(());
    };
    Err(Rejection::invalid(detail))
}

#[cfg(test)]
mod tests {
    use roost_state_machine::pb::schema::{DataType, StructArrayFieldSchema};

    use super::*;

    #[test]
    fn a_field_that_is_named_again_is_listed_once() {
        let vector = FieldSchema { field_id: 101, data_type: DataType::FloatVector.into(), ..FieldSchema::default() };
        let parent = StructArrayFieldSchema { name: "s".into(), fields: vec![vector], ..Default::default() };
        let schema = CollectionSchema { struct_array_fields: vec![parent], ..CollectionSchema::default() };
        assert_eq!(select_by_name(&schema, &["s".into(), "s".into()], false).unwrap(), [101]);
        assert_eq!(select_by_id(&schema, &[102, 101, 102]), [102, 101]);
    }
}

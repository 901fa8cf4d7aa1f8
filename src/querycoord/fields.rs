//! Selects the fields of a collection that are loaded: all loadable ones, or the requested ones.

use std::collections::BTreeSet;

use roost_core::error::{Rejection, inserted};
use roost_core::pb::schema::{CollectionSchema, FieldSchema};
use roost_core::schema;
use roost_core::state::system_field::FIRST_USER_ID;
use roost_core::state::usual_fields;
use roost_core::state::vector::is_vector_field;

/// Returns the ids of the fields to load.
pub(super) fn to_load(schema: &CollectionSchema, named: &[String], skip_dynamic: bool) -> Result<Vec<i64>, Rejection> {
    if named.is_empty() {
        return Ok(all(schema, skip_dynamic));
    }
    let mut chosen = Vec::new();
    // A repeated struct field would add all its members again.
    let mut seen = BTreeSet::new();
    for name in named.iter().filter(|name| seen.insert(*name)) {
        chosen.extend(of_name(schema, name)?);
    }
    if !skip_dynamic {
        chosen.extend(schema.fields.iter().filter(|field| field.is_dynamic));
    }
    check(schema, named, &chosen)?;
    Ok(chosen.into_iter().map(|field| field.field_id).collect())
}

/// Returns the fields that a proxy requests by id, or all loadable ones. System fields are always loaded and not
/// listed.
pub(super) fn by_id(schema: &CollectionSchema, named: &[i64]) -> Vec<i64> {
    let mut seen = BTreeSet::new();
    let named: Vec<i64> = named.iter().copied().filter(|id| *id >= FIRST_USER_ID && seen.insert(*id)).collect();
    if named.is_empty() { all(schema, false) } else { named }
}

fn all(schema: &CollectionSchema, skip_dynamic: bool) -> Vec<i64> {
    usual_fields(schema).filter(|field| !(skip_dynamic && field.is_dynamic)).map(|field| field.field_id).collect()
}

/// Returns the field, or all members of the struct field.
fn of_name<'a>(schema: &'a CollectionSchema, name: &str) -> Result<Vec<&'a FieldSchema>, Rejection> {
    if let Some(parent) = schema.struct_array_fields.iter().find(|parent| parent.name == name) {
        return Ok(parent.fields.iter().collect());
    }
    let mut user_fields = schema.fields.iter().filter(|field| schema::is_users_own(field));
    match user_fields.find(|field| field.name == name) {
        Some(field) => Ok(vec![field]),
        None => {
            let detail = format!("failed to get field schema by name: fieldName({}) not found", inserted(name));
            Err(Rejection::invalid(detail))
        }
    }
}

/// Checks that the selected fields include all keys and at least one vector field.
fn check(schema: &CollectionSchema, named: &[String], chosen: &[&FieldSchema]) -> Result<(), Rejection> {
    let list = format!("load field list [{}] does not contain", named.join(" "));
    let lacks = |is_key: fn(&FieldSchema) -> bool| {
        let key = schema.fields.iter().find(|field| is_key(field))?;
        (!chosen.iter().any(|field| field.field_id == key.field_id)).then_some(&key.name)
    };
    let detail = if let Some(name) = lacks(|field| field.is_primary_key) {
        format!("{list} primary key field {name}")
    } else if !chosen.iter().any(|field| is_vector_field(field)) {
        format!("{list} vector field")
    } else if let Some(name) = lacks(|field| field.is_partition_key) {
        format!("{list} partition key field {name}")
    } else if let Some(name) = lacks(|field| field.is_clustering_key) {
        format!("{list} clustering key field {name}")
    } else {
        return Ok(());
    };
    Err(Rejection::invalid(detail))
}

#[cfg(test)]
mod tests {
    use roost_core::pb::schema::{DataType, StructArrayFieldSchema};

    use super::*;

    #[test]
    fn a_field_that_is_named_again_is_listed_once() {
        let vector = FieldSchema { field_id: 101, data_type: DataType::FloatVector.into(), ..FieldSchema::default() };
        let parent = StructArrayFieldSchema { name: "s".into(), fields: vec![vector], ..Default::default() };
        let schema = CollectionSchema { struct_array_fields: vec![parent], ..CollectionSchema::default() };
        assert_eq!(to_load(&schema, &["s".into(), "s".into()], false).unwrap(), [101]);
        assert_eq!(by_id(&schema, &[102, 101, 102]), [102, 101]);
    }
}

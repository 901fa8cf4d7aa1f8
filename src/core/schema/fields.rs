//! Rules for fields: their number, reserved names, and the parameters that each type requires.

use crate::error::Rejection;
use crate::limits::{Dialect, Limits};
use crate::pb::common::KeyValuePair;
use crate::pb::schema::{CollectionSchema, DataType, FieldSchema};
use crate::state::SKIP_LOAD;
use crate::state::param_key::WARMUP;
use crate::state::vector::{has_vectors, vector_fields};

use super::normal::{DYNAMIC_FIELD, NAMESPACE_FIELD, ROW_ID_FIELD, TIMESTAMP_FIELD};
use super::{names, params, properties, types};

/// Checks the number of fields and of vector fields. A struct field counts as one, plus one for each member.
pub(super) fn check_counts(schema: &CollectionSchema, limits: &Limits) -> Result<(), Rejection> {
    let members = schema.struct_array_fields.iter().map(|parent| parent.fields.len().saturating_add(1));
    let total = schema.fields.len().saturating_add(members.fold(0, usize::saturating_add));
    if total > limits.max_fields {
        let most = limits.max_fields;
        return Err(Rejection::invalid(format!("maximum field's number should be limited to {most}")));
    }
    let vectors = vector_fields(schema).count();
    if vectors > limits.max_vector_fields {
        let most = limits.max_vector_fields;
        return Err(Rejection::invalid(format!("maximum vector field's number should be limited to {most}")));
    }
    if vectors == 0 {
        return Err(Rejection::invalid("schema does not contain vector field"));
    }
    Ok(())
}

/// Clients request the dynamic field with `enable_dynamic_field` and must not declare it.
pub(super) fn no_explicit_dynamic(schema: &CollectionSchema) -> Result<(), Rejection> {
    match schema.fields.iter().any(|field| field.is_dynamic) {
        true => Err(Rejection::invalid("cannot explicitly set a field as a dynamic field")),
        false => Ok(()),
    }
}

/// Rejects the names of the server's own fields.
pub(super) fn no_system_names(schema: &CollectionSchema) -> Result<(), Rejection> {
    let own = [ROW_ID_FIELD, TIMESTAMP_FIELD, DYNAMIC_FIELD, NAMESPACE_FIELD];
    let structs = schema.struct_array_fields.iter().map(|parent| &parent.name);
    let mut names = schema.fields.iter().map(|field| &field.name).chain(structs);
    if names.any(|name| own.contains(&name.as_str())) {
        return Err(Rejection::ParameterUnexpected {
            expected: "schema don't contains system field".to_owned(),
            actual: "contains".to_owned(),
            detail: format!("schema contains system field: {}", own.join(", ")),
        });
    }
    Ok(())
}

/// Whether the field is skipped when its collection is loaded without a list of fields.
fn skips_loading(field: &FieldSchema) -> bool {
    params::is_on(field, SKIP_LOAD)
}

/// Keys and at least one vector field must be loaded.
pub(super) fn check_loaded(schema: &CollectionSchema) -> Result<(), Rejection> {
    for field in &schema.fields {
        let skips = params::get(&field.type_params, SKIP_LOAD).map_or(Ok(false), params::parsed_switch);
        if !skips.map_err(|detail| Rejection::Unexpected { detail })? {
            continue;
        }
        let kinds = [
            (field.is_primary_key, "Primary key"),
            (field.is_partition_key, "Partition Key"),
            (field.is_clustering_key, "Clustering Key"),
        ];
        if let Some((_, kind)) = kinds.into_iter().find(|(is_key, _)| *is_key) {
            return Err(Rejection::invalid(format!("{kind} field {} cannot skip loading", field.name)));
        }
    }
    if vector_fields(schema).all(skips_loading) {
        return Err(Rejection::invalid("cannot config all vector field(s) skip loading"));
    }
    Ok(())
}

/// Checks the name and the parameters of a top-level field, like Milvus' proxy.
pub(super) fn check(field: &FieldSchema, collection: &str, limits: &Limits) -> Result<(), Rejection> {
    names::new_field(&field.name, limits)?;
    let data_type = DataType::try_from(field.data_type).unwrap_or_default();
    let is_array = data_type == DataType::Array;
    if has_vectors(data_type) {
        types::check_dimension(field, data_type, limits)?;
    }
    let text = i32::from(DataType::VarChar);
    if field.data_type == text || (is_array && field.element_type == text) {
        types::check_length(field, collection, limits)?;
    }
    if is_array {
        types::check_capacity(field, collection, limits)?;
    }
    if data_type == DataType::ArrayOfVector {
        let detail = format!("array of vector can only be in the struct array field, field name: {}", field.name);
        return Err(Rejection::invalid(detail));
    }
    check_warmup(&field.type_params, "field", &field.name, limits.dialect)
}

/// Checks the policy for loading a field or a struct field.
pub(super) fn check_warmup(
    type_params: &[KeyValuePair],
    what: &str,
    name: &str,
    dialect: Dialect,
) -> Result<(), Rejection> {
    let policy = params::get(type_params, WARMUP).map_or(Ok(()), |policy| properties::check_warmup(policy, dialect));
    policy.map_err(|why| Rejection::invalid(format!("invalid warmup policy for {what} {name}: {}", why.reason())))
}

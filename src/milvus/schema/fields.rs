//! Field validation: field counts, reserved names, and the parameters that each type requires.

use roost_state_machine::error::Rejection;
use roost_state_machine::limits::{Limits, MilvusDialect};
use roost_state_machine::pb::common::KeyValuePair;
use roost_state_machine::pb::schema::{CollectionSchema, DataType, FieldSchema};
use roost_state_machine::state::SKIP_LOAD;
use roost_state_machine::state::catalog::param_key::WARMUP;
use roost_state_machine::state::catalog::vector::{has_vectors, vector_fields};

use super::normalize::{DYNAMIC_FIELD, NAMESPACE_FIELD, ROW_ID_FIELD, TIMESTAMP_FIELD};
use super::{names, params, properties, types};

/// Checks the number of fields and of vector fields. A struct field counts as one, plus one for each sub-field.
pub(super) fn check_counts(schema: &CollectionSchema, limits: &Limits) -> Result<(), Rejection> {
    let members = schema.struct_array_fields.iter().map(|parent| parent.fields.len().saturating_add(1));
    let total = schema.fields.len().saturating_add(members.fold(0, usize::saturating_add));
    if total > limits.max_fields {
        let max = limits.max_fields;
        return Err(Rejection::invalid(format!("maximum field's number should be limited to {max}")));
    }
    let vectors = vector_fields(schema).count();
    if vectors > limits.max_vector_fields {
        let max = limits.max_vector_fields;
        return Err(Rejection::invalid(format!("maximum vector field's number should be limited to {max}")));
    }
    if vectors == 0 {
        return Err(Rejection::invalid("schema does not contain vector field"));
    }
    Ok(())
}

/// Clients request the dynamic field with `enable_dynamic_field` and must not declare it.
pub(super) fn check_no_dynamic(schema: &CollectionSchema) -> Result<(), Rejection> {
    if schema.fields.iter().any(|field| field.is_dynamic) {
        Err(Rejection::invalid("cannot explicitly set a field as a dynamic field"))
    } else {
        Ok(())
    }
}

pub(super) fn check_no_system_names(schema: &CollectionSchema) -> Result<(), Rejection> {
    let reserved = [ROW_ID_FIELD, TIMESTAMP_FIELD, DYNAMIC_FIELD, NAMESPACE_FIELD];
    let structs = schema.struct_array_fields.iter().map(|parent| &parent.name);
    let mut names = schema.fields.iter().map(|field| &field.name).chain(structs);
    if names.any(|name| reserved.contains(&name.as_str())) {
        return Err(Rejection::ParameterUnexpected {
            expected: "schema don't contains system field".to_owned(),
            actual: "contains".to_owned(),
            detail: format!("schema contains system field: {}", reserved.join(", ")),
        });
    }
    Ok(())
}

/// Whether the field is skipped when its collection is loaded without a list of fields.
fn skips_loading(field: &FieldSchema) -> bool {
    params::is_enabled(field, SKIP_LOAD)
}

/// Key fields and at least one vector field must not skip loading.
pub(super) fn check_skip_load(schema: &CollectionSchema) -> Result<(), Rejection> {
    for field in &schema.fields {
        let skips = params::get(&field.type_params, SKIP_LOAD).map_or(Ok(false), params::try_parse_bool);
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
    names::check_new_field(&field.name, limits)?;
    let data_type = DataType::try_from(field.data_type).unwrap_or_default();
    let is_array = data_type == DataType::Array;
    if has_vectors(data_type) {
        types::check_dimension(field, data_type, limits)?;
    }
    let varchar = i32::from(DataType::VarChar);
    if field.data_type == varchar || (is_array && field.element_type == varchar) {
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

/// Checks the warmup policy of a field or a struct field.
pub(super) fn check_warmup(
    type_params: &[KeyValuePair],
    kind: &str,
    name: &str,
    dialect: MilvusDialect,
) -> Result<(), Rejection> {
    let policy = params::get(type_params, WARMUP).map_or(Ok(()), |policy| properties::check_warmup(policy, dialect));
    policy.map_err(|err| Rejection::invalid(format!("invalid warmup policy for {kind} {name}: {}", err.reason())))
}

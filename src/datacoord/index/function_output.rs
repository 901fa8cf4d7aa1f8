//! The index that is created together with a function's output field.

use roost_cluster::call_error::CallError;
use roost_config::IndexConfig;
use roost_milvus::schema;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::common::KeyValuePair;
use roost_state_machine::pb::milvus::alter_collection_schema_request::FieldInfo;
use roost_state_machine::pb::schema::{CollectionSchema, DataType, FieldSchema};
use roost_state_machine::state::catalog::param_key::METRIC_TYPE;
use roost_state_machine::state::{CreateIndex, View};

use super::by_id::{PER_INDEX_PARAMS, check_size};
use super::{metric_types, milvus3, params};

/// Validates the index like CreateIndex. `schema` already has the function and `field`, its output. The caller sets the
/// ids and the timestamp.
pub fn function_index(
    view: &View<'_>,
    settings: &IndexConfig,
    schema: &CollectionSchema,
    field: &FieldSchema,
    request: &FieldInfo,
) -> Result<CreateIndex, CallError> {
    schema::check_index_name(request.index_name.trim())?;
    let is_v3 = true;
    let given = with_min_hash_metric(field, &request.extra_params)?;
    let mut spec = params::build_spec(settings, schema, field, &field.name, &given, is_v3)?;
    milvus3::adapt_to_versions(view, settings, field, spec.is_auto, &mut spec.index_params)?;
    params::check_mutable(spec.index_params.iter())?;
    spec.type_params.retain(|(key, _)| !PER_INDEX_PARAMS.contains(&key.as_str()));
    let index = CreateIndex {
        collection_id: 0,
        field_id: 0,
        name: request.index_name.clone(),
        default_name: field.name.clone(),
        type_params: spec.type_params,
        index_params: spec.index_params,
        user_params: spec.user_params,
        is_auto: spec.is_auto,
        metric_is_default: spec.metric_is_default,
        ts: 0,
    };
    check_size(&index, field)?;
    Ok(index)
}

/// Only MinHash has a binary output, and no other metric can search it.
fn with_min_hash_metric(field: &FieldSchema, given: &[KeyValuePair]) -> Result<Vec<KeyValuePair>, Rejection> {
    let mut pairs = given.to_vec();
    if field.data_type() != DataType::BinaryVector {
        return Ok(pairs);
    }
    match params::flatten(given)?.get(METRIC_TYPE).map(String::as_str) {
        Some(metric_types::MHJACCARD) => {}
        None => pairs.push(KeyValuePair { key: METRIC_TYPE.to_owned(), value: metric_types::MHJACCARD.to_owned() }),
        Some(other) => {
            let detail = format!("index metric type of MinHash function output field must be MHJACCARD, got {other}");
            return Err(Rejection::invalid(detail));
        }
    }
    Ok(pairs)
}

//! Creates the data node request for an index build on one segment.

use roost_config::{IndexConfig, ObjectStoreConfig};
use roost_platform::objects::files::{INDEX_PREFIX, join_root};
use roost_state_machine::pb::common::KeyValuePair;
use roost_state_machine::pb::data::Binlog;
use roost_state_machine::pb::index::{CreateJobRequest, OptionalFieldInfo};
use roost_state_machine::pb::schema::{DataType, FieldSchema};
use roost_state_machine::pb::store;
use roost_state_machine::state::catalog::param_key::{DIM, INDEX_TYPE, ISOLATION};
use roost_state_machine::state::{parse_bool, to_pairs};

use super::input::TaskInput;

/// Set if every query node can read indexes without an additional encoding.
const NON_ENCODING: &str = "index.nonEncoding";
/// A DISKANN parameter that is always overridden by the configuration.
const SEARCH_CACHE: &str = "search_cache_budget_gb_ratio";
/// The parameter that selects a different index type to build.
const OVERRIDE: &str = "override_index_type";

pub(super) fn request(
    input: &TaskInput,
    task: &store::Task,
    slots: i64,
    cluster: &str,
    storage: &ObjectStoreConfig,
) -> CreateJobRequest {
    let segment = &input.segment;
    let versions = input.versions;
    let index = input.index.clone().unwrap_or_default();
    let field = input.field().cloned().unwrap_or_default();
    let dim = field.type_params.iter().find(|param| param.key == DIM).and_then(|param| param.value.parse().ok());
    let binlog_rows = field_binlogs(input, field.field_id).map(|log| log.entries_num).fold(0, i64::saturating_add);
    let partition_key = partition_key(input, &index, &field);
    let is_isolated = input.property(ISOLATION).and_then(|value| parse_bool(&value.to_lowercase())).unwrap_or(false);
    CreateJobRequest {
        cluster_id: cluster.to_owned(),
        index_file_prefix: join_root(storage.root(), INDEX_PREFIX),
        build_id: task.task_id(),
        index_version: task.attempt,
        storage_config: Some(storage.to_proto()),
        index_params: index_params(&input.config.index, &index, versions.non_encoding),
        type_params: to_pairs(&index.type_params),
        num_rows: segment.rows,
        current_index_version: versions.vector,
        collection_id: segment.collection_id,
        partition_id: segment.partition_id,
        segment_id: segment.id,
        field_id: field.field_id,
        field_name: field.name.clone(),
        field_type: field.data_type,
        dim: dim.unwrap_or(-1),
        data_ids: log_ids(input, field.field_id),
        field: Some(field),
        partition_key_isolation: is_isolated && !partition_key.is_empty(),
        optional_scalar_fields: partition_key,
        current_scalar_index_version: versions.scalar,
        task_slot: slots,
        storage_version: segment.storage_version,
        lack_binlog_rows: segment.rows.saturating_sub(binlog_rows).max(0),
        insert_logs: input.files.binlogs.clone(),
        manifest: segment.manifest_path.clone(),
        ..CreateJobRequest::default()
    }
}

fn index_params(settings: &IndexConfig, index: &store::Index, non_encoding: bool) -> Vec<KeyValuePair> {
    let mut params = to_pairs(&index.index_params);
    let mut index_type = index.param(INDEX_TYPE).unwrap_or_default();
    let defaults = settings.engine_defaults(index_type);
    for (key, value) in defaults.iter().filter(|(key, _)| index.param(key).is_none()) {
        set_param(&mut params, key, value);
    }
    let override_type = index.param(OVERRIDE).or(defaults.get(OVERRIDE).copied());
    if let Some(override_type) = override_type.filter(|other| settings.use_engine_params && !other.is_empty()) {
        index_type = override_type;
        for (key, value) in settings.engine_defaults(index_type) {
            set_param(&mut params, key, value);
        }
        set_param(&mut params, INDEX_TYPE, index_type);
    }
    if index_type == "DISKANN" {
        set_param(&mut params, SEARCH_CACHE, &format!("{:.6}", settings.diskann.search_cache_ratio));
    }
    set_param(&mut params, NON_ENCODING, &non_encoding.to_string());
    params
}

fn set_param(params: &mut Vec<KeyValuePair>, key: &str, value: &str) {
    params.retain(|param| param.key != key);
    params.push(KeyValuePair { key: key.to_owned(), value: value.to_owned() });
}

/// Returns the binlogs that hold only this field. A node finds the columns of other groups in `insert_logs`.
fn field_binlogs(input: &TaskInput, field_id: i64) -> impl Iterator<Item = &Binlog> {
    input.files.binlogs.iter().filter(move |group| group.field_id == field_id).flat_map(|group| &group.binlogs)
}

fn log_ids(input: &TaskInput, field_id: i64) -> Vec<i64> {
    field_binlogs(input, field_id).map(|log| log.log_id).collect()
}

/// Returns the partition key field for an HNSW index, so that a search for one key stays within that key's subgraph.
fn partition_key(input: &TaskInput, index: &store::Index, field: &FieldSchema) -> Vec<OptionalFieldInfo> {
    use DataType::{BFloat16Vector, BinaryVector, Float16Vector, FloatVector};
    let is_hnsw = index.param(INDEX_TYPE).is_some_and(|index_type| index_type.starts_with("HNSW"));
    let vectors = [BinaryVector, FloatVector, Float16Vector, BFloat16Vector].map(i32::from);
    let key = input.schema.fields.iter().find(|field| field.is_partition_key);
    match key.filter(|_| input.config.index.materialized_view && is_hnsw && vectors.contains(&field.data_type)) {
        Some(key) => vec![OptionalFieldInfo {
            field_id: key.field_id,
            field_name: key.name.clone(),
            field_type: key.data_type,
            data_ids: log_ids(input, key.field_id),
            element_type: key.element_type,
            ..OptionalFieldInfo::default()
        }],
        None => Vec::new(),
    }
}

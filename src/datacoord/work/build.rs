//! The request to build an index of one segment.

use roost_core::config::ObjectStorage;
use roost_core::pb::common::KeyValuePair;
use roost_core::pb::data::FieldBinlog;
use roost_core::pb::index::{CreateJobRequest, OptionalFieldInfo};
use roost_core::pb::schema::DataType;
use roost_core::pb::store;
use roost_core::state::pairs;
use roost_core::state::param_key::{DIM, INDEX_TYPE, ISOLATION};

use super::subject::Subject;
use crate::builds::FOLDER;

/// Set if every query node can read indexes without an additional encoding.
const NON_ENCODING: &str = "index.nonEncoding";
/// Milvus' `knowhere.DISKANN.build.*`, unless the index sets them.
const DISK_INDEX: [(&str, &str); 4] = [
    ("max_degree", "56"),
    ("pq_code_budget_gb_ratio", "0.125"),
    ("search_cache_budget_gb_ratio", "0.1"),
    ("search_list_size", "100"),
];

pub(super) fn request(
    subject: &Subject,
    work: &store::Work,
    room: i64,
    cluster: &str,
    storage: &ObjectStorage,
) -> CreateJobRequest {
    let (segment, versions) = (&subject.segment, subject.versions);
    let index = subject.index.clone().unwrap_or_default();
    let field = subject.field().cloned().unwrap_or_default();
    let pair = |key: &str, value: &str| KeyValuePair { key: key.to_owned(), value: value.to_owned() };
    let mut index_params = pairs(&index.index_params);
    if index.param(INDEX_TYPE) == Some("DISKANN") {
        let missing = DISK_INDEX.iter().filter(|(key, _)| index.param(key).is_none());
        index_params.extend(missing.map(|(key, value)| pair(key, value)));
    }
    if versions.non_encoding {
        index_params.push(pair(NON_ENCODING, "true"));
    }
    let dim = field.type_params.iter().find(|param| param.key == DIM).and_then(|param| param.value.parse().ok());
    let logs = subject.logs_of(field.field_id).flat_map(|group| &group.binlogs);
    let held = logs.map(|log| log.entries_num).fold(0, i64::saturating_add);
    CreateJobRequest {
        cluster_id: cluster.to_owned(),
        index_file_prefix: crate::files::below(storage.root(), FOLDER),
        build_id: work.task_id(),
        index_version: work.attempt,
        storage_config: Some(storage.to_wire()),
        index_params,
        type_params: pairs(&index.type_params),
        num_rows: segment.rows,
        current_index_version: versions.vector,
        collection_id: segment.collection_id,
        partition_id: segment.partition_id,
        segment_id: segment.id,
        field_id: field.field_id,
        field_name: field.name.clone(),
        field_type: field.data_type,
        dim: dim.unwrap_or(-1),
        data_ids: ids(subject.logs_of(field.field_id)),
        optional_scalar_fields: partition_key(subject, &index, &field),
        field: Some(field),
        partition_key_isolation: subject.property(ISOLATION).is_some_and(|on| on.eq_ignore_ascii_case("true")),
        current_scalar_index_version: versions.scalar,
        task_slot: room,
        storage_version: segment.storage_version,
        // Rows that are older than the field.
        lack_binlog_rows: segment.rows.saturating_sub(held).max(0),
        insert_logs: subject.files.binlogs.clone(),
        manifest: segment.manifest_path.clone(),
        ..CreateJobRequest::default()
    }
}

fn ids<'l>(groups: impl Iterator<Item = &'l FieldBinlog>) -> Vec<i64> {
    groups.flat_map(|group| &group.binlogs).map(|log| log.log_id).collect()
}

/// Returns the partition key for vector graphs. Searches for one of its values then stay within that value's part.
fn partition_key(
    subject: &Subject,
    index: &store::Index,
    field: &roost_core::pb::schema::FieldSchema,
) -> Vec<OptionalFieldInfo> {
    use DataType::{BFloat16Vector, BinaryVector, Float16Vector, FloatVector, Int8Vector};
    let graph = index.param(INDEX_TYPE).is_some_and(|index_type| index_type.starts_with("HNSW"));
    let vectors = [BinaryVector, FloatVector, Float16Vector, BFloat16Vector, Int8Vector].map(i32::from);
    let key = subject.schema.fields.iter().find(|field| field.is_partition_key);
    match key.filter(|_| graph && vectors.contains(&field.data_type)) {
        Some(key) => vec![OptionalFieldInfo {
            field_id: key.field_id,
            field_name: key.name.clone(),
            field_type: key.data_type,
            data_ids: ids(subject.logs_of(key.field_id)),
            element_type: key.element_type,
            ..OptionalFieldInfo::default()
        }],
        None => Vec::new(),
    }
}

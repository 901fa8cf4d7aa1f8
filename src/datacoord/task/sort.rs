//! The request to sort a segment: a compaction plan with one input.

use roost_config::{Config, ObjectStoreConfig, StorageFormat};
use roost_raft::injected_bug;
use roost_state_machine::pb::data::{CompactionPlan, CompactionSegmentBinlogs, CompactionType, IdRange, SegmentLevel};
use roost_state_machine::pb::index::StorageConfig;
use roost_state_machine::pb::schema::{CollectionSchema, FunctionSchema};
use roost_state_machine::pb::store;
use roost_state_machine::state::data::segment::V3;
use roost_state_machine::state::{can_backfill, function_inputs};
use serde::Serialize;

use super::input::TaskInput;

const NS_PER_MS: i64 = 1_000_000;

pub(super) fn plan(input: &TaskInput, task: &store::Task, slots: i64, storage: &ObjectStoreConfig) -> CompactionPlan {
    let segment = &input.segment;
    // The TTL of imported rows starts only when their import is committed.
    let ttl_ms = input.ttl_ms.filter(|_| !segment.awaits_commit).and_then(|ttl_ms| i64::try_from(ttl_ms).ok());
    let ids = |begin: i64, count: i64| Some(IdRange { begin, end: begin.saturating_add(count) });
    CompactionPlan {
        plan_id: task.task_id(),
        segment_binlogs: vec![segment_binlogs(segment, &input.files)],
        start_time: i64::try_from(input.now_ms / 1000).unwrap_or(i64::MAX),
        r#type: CompactionType::SortCompaction.into(),
        channel: segment.vchannel.clone(),
        collection_ttl: ttl_ms.unwrap_or(-1000).saturating_mul(NS_PER_MS),
        total_rows: segment.rows,
        schema: Some(computable_schema(input)),
        // `first_log` and `logs` are the start and length of the attempt's reserved binlog id range.
        begin_log_id: task.first_log,
        // The id after the task's is reserved for the sorted segment.
        pre_allocated_segment_i_ds: ids(task.id.saturating_add(1), 1),
        slot_usage: slots,
        max_size: i64::try_from(input.max_bytes).unwrap_or(i64::MAX),
        pre_allocated_log_i_ds: ids(task.first_log, task.logs),
        json_params: json_params(&input.config, input.storage_version, storage),
        file_resources: input.resources.clone(),
        current_scalar_index_version: input.versions.scalar,
        ..CompactionPlan::default()
    }
}

/// Leaves out each function that the node would compute from a column that a segment lacks, because it panics then. It
/// writes that column instead, with nulls or defaults, and the next backfill computes the output.
fn computable_schema(input: &TaskInput) -> CollectionSchema {
    if injected_bug::is_active("backfill-without-input") {
        return input.schema.clone();
    }
    let is_computable = |function: &FunctionSchema| {
        let sources = function_inputs(&input.schema, function);
        let lacks_any = |files: &store::SegmentFiles, ids: &[i64]| ids.iter().any(|id| files.lacks_field(*id));
        !input.inputs().any(|(_, files)| lacks_any(files, &function.output_field_ids) && lacks_any(files, &sources))
    };
    let mut schema = input.schema.clone();
    for function in schema.functions.extract_if(.., |function| can_backfill(function) && !is_computable(function)) {
        schema.fields.retain(|field| !function.output_field_ids.contains(&field.field_id));
    }
    schema
}

pub(super) fn segment_binlogs(segment: &store::Segment, files: &store::SegmentFiles) -> CompactionSegmentBinlogs {
    CompactionSegmentBinlogs {
        segment_id: segment.id,
        field_binlogs: files.binlogs.clone(),
        field2_statslog_paths: files.statslogs.clone(),
        deltalogs: files.deltalogs.clone(),
        insert_channel: segment.vchannel.clone(),
        level: SegmentLevel::try_from(segment.level).unwrap_or_default().into(),
        collection_id: segment.collection_id,
        partition_id: segment.partition_id,
        is_sorted: segment.sorted,
        commit_timestamp: segment.commit_ts,
        storage_version: segment.storage_version,
        manifest: segment.manifest_path.clone(),
    }
}

/// Settings that data nodes read from the plan's `json_params`.
#[derive(Serialize)]
struct JsonParams<'s> {
    storage_version: i64,
    binlog_max_size: u64,
    use_merge_sort: bool,
    max_segment_merge_sort: i64,
    prefer_segment_size_ratio: f64,
    bloom_filter_apply_batch_size: i64,
    storage_config: StorageJson<'s>,
    #[serde(flatten)]
    v3: Option<V3Params>,
}

#[derive(Serialize)]
struct V3Params {
    use_loon_ffi: bool,
    storage_format: StorageFormat,
    lob_hole_ratio_threshold: f64,
    text_inline_threshold: u64,
    text_max_lob_file_bytes: u64,
    text_flush_threshold_bytes: u64,
}

/// A [`StorageConfig`] as Go writes it: with Go's field names, and without empty fields.
#[derive(Serialize)]
struct StorageJson<'s> {
    #[serde(skip_serializing_if = "str::is_empty")]
    address: &'s str,
    #[serde(rename = "access_keyID", skip_serializing_if = "str::is_empty")]
    access_key_id: &'s str,
    #[serde(skip_serializing_if = "str::is_empty")]
    secret_access_key: &'s str,
    #[serde(rename = "useSSL", skip_serializing_if = "std::ops::Not::not")]
    use_ssl: bool,
    #[serde(skip_serializing_if = "str::is_empty")]
    bucket_name: &'s str,
    #[serde(skip_serializing_if = "str::is_empty")]
    root_path: &'s str,
    #[serde(rename = "useIAM", skip_serializing_if = "std::ops::Not::not")]
    use_iam: bool,
    #[serde(rename = "IAMEndpoint", skip_serializing_if = "str::is_empty")]
    iam_endpoint: &'s str,
    #[serde(skip_serializing_if = "str::is_empty")]
    storage_type: &'s str,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    use_virtual_host: bool,
    #[serde(skip_serializing_if = "str::is_empty")]
    region: &'s str,
    #[serde(skip_serializing_if = "str::is_empty")]
    cloud_provider: &'s str,
    #[serde(skip_serializing_if = "is_zero")]
    request_timeout_ms: i64,
    #[serde(rename = "sslCACert", skip_serializing_if = "str::is_empty")]
    ssl_ca_cert: &'s str,
    #[serde(rename = "GcpCredentialJSON", skip_serializing_if = "str::is_empty")]
    gcp_credential_json: &'s str,
    #[serde(skip_serializing_if = "str::is_empty")]
    ssl_tls_min_version: &'s str,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    use_crc32c_checksum: bool,
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_zero(value: &i64) -> bool {
    *value == 0
}

impl<'s> From<&'s StorageConfig> for StorageJson<'s> {
    fn from(config: &'s StorageConfig) -> Self {
        StorageJson {
            address: &config.address,
            access_key_id: &config.access_key_id,
            secret_access_key: &config.secret_access_key,
            use_ssl: config.use_ssl,
            bucket_name: &config.bucket_name,
            root_path: &config.root_path,
            use_iam: config.use_iam,
            iam_endpoint: &config.iam_endpoint,
            storage_type: &config.storage_type,
            use_virtual_host: config.use_virtual_host,
            region: &config.region,
            cloud_provider: &config.cloud_provider,
            request_timeout_ms: config.request_timeout_ms,
            ssl_ca_cert: &config.ssl_ca_cert,
            gcp_credential_json: &config.gcp_credential_json,
            ssl_tls_min_version: &config.ssl_tls_min_version,
            use_crc32c_checksum: config.use_crc32c_checksum,
        }
    }
}

fn json_params(settings: &Config, storage_version: i64, storage: &ObjectStoreConfig) -> String {
    let config = storage.to_proto();
    let params = JsonParams {
        storage_version,
        binlog_max_size: settings.tasks.binlog_bytes,
        use_merge_sort: settings.tasks.merge_sort,
        max_segment_merge_sort: settings.tasks.merge_sort_segments,
        prefer_segment_size_ratio: settings.compaction.clustering_preferred_ratio,
        bloom_filter_apply_batch_size: settings.tasks.delete_batch.into(),
        storage_config: StorageJson::from(&config),
        v3: (storage_version == V3).then_some(V3Params {
            use_loon_ffi: true,
            storage_format: settings.tasks.storage_format,
            lob_hole_ratio_threshold: settings.tasks.lob_rewrite_ratio,
            text_inline_threshold: settings.tasks.text_inline_bytes,
            text_max_lob_file_bytes: settings.tasks.lob_file_bytes,
            text_flush_threshold_bytes: settings.tasks.lob_buffer_bytes,
        }),
    };
    // Serializing plain data cannot fail.
    serde_json::to_string(&params).unwrap_or_default()
}

//! The request to build a text index or JSON statistics of a segment.

use roost_config::ObjectStoreConfig;
use roost_state_machine::pb::index::{CreateStatsRequest, StatsSubJob};
use roost_state_machine::pb::store::{self, TaskKind};

use super::input::TaskInput;

/// The format of JSON statistics that query nodes of Milvus 2.6 read.
const JSON_FORMAT: i64 = 3;

pub(super) fn request(
    input: &TaskInput,
    task: &store::Task,
    slots: i64,
    cluster: &str,
    storage: &ObjectStoreConfig,
) -> CreateStatsRequest {
    let segment = &input.segment;
    let is_text = task.kind() == TaskKind::Text;
    CreateStatsRequest {
        cluster_id: cluster.to_owned(),
        task_id: task.task_id(),
        collection_id: segment.collection_id,
        partition_id: segment.partition_id,
        insert_channel: segment.vchannel.clone(),
        segment_id: segment.id,
        insert_logs: input.files.binlogs.clone(),
        storage_config: Some(storage.to_proto()),
        schema: Some(input.schema.clone()),
        sub_job_type: if is_text { StatsSubJob::TextIndexJob } else { StatsSubJob::JsonKeyIndexJob }.into(),
        target_segment_id: segment.id,
        // `first_log` and `logs` are the start and length of the attempt's reserved binlog id range.
        start_log_id: task.first_log,
        end_log_id: task.first_log.saturating_add(task.logs),
        num_rows: segment.rows,
        task_version: task.attempt,
        enable_json_key_stats: true,
        json_key_stats_data_format: JSON_FORMAT,
        task_slot: slots,
        storage_version: segment.storage_version,
        current_scalar_index_version: input.versions.scalar,
        json_stats_max_shredding_columns: input.config.tasks.json_max_columns,
        json_stats_shredding_ratio_threshold: input.config.tasks.json_column_ratio,
        json_stats_write_batch_size: input.config.tasks.json_batch_rows,
        manifest_path: segment.manifest_path.clone(),
        file_resources: if is_text { input.resources.clone() } else { Vec::new() },
        ..CreateStatsRequest::default()
    }
}

//! Builds the import requests for data nodes: PreImport counts the rows of files; Import (`task.writes`) writes them.

use prost::Message;
use roost_config::{Config, ObjectStoreConfig, TasksConfig};
use roost_state_machine::pb::data::{IdRange, ImportRequest, ImportRequestSegment, PreImportRequest};
use roost_state_machine::pb::internal::ImportFile;
use roost_state_machine::pb::schema::CollectionSchema;
use roost_state_machine::pb::store;
use roost_state_machine::state::data::segment::{V2, V3};
use roost_state_machine::state::to_pairs;

use super::task::ImportSpec;
use crate::data_nodes::node::{TaskKey, TaskRequest};
use crate::storage_version::storage_version;

const PRE_IMPORT: &str = "PreImport";
const IMPORT: &str = "Import";

pub(super) fn task_key(task: &store::ImportTask) -> TaskKey {
    TaskKey { id: task.task_id(), kind: if task.writes { IMPORT } else { PRE_IMPORT } }
}

/// Returns the key for DropTask. Nodes keep both task types in one registry, so the type is always `Import`.
pub(super) fn drop_key(task: &store::ImportTask) -> TaskKey {
    TaskKey { id: task.task_id(), kind: IMPORT }
}

/// Returns the slots that the task needs, by memory or file count. A write task has a buffer per shard and partition.
pub(super) fn slots(spec: &ImportSpec, settings: &TasksConfig) -> i64 {
    let buffers = if spec.task.writes { spec.job.vchannels.len().saturating_mul(spec.job.partitions.len()) } else { 1 };
    let bytes = if spec.job.is_l0 {
        settings.import_delete_buffer_bytes
    } else {
        settings.import_buffer_bytes.saturating_mul(buffers as u64)
    };
    let memory_slots = bytes / settings.import_slot_bytes.max(1);
    let file_slots = spec.task.files.len() as u64 / u64::from(settings.import_files_per_slot.max(1));
    i64::try_from(memory_slots.max(file_slots).max(1)).unwrap_or(i64::MAX)
}

pub(super) fn build(spec: &ImportSpec, slots: i64, cluster: &str, config: &Config, writes_v3: bool) -> TaskRequest {
    let storage = &config.object_storage;
    let payload = if spec.task.writes {
        build_import(spec, slots, cluster, storage, config.milvus.auto_id_prefix(), writes_v3).encode_to_vec()
    } else {
        build_pre_import(spec, slots, storage).encode_to_vec()
    };
    TaskRequest { payload, properties: vec![("task_slot", slots.to_string())] }
}

pub(super) fn build_pre_import(spec: &ImportSpec, slots: i64, storage: &ObjectStoreConfig) -> PreImportRequest {
    let ImportSpec { job, input, task } = spec;
    PreImportRequest {
        job_id: job.id,
        task_id: task.task_id(),
        collection_id: job.collection_id,
        partition_i_ds: job.partitions.clone(),
        vchannels: job.vchannels.clone(),
        schema: schema(input),
        import_files: files(spec),
        options: to_pairs(&input.options),
        storage_config: Some(storage.to_proto()),
        task_slot: slots,
        ..PreImportRequest::default()
    }
}

pub(super) fn build_import(
    spec: &ImportSpec,
    slots: i64,
    cluster: &str,
    storage: &ObjectStoreConfig,
    auto_id_prefix: i64,
    writes_v3: bool,
) -> ImportRequest {
    let ImportSpec { job, input, task } = spec;
    let first_id = task.first_id | auto_id_prefix;
    // `task.places` has one entry per new segment, with indexes into the job's partitions and vchannels.
    let segment = |(placement, segment_id): (&store::ImportPlace, i64)| ImportRequestSegment {
        segment_id,
        partition_id: job.partitions.get(placement.partition as usize).copied().unwrap_or_default(),
        vchannel: job.vchannels.get(placement.vchannel as usize).cloned().unwrap_or_default(),
    };
    let schema = schema(input);
    // Segments of deletes never have a manifest.
    let storage_version =
        schema.as_ref().filter(|_| !job.is_l0).map_or(V2, |schema| storage_version(schema, writes_v3));
    ImportRequest {
        cluster_id: cluster.to_owned(),
        job_id: job.id,
        task_id: task.task_id(),
        collection_id: job.collection_id,
        partition_i_ds: job.partitions.clone(),
        vchannels: job.vchannels.clone(),
        schema,
        files: files(spec),
        options: to_pairs(&input.options),
        ts: job.data_ts,
        id_range: Some(IdRange { begin: first_id, end: first_id.saturating_add(task.ids) }),
        request_segments: task.places.iter().zip(task.first_segment..).map(segment).collect(),
        storage_config: Some(storage.to_proto()),
        task_slot: slots,
        storage_version,
        use_loon_ffi: storage_version == V3,
        ..ImportRequest::default()
    }
}

/// Decoding cannot fail, because the state machine has already decoded this schema.
pub(super) fn schema(input: &store::ImportInput) -> Option<CollectionSchema> {
    CollectionSchema::decode(input.schema.as_slice()).ok()
}

pub(super) fn files(spec: &ImportSpec) -> Vec<ImportFile> {
    let file = |file: &store::ImportedFile| spec.input.files.get(file.position as usize).cloned();
    spec.task.files.iter().filter_map(file).collect()
}

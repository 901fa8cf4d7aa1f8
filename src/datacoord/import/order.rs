//! The requests to a data node: to count the rows of files, and to write them.

use prost::Message;
use roost_core::config::{Config, ObjectStorage, Tasks};
use roost_core::pb::data::{IdRange, ImportRequest, ImportRequestSegment, PreImportRequest};
use roost_core::pb::internal::ImportFile;
use roost_core::pb::schema::CollectionSchema;
use roost_core::pb::store;
use roost_core::state::pairs;

use super::task::Subject;
use crate::data_nodes::node::{Order, TaskName};

const SCAN: &str = "PreImport";
const WRITE: &str = "Import";
/// The format of new segments.
const STORAGE_VERSION: i64 = 2;

pub(super) fn name(task: &store::ImportTask) -> TaskName {
    TaskName { id: task.task_id(), kind: if task.writes { WRITE } else { SCAN } }
}

/// Returns the name with which a task is deleted. Nodes keep both kinds of tasks in one place.
pub(super) fn dropped_name(task: &store::ImportTask) -> TaskName {
    TaskName { id: task.task_id(), kind: WRITE }
}

/// Returns the slots that the task needs. Each shard of a partition has a buffer.
pub(super) fn slots(subject: &Subject, settings: &Tasks) -> i64 {
    let buffers = match subject.task.writes {
        true => subject.job.vchannels.len().saturating_mul(subject.job.partitions.len()),
        false => 1,
    };
    let bytes = if subject.job.is_l0 {
        settings.import_delete_buffer_bytes
    } else {
        settings.import_buffer_bytes.saturating_mul(buffers as u64)
    };
    let of_memory = bytes / settings.import_slot_bytes.max(1);
    let of_files = subject.task.files.len() as u64 / u64::from(settings.import_files_per_slot.max(1));
    i64::try_from(of_memory.max(of_files).max(1)).unwrap_or(i64::MAX)
}

pub(super) fn order(subject: &Subject, slots: i64, cluster: &str, config: &Config) -> Order {
    let storage = &config.object_storage;
    let payload = match subject.task.writes {
        true => write(subject, slots, cluster, storage, config.milvus.key_prefix()).encode_to_vec(),
        false => scan(subject, slots, storage).encode_to_vec(),
    };
    Order { payload, properties: vec![("task_slot", slots.to_string())] }
}

pub(super) fn scan(subject: &Subject, slots: i64, storage: &ObjectStorage) -> PreImportRequest {
    let Subject { job, input, task } = subject;
    PreImportRequest {
        job_id: job.id,
        task_id: task.task_id(),
        collection_id: job.collection_id,
        partition_i_ds: job.partitions.clone(),
        vchannels: job.vchannels.clone(),
        schema: schema(input),
        import_files: files(subject),
        options: pairs(&input.options),
        storage_config: Some(storage.to_wire()),
        task_slot: slots,
        ..PreImportRequest::default()
    }
}

pub(super) fn write(
    subject: &Subject,
    slots: i64,
    cluster: &str,
    storage: &ObjectStorage,
    key_prefix: i64,
) -> ImportRequest {
    let Subject { job, input, task } = subject;
    let first_id = task.first_id | key_prefix;
    let segment = |(place, segment_id): (&store::ImportPlace, i64)| ImportRequestSegment {
        segment_id,
        partition_id: job.partitions.get(place.partition as usize).copied().unwrap_or_default(),
        vchannel: job.vchannels.get(place.vchannel as usize).cloned().unwrap_or_default(),
    };
    ImportRequest {
        cluster_id: cluster.to_owned(),
        job_id: job.id,
        task_id: task.task_id(),
        collection_id: job.collection_id,
        partition_i_ds: job.partitions.clone(),
        vchannels: job.vchannels.clone(),
        schema: schema(input),
        files: files(subject),
        options: pairs(&input.options),
        ts: job.data_ts,
        id_range: Some(IdRange { begin: first_id, end: first_id.saturating_add(task.ids) }),
        request_segments: task.places.iter().zip(task.first_segment..).map(segment).collect(),
        storage_config: Some(storage.to_wire()),
        task_slot: slots,
        storage_version: STORAGE_VERSION,
        ..ImportRequest::default()
    }
}

/// Returns the schema. The state machine has already decoded it once.
pub(super) fn schema(input: &store::ImportInput) -> Option<CollectionSchema> {
    CollectionSchema::decode(input.schema.as_slice()).ok()
}

pub(super) fn files(subject: &Subject) -> Vec<ImportFile> {
    let file = |file: &store::ImportedFile| subject.input.files.get(file.position as usize).cloned();
    subject.task.files.iter().filter_map(file).collect()
}

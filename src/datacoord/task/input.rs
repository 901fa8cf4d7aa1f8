//! The input of a task, read from one view: the segments with their files, their collection, and the supported index
//! versions.

use std::io;
use std::sync::Arc;

use roost_config::Config;
use roost_raft::kv::Read;
use roost_state_machine::pb::data::FieldBinlog;
use roost_state_machine::pb::internal::FileResourceInfo;
use roost_state_machine::pb::schema::{CollectionSchema, FieldSchema};
use roost_state_machine::pb::store::{self, TaskKind, WorkerRole};
use roost_state_machine::state::catalog::vector::is_vector_field;
use roost_state_machine::state::catalog::{file_resource, find_field};
use roost_state_machine::state::cluster::worker::is_milvus3;
use roost_state_machine::state::{View, to_pairs};

use super::slots::{l0_slots, slots};
use super::versions::IndexVersions;
use crate::compaction::max_segment_bytes;
use crate::storage_version::{storage_version, writes_storage_v3};

/// Binlog ids reserved for an L0 compaction. Fixed, because its target segments are not known until it is assigned.
const L0_LOG_IDS: u64 = 1_000_000;

pub(super) type SegmentWithFiles = (store::Segment, store::SegmentFiles);

/// The segment that a task works on, and everything else needed to build the task's request.
pub(super) struct TaskInput {
    pub(super) segment: store::Segment,
    pub(super) files: store::SegmentFiles,
    /// The other inputs of a compaction.
    pub(super) others: Vec<SegmentWithFiles>,
    /// The segments into which a compaction writes deletes.
    pub(super) targets: Vec<SegmentWithFiles>,
    /// The schema in the form that data nodes expect.
    pub(super) schema: CollectionSchema,
    pub(super) properties: Vec<store::Property>,
    /// The file resources that the node must fetch for this task.
    pub(super) resources: Vec<FileResourceInfo>,
    /// The index to build, if the task builds one.
    pub(super) index: Option<store::Index>,
    pub(super) versions: IndexVersions,
    /// Whether the assigned node runs Milvus 3.0.
    pub(super) node_is_v3: bool,
    /// The storage version of the segments that the task writes.
    pub(super) storage_version: i64,
    pub(super) ttl_ms: Option<u64>,
    /// The replicated clock.
    pub(super) now_ms: u64,
    /// The collection's maximum segment size.
    pub(super) max_bytes: u64,
    pub(super) config: Arc<Config>,
}

impl TaskInput {
    /// Returns `None` if the task is no longer needed.
    pub(super) fn read(read: &dyn Read, task: &store::Task, config: Arc<Config>) -> io::Result<Option<Self>> {
        let view = View::new(read);
        let Some(segments) = view.tasks().live_inputs(task)? else { return Ok(None) };
        let with_files = |segment: store::Segment| {
            let files = view.segments().files(segment.id)?;
            io::Result::Ok((segment, files))
        };
        let mut inputs = segments.into_iter().map(with_files);
        let Some((segment, files)) = inputs.next().transpose()? else { return Ok(None) };
        let others = inputs.collect::<io::Result<_>>()?;
        let mut targets = Vec::with_capacity(task.targets.len());
        for id in &task.targets {
            // The result is ignored if a target was replaced, so a missing one does no harm here.
            targets.extend(view.segments().get(*id)?.map(with_files).transpose()?);
        }
        let Some(row) = view.collection_by_id(task.collection_id)? else { return Ok(None) };
        let database = view.database_by_id(row.database_id)?.map(|database| database.name).unwrap_or_default();
        let schema = CollectionSchema {
            properties: to_pairs(&row.properties),
            db_name: database,
            version: row.schema_version,
            ..row.decoded_schema()?
        };
        let mut indexes = view.indexes_with_successors(task.collection_id)?;
        let index = indexes.iter().find(|index| index.id == task.index_id).cloned();
        indexes.retain(|index| index.replaces().is_none());
        let mut resources = Vec::new();
        if config.tasks.file_resources_by_task && !schema.file_resource_ids.is_empty() {
            resources = file_resource::list(read)?.resources;
            resources.retain(|resource| schema.file_resource_ids.contains(&resource.id));
        }
        Ok(Some(TaskInput {
            max_bytes: max_segment_bytes(&schema, &indexes, &config.compaction),
            index,
            versions: IndexVersions::read(&view, &config.index)?,
            node_is_v3: view
                .worker_with_role(task.node, WorkerRole::DataNode)?
                .is_some_and(|node| is_milvus3(&node.version)),
            storage_version: storage_version(&schema, writes_storage_v3(&view, &config.tasks)?),
            ttl_ms: crate::expiry::ttl_ms(&view, &row, &config.compaction)?,
            now_ms: view.clock_ms()?,
            properties: row.properties,
            resources,
            segment,
            files,
            others,
            targets,
            schema,
            config,
        }))
    }

    /// Returns all segments that the task reads.
    pub(super) fn inputs(&self) -> impl Iterator<Item = (&store::Segment, &store::SegmentFiles)> {
        let others = self.others.iter().map(|(segment, files)| (segment, files));
        std::iter::once((&self.segment, &self.files)).chain(others)
    }

    pub(super) fn delete_count(&self) -> i64 {
        self.inputs().map(|(segment, _)| segment.deleted_rows).fold(0, i64::saturating_add)
    }

    pub(super) fn clustering_key(&self) -> Option<i64> {
        self.schema.fields.iter().find(|field| field.is_clustering_key).map(|field| field.field_id)
    }

    /// Returns the indexed field.
    pub(super) fn field(&self) -> Option<&FieldSchema> {
        find_field(&self.schema, self.index.as_ref()?.field_id)
    }

    pub(super) fn property(&self, key: &str) -> Option<&str> {
        self.properties.iter().find(|property| property.key == key).map(|property| property.value.as_str())
    }

    /// Returns the binlog groups that contain a field. A multi-column group lists its fields in `child_fields`.
    fn binlogs_of(&self, field: i64) -> impl Iterator<Item = &FieldBinlog> {
        let has_field = move |group: &&FieldBinlog| group.field_id == field || group.child_fields.contains(&field);
        self.files.binlogs.iter().filter(has_field)
    }

    pub(super) fn slots(&self, task: &store::Task) -> i64 {
        if task.kind() == TaskKind::L0Compaction {
            return l0_slots(&self.config.tasks, self.delete_count());
        }
        let bytes = |group: &FieldBinlog| {
            let sizes = group.binlogs.iter().map(|log| u64::try_from(log.memory_size).unwrap_or(0));
            sizes.fold(0, u64::saturating_add)
        };
        let size = match &self.index {
            Some(index) => self.binlogs_of(index.field_id).map(bytes).fold(0, u64::saturating_add),
            None => self.files.binlogs.iter().map(bytes).fold(0, u64::saturating_add),
        };
        let is_vector = self.field().is_some_and(is_vector_field);
        slots(&self.config.tasks, task.kind(), is_vector, size)
    }

    /// Returns how many binlog ids to reserve for an attempt. Too few make the attempt fail; unused ids cost nothing.
    pub(super) fn log_id_count(&self, task: &store::Task) -> u32 {
        let file_count = |files: &store::SegmentFiles| -> u64 {
            let all = [&files.binlogs, &files.statslogs, &files.deltalogs, &files.bm25_logs];
            all.into_iter().flatten().map(|group| group.binlogs.len() as u64).sum()
        };
        let ids_per_log = u64::from(self.config.tasks.ids_per_log);
        let count = match task.kind() {
            TaskKind::Sort | TaskKind::Merge | TaskKind::Cluster => {
                self.inputs().map(|(_, files)| file_count(files)).sum::<u64>().max(1).saturating_mul(ids_per_log)
            }
            TaskKind::L0Compaction => L0_LOG_IDS,
            TaskKind::Text | TaskKind::Json => {
                let fields = self.schema.fields.len() as u64;
                let functions = self.schema.functions.len() as u64;
                fields * ids_per_log + functions + 1
            }
            TaskKind::Index | TaskKind::Unspecified => 0,
        };
        u32::try_from(count).unwrap_or(u32::MAX).min(roost_state_machine::state::engine::limits::MAX_BINLOG_IDS)
    }
}

//! The `tasks` section: parameters of data node tasks, and their cost in slots (Milvus' unit of data node capacity).

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use super::validate::ErrorList;

const POSITIVE: RangeInclusive<u64> = 1..=i64::MAX.unsigned_abs();

/// Data node task settings. A change applies to attempts that start afterwards.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct TasksConfig {
    /// Slots per 512 MiB of input. Smaller inputs use a fraction of this, but every task uses at least one slot.
    pub index_slots: i64,
    pub scalar_index_slots: i64,
    /// Like `index_slots`, for sort and statistics tasks.
    pub statistics_slots: i64,
    pub merge_slots: i64,
    pub clustering_slots: i64,
    /// Slots per `delete_batch` deletes in an L0 compaction.
    pub level0_slots: i64,
    /// Number of deletes that a node checks against bloom filters in one batch.
    pub delete_batch: u32,
    /// The size of the binlogs that a compaction writes.
    pub binlog_bytes: u64,
    /// Whether a compaction merge-sorts already sorted inputs, and the maximum number of input segments for that.
    pub merge_sort: bool,
    pub merge_sort_segments: i64,
    /// Number of ids preallocated per input binlog.
    pub ids_per_log: u32,
    /// Maximum number of keys of a JSON field that are shredded into their own columns.
    pub json_max_columns: i64,
    /// The fraction of rows in which a JSON key must occur to get its own column.
    pub json_column_ratio: f64,
    pub json_batch_rows: i64,
    /// Whether data nodes fetch file resources per task (Milvus' `ref` mode). Nodes in `sync` mode fail such tasks.
    pub file_resources_by_task: bool,
    /// Whether tasks write Storage V3, once all nodes run Milvus 3.0.
    pub storage_v3: bool,
    /// The file format of V3 segments.
    pub storage_format: StorageFormat,
    /// A TEXT value of at least this size goes into a LOB file.
    pub text_inline_bytes: u64,
    pub lob_file_bytes: u64,
    pub lob_buffer_bytes: u64,
    /// A compaction rewrites LOB files of which at least this share is deleted. It reuses the others.
    pub lob_rewrite_ratio: f64,
    /// Number of files per pre-import task, which counts their rows.
    pub import_files_per_scan: u32,
    /// Maximum total file size per import task. A larger file gets its own task.
    pub import_task_bytes: u64,
    /// An import task preallocates rows * columns * this many ids (dataCoord.import.preAllocateIDExpansionFactor).
    pub import_ids_per_value: u32,
    /// An import task uses one slot per this many files, or per `import_slot_bytes` of buffers, whichever is more.
    pub import_files_per_slot: u32,
    pub import_slot_bytes: u64,
    /// Import buffer size per shard and partition. The next field is the buffer size for importing deletes.
    pub import_buffer_bytes: u64,
    pub import_delete_buffer_bytes: u64,
    /// The size of a segment with imported deletes.
    pub import_delete_segment_bytes: u64,
    /// How long a finished import job remains queryable.
    pub import_retention_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum StorageFormat {
    Parquet,
    Vortex,
}

impl Default for TasksConfig {
    /// Milvus' defaults.
    fn default() -> Self {
        Self {
            index_slots: 64,
            scalar_index_slots: 16,
            statistics_slots: 8,
            merge_slots: 4,
            clustering_slots: 65_535,
            level0_slots: 8,
            delete_batch: 1000,
            binlog_bytes: 64 << 20,
            merge_sort: true,
            merge_sort_segments: 30,
            ids_per_log: 10_000,
            json_max_columns: 1024,
            json_column_ratio: 0.3,
            json_batch_rows: 81_920,
            file_resources_by_task: false,
            storage_v3: false,
            storage_format: StorageFormat::Parquet,
            text_inline_bytes: 64 << 10,
            lob_file_bytes: 64 << 20,
            lob_buffer_bytes: 16 << 20,
            lob_rewrite_ratio: 0.3,
            import_files_per_scan: 2,
            import_task_bytes: 16 << 30,
            import_ids_per_value: 10,
            import_files_per_slot: 4,
            import_slot_bytes: 160 << 20,
            import_buffer_bytes: 16 << 20,
            import_delete_buffer_bytes: 16 << 20,
            import_delete_segment_bytes: 16 << 20,
            import_retention_ms: 3 * 60 * 60 * 1000,
        }
    }
}

impl TasksConfig {
    pub(super) fn check(&self, errors: &mut ErrorList) {
        errors.check_range("tasks.delete_batch", self.delete_batch.into(), POSITIVE);
        errors.check_range("tasks.binlog_bytes", self.binlog_bytes, POSITIVE);
        errors.check_range("tasks.ids_per_log", self.ids_per_log.into(), POSITIVE);
        errors.check_range("tasks.text_inline_bytes", self.text_inline_bytes, POSITIVE);
        errors.check_range("tasks.lob_file_bytes", self.lob_file_bytes, POSITIVE);
        errors.check_range("tasks.lob_buffer_bytes", self.lob_buffer_bytes, POSITIVE);
        errors.check_range("tasks.import_files_per_scan", self.import_files_per_scan.into(), POSITIVE);
        errors.check_range("tasks.import_task_bytes", self.import_task_bytes, POSITIVE);
        errors.check_range("tasks.import_ids_per_value", self.import_ids_per_value.into(), POSITIVE);
        errors.check_range("tasks.import_files_per_slot", self.import_files_per_slot.into(), POSITIVE);
        errors.check_range("tasks.import_slot_bytes", self.import_slot_bytes, POSITIVE);
        errors.check_range("tasks.import_delete_segment_bytes", self.import_delete_segment_bytes, POSITIVE);
        errors.check_range("tasks.json_column_ratio", self.json_column_ratio, 0.0..=1.0);
        errors.check_range("tasks.lob_rewrite_ratio", self.lob_rewrite_ratio, 0.0..=1.0);
    }
}

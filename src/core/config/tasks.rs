//! The tasks of data nodes: the slots that they take, and the settings that their requests contain.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use super::compaction::{no_ratio, outside};

const POSITIVE: RangeInclusive<u64> = 1..=i64::MAX.unsigned_abs();

/// Settings of the tasks of data nodes. A change applies to the attempts that begin afterwards.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Tasks {
    /// The slots for each 512 MiB of input. Smaller inputs take a part of them, and every task at least one.
    pub index_slots: i64,
    pub scalar_index_slots: i64,
    /// The same for sorts and statistics.
    pub statistics_slots: i64,
    pub merge_slots: i64,
    pub clustering_slots: i64,
    /// The slots for each batch of deletes.
    pub level0_slots: i64,
    /// The deletes that a node checks together.
    pub delete_batch: u32,
    /// The size of the logs that a compaction writes.
    pub binlog_bytes: u64,
    /// Whether a merge keeps the order of sorted inputs, and up to how many of them.
    pub merge_sort: bool,
    pub merge_sort_segments: i64,
    /// The ids that are reserved for each log of the input.
    pub ids_per_log: u32,
    /// The most keys of a JSON field that get a column of their own.
    pub json_max_columns: i64,
    /// The part of the rows in which such a key must occur.
    pub json_column_ratio: f64,
    pub json_batch_rows: i64,
    /// Whether data nodes fetch file resources for each task. Nodes that keep all of them fail such a task.
    pub file_resources_by_task: bool,
    /// The files of one task that counts rows.
    pub import_files_per_scan: u32,
    /// The largest size of the files of one task that writes rows. A larger file has its own task.
    pub import_task_bytes: u64,
    /// The ids that are reserved for each imported value.
    pub import_ids_per_value: u32,
    /// A task takes a slot for so many files, or for so many bytes of buffers if that is more.
    pub import_files_per_slot: u32,
    pub import_slot_bytes: u64,
    /// The buffer of each shard of a partition, and that of an import of deletes.
    pub import_buffer_bytes: u64,
    pub import_delete_buffer_bytes: u64,
    /// The size of a segment with imported deletes.
    pub import_delete_segment_bytes: u64,
    /// How long users can ask for an ended import.
    pub import_retention_ms: u64,
}

impl Default for Tasks {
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

impl Tasks {
    /// Returns the invalid keys with the reasons.
    pub(super) fn faults(&self) -> Vec<(&'static str, String)> {
        let positive = [
            ("tasks.delete_batch", self.delete_batch.into()),
            ("tasks.binlog_bytes", self.binlog_bytes),
            ("tasks.ids_per_log", self.ids_per_log.into()),
            ("tasks.import_files_per_scan", self.import_files_per_scan.into()),
            ("tasks.import_task_bytes", self.import_task_bytes),
            ("tasks.import_ids_per_value", self.import_ids_per_value.into()),
            ("tasks.import_files_per_slot", self.import_files_per_slot.into()),
            ("tasks.import_slot_bytes", self.import_slot_bytes),
            ("tasks.import_delete_segment_bytes", self.import_delete_segment_bytes),
        ];
        let faults = positive.into_iter().filter_map(|(key, value)| outside((key, value, POSITIVE)));
        faults.chain(no_ratio(("tasks.json_column_ratio", self.json_column_ratio))).collect()
    }
}

//! Builds the binlog lists of a Storage V3 segment from its totals, where Milvus has only those. Compaction, index
//! builds and load estimates can then treat all segments alike.

use crate::pb::data::{Binlog, ColumnGroupStatistics, FieldBinlog, Statistics};
use crate::pb::store;

const DEFAULT_FORMAT: &str = "parquet";

/// Replaces each list that disagrees with the totals by a summary, which has one binlog per group and no log ids.
pub fn summarize_v3(files: &mut store::SegmentFiles, rows: i64, stats: &Statistics) {
    if rows > 0 && files.binlogs.iter().map(entries).max() != Some(rows) {
        files.binlogs = column_groups(stats).into_iter().map(|group| summarize_group(group, rows, stats)).collect();
    }
    if stats.delete_num_rows > files.deltalogs.iter().map(entries).fold(0, i64::saturating_add) {
        let deletes =
            Binlog { entries_num: stats.delete_num_rows, memory_size: stats.delta_binlog_size, ..Binlog::default() };
        files.deltalogs = vec![FieldBinlog { binlogs: vec![deletes], ..FieldBinlog::default() }];
    }
}

fn entries(group: &FieldBinlog) -> i64 {
    group.binlogs.iter().map(|log| log.entries_num).fold(0, i64::saturating_add)
}

fn column_groups(stats: &Statistics) -> Vec<ColumnGroupStatistics> {
    match &stats.load_resource {
        Some(resource) if !resource.column_groups.is_empty() => resource.column_groups.clone(),
        _ => vec![ColumnGroupStatistics {
            group_id: 0,
            field_ids: stats.null_counts.keys().copied().collect(),
            memory_size: stats.insert_binlog_size,
        }],
    }
}

fn summarize_group(group: ColumnGroupStatistics, rows: i64, stats: &Statistics) -> FieldBinlog {
    let null_count = |id: &i64| Some((*id, *stats.null_counts.get(id)?));
    let summary = Binlog {
        entries_num: rows,
        timestamp_from: stats.timestamp_from,
        timestamp_to: stats.timestamp_to,
        // The totals have no size on disk.
        log_size: group.memory_size,
        memory_size: group.memory_size,
        field_null_counts: group.field_ids.iter().filter_map(null_count).collect(),
        ..Binlog::default()
    };
    FieldBinlog {
        field_id: group.group_id,
        binlogs: vec![summary],
        child_fields: group.field_ids,
        format: stats.formats.first().map_or(DEFAULT_FORMAT, String::as_str).to_owned(),
    }
}

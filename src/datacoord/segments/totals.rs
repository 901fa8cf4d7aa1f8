//! Computes the totals of a Storage V3 segment from its binlog lists, as Milvus' `BuildStatsFromFieldBinlogs` does.
//!
//! A streaming node of Milvus 3.0.8 that takes over a growing segment matches their column groups with those of the
//! manifest. If they differ, it saves no more rows of that WAL.

use std::collections::{BTreeMap, BTreeSet};

use roost_state_machine::pb::data::{
    Binlog, ColumnGroupStatistics, FieldBinlog, LoadResourceStatistics, SegmentInfo, Statistics,
};

/// Milvus keeps the timestamp at each fifth of the rows.
const QUANTILES: i128 = 5;

/// Returns `None` for a segment without a manifest.
pub(super) fn compute(segment: &SegmentInfo) -> Option<Statistics> {
    if segment.manifest_path.is_empty() {
        return None;
    }
    let SegmentInfo { binlogs: inserts, deltalogs: deltas, statslogs, bm25statslogs, .. } = segment;
    let (timestamp_from, timestamp_to) = time_range(inserts);
    let (delta_timestamp_from, delta_timestamp_to) = time_range(deltas);
    let formats = BTreeSet::from_iter(inserts.iter().map(|group| &group.format).filter(|format| !format.is_empty()));
    let column_groups = Vec::from_iter(inserts.iter().map(column_group));
    Some(Statistics {
        insert_binlog_size: memory_size(inserts),
        stats_binlog_size: memory_size(statslogs).saturating_add(memory_size(bm25statslogs)),
        delta_binlog_size: memory_size(deltas),
        delete_num_rows: sum(deltas, |log| log.entries_num),
        insert_binlog_count: sum(inserts, |_| 1),
        delta_binlog_count: sum(deltas, |_| 1),
        timestamp_quantiles: inserts.first().map(quantiles).unwrap_or_default(),
        timestamp_from,
        timestamp_to,
        delta_timestamp_from,
        delta_timestamp_to,
        null_counts: null_counts(inserts),
        load_resource: (!column_groups.is_empty()).then_some(LoadResourceStatistics { column_groups }),
        formats: formats.into_iter().cloned().collect(),
    })
}

fn logs(groups: &[FieldBinlog]) -> impl Iterator<Item = &Binlog> {
    groups.iter().flat_map(|group| &group.binlogs)
}

fn sum(groups: &[FieldBinlog], amount: fn(&Binlog) -> i64) -> i64 {
    logs(groups).map(amount).fold(0, i64::saturating_add)
}

fn memory_size(groups: &[FieldBinlog]) -> i64 {
    sum(groups, |log| log.memory_size)
}

fn time_range(groups: &[FieldBinlog]) -> (u64, u64) {
    let from = logs(groups).map(|log| log.timestamp_from).filter(|from| *from > 0).min();
    (from.unwrap_or(0), logs(groups).map(|log| log.timestamp_to).max().unwrap_or(0))
}

fn field_ids(group: &FieldBinlog) -> Vec<i64> {
    let mut ids = if group.child_fields.is_empty() { vec![group.field_id] } else { group.child_fields.clone() };
    ids.sort_unstable();
    ids
}

fn column_group(group: &FieldBinlog) -> ColumnGroupStatistics {
    let memory_size = memory_size(std::slice::from_ref(group));
    ColumnGroupStatistics { group_id: group.field_id, field_ids: field_ids(group), memory_size }
}

/// Has an entry for each field in the files, also for one without nulls.
fn null_counts(inserts: &[FieldBinlog]) -> BTreeMap<i64, i64> {
    let written = inserts.iter().filter(|group| !group.binlogs.is_empty());
    let mut counts: BTreeMap<i64, i64> = written.flat_map(field_ids).map(|id| (id, 0)).collect();
    for (id, nulls) in logs(inserts).flat_map(|log| &log.field_null_counts) {
        let count = counts.entry(*id).or_default();
        *count = count.saturating_add(*nulls);
    }
    counts
}

/// All rows of a file count with its last timestamp.
fn quantiles(group: &FieldBinlog) -> Vec<i64> {
    let mut files = Vec::from_iter(group.binlogs.iter().filter(|log| log.entries_num > 0));
    files.sort_by_key(|log| log.timestamp_to);
    let total: i128 = files.iter().map(|log| i128::from(log.entries_num)).sum();
    let quantile = |part: i128| {
        let mut rows = 0;
        let is_reached = |log: &&&Binlog| {
            rows += i128::from(log.entries_num);
            rows * QUANTILES >= total * part
        };
        files.iter().find(is_reached).map(|log| log.timestamp_to.cast_signed())
    };
    (1..=QUANTILES).filter_map(quantile).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group(field_id: i64, child_fields: &[i64]) -> FieldBinlog {
        let log = |(entries_num, timestamp_to): (i64, u64)| Binlog {
            entries_num,
            timestamp_from: timestamp_to - 5,
            timestamp_to,
            memory_size: 8 * entries_num,
            field_null_counts: child_fields.iter().filter(|id| **id == 102).map(|id| (*id, 1)).collect(),
            ..Binlog::default()
        };
        let binlogs = [(7, 20), (3, 10)].map(log).into();
        FieldBinlog { field_id, binlogs, child_fields: child_fields.to_vec(), format: "parquet".into() }
    }

    #[test]
    fn the_totals_have_each_column_group() {
        let mut segment = SegmentInfo { binlogs: vec![group(0, &[102, 100]), group(101, &[])], ..Default::default() };
        assert_eq!(compute(&segment), None);
        segment.manifest_path = "m".into();
        let column_groups = vec![
            ColumnGroupStatistics { group_id: 0, field_ids: vec![100, 102], memory_size: 80 },
            ColumnGroupStatistics { group_id: 101, field_ids: vec![101], memory_size: 80 },
        ];
        let expected = Statistics {
            insert_binlog_size: 160,
            insert_binlog_count: 4,
            timestamp_quantiles: vec![10, 20, 20, 20, 20],
            timestamp_from: 5,
            timestamp_to: 20,
            null_counts: [(100, 0), (101, 0), (102, 2)].into(),
            load_resource: Some(LoadResourceStatistics { column_groups }),
            formats: vec!["parquet".into()],
            ..Statistics::default()
        };
        assert_eq!(compute(&segment), Some(expected));
    }
}

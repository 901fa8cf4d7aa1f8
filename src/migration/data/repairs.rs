//! Recomputes segment metadata that older Milvus versions stored incorrectly and that upgrades never fix. The source of
//! truth is the segment's binlog list, which the node built while it wrote the files.

use std::collections::BTreeMap;

use roost_state_machine::pb::common::{SegmentLevel, SegmentState};
use roost_state_machine::pb::data::FieldBinlog;
use roost_state_machine::pb::msg::MsgPosition;
use roost_state_machine::pb::store;

use crate::MigrationReport;

const WIDENED: &str = "Segments get their positions from their binlog timestamps, so that no delete misses its rows";
const RECOUNTED: &str = "Segments get their row counts from their binlogs";
const UNCOUNTED: &str = "Segments keep their row counts, because some of their binlogs have none";
const SIZES_FILLED: &str = "Segments get their binlog memory sizes from the disk sizes";

/// For each kind of repair, the number of live segments affected and the id of the first.
#[derive(Default)]
pub(super) struct Repairs(BTreeMap<&'static str, Affected>);

struct Affected {
    count: u64,
    first_id: i64,
}

impl Repairs {
    pub fn apply(&mut self, row: &mut store::Segment, files: &mut store::SegmentFiles) {
        let mut applied = vec![fill_sizes(files).then_some(SIZES_FILLED)];
        // Skip unflushed segments: nodes still save binlogs to them, and the positions detect duplicate saves.
        if row.state() == SegmentState::Flushed {
            applied.push(widen_positions(row, files).then_some(WIDENED));
            applied.push(recount_rows(row, files));
        }
        for repair in applied.into_iter().flatten().filter(|_| row.state() != SegmentState::Dropped) {
            self.0.entry(repair).or_insert(Affected { count: 0, first_id: row.id }).count += 1;
        }
    }

    pub fn report(self, report: &mut MigrationReport) {
        let lines = self
            .0
            .into_iter()
            .map(|(repair, Affected { count, first_id })| format!("{repair}: {count}, such as {first_id}."));
        report.changed.prepend(lines);
    }
}

/// Widens the start and DML positions to cover all binlog timestamps. Bulk imports before 2.6.10 stored the channel
/// checkpoint, compactions stored the earliest end of their inputs, and early streaming nodes could omit the start.
fn widen_positions(row: &mut store::Segment, files: &store::SegmentFiles) -> bool {
    let is_l0 = row.level() == SegmentLevel::L0;
    let groups = if is_l0 { &files.deltalogs } else { &files.binlogs };
    let spans = groups.iter().flat_map(|group| &group.binlogs).map(|log| [log.timestamp_from, log.timestamp_to]);
    let times = spans.flatten();
    let valid = times.clone().filter(is_valid_ts);
    let time_of = |position: &Option<MsgPosition>| position.as_ref().map(|pos| pos.timestamp).filter(is_valid_ts);
    let start = time_of(&row.start_position);
    let end = time_of(&row.dml_position);
    // All deletes apply to a segment without a start position. Keep it unset if some binlogs have no timestamps.
    let keep_unset = start.is_none() && !is_l0 && !times.clone().all(|time| is_valid_ts(&time));
    let min_ts = if keep_unset { None } else { valid.clone().chain(start).min() };
    let max_ts = valid.chain(end).max();
    let has_moved = set_time(&mut row.start_position, min_ts, &row.vchannel);
    set_time(&mut row.dml_position, max_ts, &row.vchannel) || has_moved
}

/// Milvus stores 0 or `u64::MAX` as the timestamps of a binlog that it has not inspected.
fn is_valid_ts(timestamp: &u64) -> bool {
    (1..u64::MAX).contains(timestamp)
}

/// Returns whether the position changed. A changed position loses its message id, which matched the old timestamp.
fn set_time(position: &mut Option<MsgPosition>, time: Option<u64>, vchannel: &str) -> bool {
    let timestamp = time.unwrap_or(0);
    let differs = position.as_ref().map_or(0, |pos| pos.timestamp) != timestamp;
    if differs {
        *position = Some(MsgPosition { channel_name: vchannel.to_owned(), timestamp, ..MsgPosition::default() });
    }
    differs
}

pub(super) fn row_count(group: &FieldBinlog) -> i64 {
    group.binlogs.iter().map(|log| log.entries_num).fold(0, i64::saturating_add)
}

/// Milvus 2.3 and 2.4 could count rows twice, and a sort compaction fails on a wrong row count.
fn recount_rows(row: &mut store::Segment, files: &mut store::SegmentFiles) -> Option<&'static str> {
    let binlog_rows = files.binlogs.iter().map(row_count).max().filter(|rows| *rows > 0 && *rows != row.rows)?;
    let has_gap = |group: &FieldBinlog| group.binlogs.iter().any(|log| log.entries_num == 0);
    if binlog_rows < row.rows && files.binlogs.iter().all(has_gap) {
        // Roost would mistake the partial sum for the total. Query nodes recount all binlogs if any lacks a count.
        for log in files.binlogs.iter_mut().flat_map(|group| &mut group.binlogs) {
            log.entries_num = 0;
        }
        return Some(UNCOUNTED);
    }
    row.rows = binlog_rows;
    Some(RECOUNTED)
}

/// Binlogs written before Milvus 2.4 have no memory size, so use their size on disk.
fn fill_sizes(files: &mut store::SegmentFiles) -> bool {
    let lists = [&mut files.binlogs, &mut files.statslogs, &mut files.deltalogs, &mut files.bm25_logs];
    let logs = lists.into_iter().flatten().flat_map(|group| &mut group.binlogs);
    let mut has_changed = false;
    for log in logs.filter(|log| log.memory_size == 0 && log.log_size > 0) {
        log.memory_size = log.log_size;
        has_changed = true;
    }
    has_changed
}

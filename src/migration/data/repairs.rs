//! Derives anew what older versions of Milvus have stored wrongly about a segment. Upgrades never correct these values.
//! The better source is the list of the segment's files, which the node made while it wrote them.

use std::collections::BTreeMap;

use roost_core::pb::common::{SegmentLevel, SegmentState};
use roost_core::pb::data::FieldBinlog;
use roost_core::pb::msg::MsgPosition;
use roost_core::pb::store;

use crate::Report;

const POSITIONS: &str = "Segments get their positions from the times of their logs, so that no delete misses its rows";
const ROWS: &str = "Segments get their numbers of rows from their logs";
const UNCOUNTED: &str = "Segments keep their numbers of rows, which only some of their logs tell";
const SIZES: &str = "Segments get the sizes of their logs in memory from those on disk";

/// The number of live segments with each repair, and the first of them.
#[derive(Default)]
pub(super) struct Repairs(BTreeMap<&'static str, (u64, i64)>);

impl Repairs {
    pub fn make(&mut self, row: &mut store::Segment, files: &mut store::SegmentFiles) {
        let mut made = vec![fill_sizes(files).then_some(SIZES)];
        // Nodes still report on the others, and the positions decide which of their reports are repetitions.
        if row.state() == SegmentState::Flushed {
            made.push(widen_positions(row, files).then_some(POSITIONS));
            made.push(count_rows(row, files));
        }
        for repair in made.into_iter().flatten().filter(|_| row.state() != SegmentState::Dropped) {
            self.0.entry(repair).or_insert((0, row.id)).0 += 1;
        }
    }

    pub fn report(self, report: &mut Report) {
        let lines = self.0.into_iter().map(|(repair, (count, first))| format!("{repair}: {count}, such as {first}."));
        report.changed.add_first(lines);
    }
}

/// Makes the positions enclose the times of all logs. Bulk imports before 2.6.10 stored the channel's checkpoint,
/// compactions stored the earliest end of their inputs, and early streaming nodes could store no start at all.
fn widen_positions(row: &mut store::Segment, files: &store::SegmentFiles) -> bool {
    let has_only_deletes = row.level() == SegmentLevel::L0;
    let groups = if has_only_deletes { &files.deltalogs } else { &files.binlogs };
    let spans = groups.iter().flat_map(|group| &group.binlogs).map(|log| [log.timestamp_from, log.timestamp_to]);
    let times = spans.flatten();
    let known = times.clone().filter(is_time);
    let time_of = |position: &Option<MsgPosition>| position.as_ref().map(|at| at.timestamp).filter(is_time);
    let (start, end) = (time_of(&row.start_position), time_of(&row.dml_position));
    // Rows without a start meet all deletes. That must stay so if some logs do not tell their times.
    let stays_open = start.is_none() && !has_only_deletes && !times.clone().all(|time| is_time(&time));
    let first = if stays_open { None } else { known.clone().chain(start).min() };
    let last = known.chain(end).max();
    let has_moved = set_time(&mut row.start_position, first, &row.vchannel);
    set_time(&mut row.dml_position, last, &row.vchannel) || has_moved
}

/// Milvus stores the lowest or the highest number for the times of a log that it has not looked into.
fn is_time(timestamp: &u64) -> bool {
    (1..u64::MAX).contains(timestamp)
}

/// Returns whether the position has changed. It then loses its message id, which belongs to the old time.
fn set_time(position: &mut Option<MsgPosition>, time: Option<u64>, vchannel: &str) -> bool {
    let timestamp = time.unwrap_or(0);
    let differs = position.as_ref().map_or(0, |at| at.timestamp) != timestamp;
    if differs {
        *position = Some(MsgPosition { channel_name: vchannel.to_owned(), timestamp, ..MsgPosition::default() });
    }
    differs
}

pub(super) fn rows_in(group: &FieldBinlog) -> i64 {
    group.binlogs.iter().map(|log| log.entries_num).fold(0, i64::saturating_add)
}

/// Milvus 2.3 and 2.4 have counted rows twice, and a sort fails on a wrong number.
fn count_rows(row: &mut store::Segment, files: &mut store::SegmentFiles) -> Option<&'static str> {
    let counted = files.binlogs.iter().map(rows_in).max().filter(|rows| *rows > 0 && *rows != row.rows)?;
    let has_gap = |group: &FieldBinlog| group.binlogs.iter().any(|log| log.entries_num == 0);
    if counted < row.rows && files.binlogs.iter().all(has_gap) {
        // The state would take the part for the whole. Query nodes count all logs themselves if one has no number.
        files.binlogs.iter_mut().flat_map(|group| &mut group.binlogs).for_each(|log| log.entries_num = 0);
        return Some(UNCOUNTED);
    }
    row.rows = counted;
    Some(ROWS)
}

/// Logs from before Milvus 2.4 have only one size.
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

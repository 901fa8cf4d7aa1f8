//! The segments of a moment, and what changes of segments record for them.

use std::io;

use roost_machine::kv::{Read, Txn};

use super::{HISTORIES, HistoryView, Moment, SEGMENT_VERSIONS};
use crate::pb::common::{SegmentLevel, SegmentState};
use crate::pb::data::FieldBinlog;
use crate::pb::store;
use crate::state::CommandContext;
use crate::state::data::segment::ManifestPath;
use crate::state::engine::tables::SEGMENT_FILES;

/// Returns the segment as one that joins its collection now. If it is dropped already, no moment has it.
pub(crate) fn joined(ctx: &CommandContext<'_, '_>, row: store::Segment) -> store::Segment {
    if ctx.rules.keeps_history() { store::Segment { since_ms: ctx.now_ms, ..row } } else { row }
}

/// Must be called with a segment before a compaction adds deletes to its files or its manifest.
pub(crate) fn before_deletes_added(ctx: &mut CommandContext<'_, '_>, row: &store::Segment) -> io::Result<()> {
    if !ctx.rules.keeps_history() {
        return Ok(());
    }
    let files = SEGMENT_FILES.get_or_default(ctx.txn, &row.id)?;
    let deltalogs = files.deltalogs.iter().map(|group| group.binlogs.len() as u64).collect();
    let mut version = store::SegmentVersion { until_ms: ctx.now_ms, deltalogs, ..Default::default() };
    if let Some(manifest) = ManifestPath::parse(&row.manifest_path).filter(|_| row.has_manifest()) {
        version.manifest_version = manifest.version;
        version.statistics.extend(files.text_stats.values().map(|text| text.build_id));
        version.statistics.extend(files.json_stats.values().map(|json| json.build_id));
    }
    SEGMENT_VERSIONS.merge(ctx.txn, &row.id, &store::SegmentVersions { versions: vec![version] })
}

/// Ends the moments that have a segment whose record garbage collection takes.
pub(crate) fn on_discarded(ctx: &mut CommandContext<'_, '_>, row: &store::Segment) -> io::Result<()> {
    if !ctx.rules.keeps_history() {
        return Ok(());
    }
    SEGMENT_VERSIONS.delete_if_exists(ctx.txn, &row.id)?;
    let was_needed = row.since_ms < row.dropped_at_ms && (row.rows > 0 || row.deleted_rows > 0);
    if was_needed && HistoryView::new(ctx.txn).is_known(row.collection_id)? {
        end_before(ctx.txn, row.collection_id, row.dropped_at_ms)?;
    }
    Ok(())
}

fn end_before(txn: &mut Txn<'_>, collection_id: i64, earliest_ms: u64) -> io::Result<()> {
    let history = HISTORIES.get_or_default(txn, &collection_id)?;
    if history.earliest_ms < earliest_ms {
        HISTORIES.put(txn, &collection_id, &store::CollectionHistory { earliest_ms, ..history });
    }
    Ok(())
}

/// Returns a segment with the files that it had at a moment, or `None` if the collection did not have it then.
pub(super) fn at(
    read: &dyn Read,
    mut row: store::Segment,
    moment: Moment,
) -> io::Result<Option<store::SnapshotSegment>> {
    let is_hidden = row.importing || (row.invisible && row.created_by_compaction);
    let was_dropped = row.state() == SegmentState::Dropped && row.dropped_at_ms <= moment.at_ms;
    if is_hidden || was_dropped || row.since_ms > moment.at_ms {
        return Ok(None);
    }
    let mut files = SEGMENT_FILES.get_or_default(read, &row.id)?;
    let (first_ts, last_ts) = write_span(&row, &files);
    let is_from_wal = row.since_ms == 0;
    if is_from_wal && first_ts > moment.end_ts {
        return Ok(None);
    }
    let versions = SEGMENT_VERSIONS.get_or_default(read, &row.id)?.versions;
    if let Some(version) = versions.iter().find(|version| version.until_ms > moment.at_ms) {
        revert(&mut row, &mut files, version);
    }
    let row = store::Segment { dropped_at_ms: 0, compacted: false, compacted_to: Vec::new(), ..row };
    let needs_trim = is_from_wal && last_ts > moment.end_ts;
    Ok(Some(store::SnapshotSegment { segment: Some(row), files: Some(files), needs_trim, ..Default::default() }))
}

/// Returns bounds of the timestamps in a segment. Those of its binlogs are closer than its positions, which also
/// cover the time for which it was open.
fn write_span(row: &store::Segment, files: &store::SegmentFiles) -> (u64, u64) {
    let groups = if row.level() == SegmentLevel::L0 { &files.deltalogs } else { &files.binlogs };
    let logs = || groups.iter().flat_map(|group| &group.binlogs);
    let first = logs().map(|log| log.timestamp_from).min().filter(|ts| *ts > 0);
    // Those of a V3 segment are only summaries.
    let first = first.map(|ts| if row.has_manifest() { ts.min(row.begin_ts()) } else { ts });
    match first.zip(logs().map(|log| log.timestamp_to).max()) {
        Some(span) => span,
        None => (row.begin_ts(), row.end_ts().unwrap_or(0)),
    }
}

/// Takes out the deletes of later compactions. The moment has those that precede it in their own segments.
fn revert(row: &mut store::Segment, files: &mut store::SegmentFiles, version: &store::SegmentVersion) {
    files.deltalogs.truncate(version.deltalogs.len());
    for (group, count) in files.deltalogs.iter_mut().zip(&version.deltalogs) {
        group.binlogs.truncate(usize::try_from(*count).unwrap_or(usize::MAX));
    }
    let entries = |group: &FieldBinlog| group.binlogs.iter().map(|log| log.entries_num).fold(0, i64::saturating_add);
    row.deleted_rows = files.deltalogs.iter().map(entries).fold(0, i64::saturating_add);
    if let Some(manifest) = ManifestPath::parse(&row.manifest_path).filter(|_| row.has_manifest()) {
        row.manifest_path = ManifestPath { version: version.manifest_version, ..manifest }.to_json();
        files.text_stats.retain(|_, text| version.statistics.contains(&text.build_id));
        files.json_stats.retain(|_, json| version.statistics.contains(&json.build_id));
    }
}

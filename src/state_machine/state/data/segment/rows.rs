//! Writes all table rows of a segment together, so that the totals and secondary indexes always stay consistent.

use std::io;

use prost::DecodeError;
use roost_machine::kv::{Read, Txn};

use super::encoded::{EncodedFiles, FileTotals};
use super::{format, state_key};
use crate::pb::common::{SegmentLevel, SegmentState};
use crate::pb::store;
use crate::state::cluster::journal;
use crate::state::data::{collection_snapshot, task};
use crate::state::engine::table::{KeyName, Table};
use crate::state::engine::tables::{CHANNEL_SEGMENTS, COLLECTION_SEGMENTS, SEGMENT_FILES, SEGMENT_TOTALS, SEGMENTS};
use crate::state::{CommandContext, Event, upgrade};

const ENCODED_FILES: Table<i64, EncodedFiles> = SEGMENT_FILES.read_as();

/// Returns a segment in any state.
pub(crate) fn find(read: &dyn Read, id: i64) -> io::Result<Option<store::Segment>> {
    SEGMENTS.get(read, &id)
}

/// Returns the files of a segment, or no files if it has none.
pub(crate) fn files(read: &dyn Read, id: i64) -> io::Result<store::SegmentFiles> {
    SEGMENT_FILES.get_or_default(read, &id)
}

/// Writes a new or changed segment and updates the secondary indexes.
pub(crate) fn write(txn: &mut Txn<'_>, row: &store::Segment) -> io::Result<()> {
    let old = SEGMENTS.get(txn, &row.id)?;
    if old.as_ref() == Some(row) {
        return Ok(());
    }
    collection_snapshot::before_segment_write(txn, old.as_ref(), row)?;
    task::on_segment_written(txn, old.as_ref(), row)?;
    update_totals(txn, old.as_ref(), Some(row))?;
    if row.state() == SegmentState::Dropped {
        task::on_segment_dropped(txn, row)?;
        format::untrack_v3(txn, row)?;
    }
    let has_same_keys = |old: &store::Segment| {
        (&old.vchannel, old.state(), collection_key(old)) == (&row.vchannel, row.state(), collection_key(row))
    };
    if !old.as_ref().is_some_and(has_same_keys) {
        if let Some(old) = &old {
            remove_index_entries(txn, old);
        }
        CHANNEL_SEGMENTS.put(txn, &channel_key(row), &store::Segment::default());
        COLLECTION_SEGMENTS.put(txn, &collection_key(row), &store::Present {});
    }
    if row.state() != SegmentState::Growing {
        CHANNEL_SEGMENTS.put(txn, &channel_key(row), row);
    }
    SEGMENTS.put(txn, &row.id, row);
    Ok(())
}

/// Writes a segment with its files and their totals, and returns the segment.
pub(crate) fn save_files(
    ctx: &mut CommandContext<'_, '_>,
    row: store::Segment,
    files: &store::SegmentFiles,
) -> io::Result<store::Segment> {
    let mut files = EncodedFiles::from_files(files).map_err(|error| decode_error(row.id, &error))?;
    if !ctx.rules.stores_formats_and_quantiles() {
        upgrade::segment::clear_newer_fields(&mut files);
    }
    let row = with_totals(row, &files)?;
    save_encoded(ctx, row, &files)
}

/// Returns a segment's files without decoding the individual binlog entries.
pub(super) fn encoded_files(read: &dyn Read, id: i64) -> io::Result<EncodedFiles> {
    ENCODED_FILES.get_or_default(read, &id)
}

/// Returns the segment with the totals of these files. Rows are counted from the files, because sorting a segment fails
/// if the count is wrong. Without files, the reported count stays.
pub(super) fn with_totals(row: store::Segment, files: &EncodedFiles) -> io::Result<store::Segment> {
    let FileTotals { rows, deleted_rows, disk_bytes, memory_bytes } =
        files.totals().map_err(|error| decode_error(row.id, &error))?;
    let rows = if rows > 0 { rows } else { row.rows };
    Ok(store::Segment { rows, deleted_rows, disk_bytes, memory_bytes, ..row })
}

/// Writes a segment with its files, and returns the segment. `row` must already contain the totals of `files`.
pub(super) fn save_encoded(
    ctx: &mut CommandContext<'_, '_>,
    mut row: store::Segment,
    files: &EncodedFiles,
) -> io::Result<store::Segment> {
    row.files_revision = ctx.index;
    // Write the row first: a collection snapshot in progress copies the old files along with the old row.
    write(ctx.txn, &row)?;
    ENCODED_FILES.put(ctx.txn, &row.id, files);
    format::track_v3(ctx, &row)?;
    emit_changed(ctx, &row);
    Ok(row)
}

fn decode_error(id: i64, error: &DecodeError) -> io::Error {
    SEGMENT_FILES.undecodable(&SEGMENT_FILES.key(&id), error)
}

/// Writes a finished segment with its files and indexes, without queuing tasks. For tools that bypass the Raft log.
pub fn insert(
    txn: &mut Txn<'_>,
    row: &store::Segment,
    files: &store::SegmentFiles,
    indexes: &[store::SegmentIndex],
) -> io::Result<()> {
    SEGMENT_FILES.put(txn, &row.id, files);
    write(txn, row)?;
    indexes.iter().try_for_each(|index| task::put_index(txn, index))
}

/// Drops a live segment. Its record and files remain until garbage collection.
pub(crate) fn drop_segment(ctx: &mut CommandContext<'_, '_>, mut row: store::Segment) -> io::Result<()> {
    if row.state() != SegmentState::Dropped {
        mark_dropped(&mut row, ctx.now_ms);
        write(ctx.txn, &row)?;
        emit_changed(ctx, &row);
        journal_state(ctx, &row)?;
    }
    Ok(())
}

/// Marks the segment as dropped. The time is that of the first drop, even if the command is repeated.
pub(super) fn mark_dropped(row: &mut store::Segment, now_ms: u64) {
    if row.state() != SegmentState::Dropped {
        row.set_state(SegmentState::Dropped);
        row.dropped_at_ms = now_ms;
    }
}

/// Deletes all rows of a segment.
pub(crate) fn remove(txn: &mut Txn<'_>, row: &store::Segment) -> io::Result<()> {
    if let Some(old) = SEGMENTS.get(txn, &row.id)? {
        update_totals(txn, Some(&old), None)?;
        remove_index_entries(txn, &old);
    }
    SEGMENT_FILES.delete(txn, &row.id);
    SEGMENTS.delete(txn, &row.id);
    Ok(())
}

/// Records the segment's new state in the event journal.
pub(super) fn journal_state(ctx: &mut CommandContext<'_, '_>, row: &store::Segment) -> io::Result<()> {
    let (action, detail) = match row.state() {
        SegmentState::Growing => ("created", String::new()),
        SegmentState::Dropped if row.compacted => ("compacted", journal::format_ids("into", &row.compacted_to)),
        SegmentState::Dropped => ("dropped", String::new()),
        _ => ("flushed", format!("{} rows", row.rows)),
    };
    journal::event(journal::SEGMENT, action, row.id).collection(row.collection_id).detail(detail).write(ctx)
}

/// Emits the change event for a segment that was written.
pub(crate) fn emit_changed(ctx: &mut CommandContext<'_, '_>, row: &store::Segment) {
    let collection_id = row.collection_id;
    let is_unsorted = row.level() == SegmentLevel::L1 && !row.sorted && !row.importing;
    if is_unsorted && row.state() != SegmentState::Dropped {
        emit_once(ctx, Event::UnsortedSegmentsChanged { collection_id })
    } else {
        emit_once(ctx, Event::SegmentsChanged { collection_id })
    }
}

/// Emits one event per collection, however many of its segments a command changes.
pub(super) fn emit_once(ctx: &mut CommandContext<'_, '_>, event: Event) {
    if !ctx.events.contains(&event) {
        ctx.events.push(event);
    }
}

fn remove_index_entries(txn: &mut Txn<'_>, row: &store::Segment) {
    CHANNEL_SEGMENTS.delete(txn, &channel_key(row));
    COLLECTION_SEGMENTS.delete(txn, &collection_key(row));
}

fn channel_key(row: &store::Segment) -> (KeyName, (u8, i64)) {
    (KeyName::from(row.vchannel.clone()), (state_key(row.state()), row.id))
}

fn collection_key(row: &store::Segment) -> (i64, i64, i64) {
    (row.collection_id, row.partition_id, row.id)
}

/// Subtracts the old segment from its partition's totals and adds the new one.
fn update_totals(txn: &mut Txn<'_>, old: Option<&store::Segment>, new: Option<&store::Segment>) -> io::Result<()> {
    let old = old.and_then(contribution);
    let new = new.and_then(contribution);
    if old == new {
        return Ok(());
    }
    for (delta, sign) in [(old, -1), (new, 1)] {
        let Some((key, delta)) = delta else { continue };
        let mut totals = SEGMENT_TOTALS.get_or_default(txn, &key)?;
        let add = |total: &mut i64, part: i64| *total = total.saturating_add(part.saturating_mul(sign));
        add(&mut totals.segments, delta.segments);
        add(&mut totals.rows, delta.rows);
        add(&mut totals.deleted_rows, delta.deleted_rows);
        add(&mut totals.disk_bytes, delta.disk_bytes);
        match totals.segments {
            0 => SEGMENT_TOTALS.delete(txn, &key),
            _ => SEGMENT_TOTALS.put(txn, &key, &totals),
        }
    }
    Ok(())
}

/// Returns a segment's contribution to its partition's totals. A dropped segment has none.
fn contribution(row: &store::Segment) -> Option<((i64, i64), store::SegmentTotals)> {
    let totals = store::SegmentTotals {
        segments: 1,
        rows: row.rows,
        deleted_rows: if row.level() == SegmentLevel::L0 { row.deleted_rows } else { 0 },
        disk_bytes: i64::try_from(row.disk_bytes).unwrap_or(i64::MAX),
    };
    (row.state() != SegmentState::Dropped).then_some(((row.collection_id, row.partition_id), totals))
}

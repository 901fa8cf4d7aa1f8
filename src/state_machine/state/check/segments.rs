//! Checks segments, their indexes, and their totals.

use std::collections::{BTreeMap, BTreeSet};

use super::checker::{Checker, in_key, listed};
use super::dropped::is_moving;
use crate::pb::common::{IndexState, SegmentLevel, SegmentState};
use crate::pb::store::{self, Segment};
use crate::state::table::Name;
use crate::state::tables::*;

pub(super) fn check(checker: &mut Checker<'_>) {
    lists(checker);
    totals(checker);
    index_totals(checker);
    checker.each(&SEGMENT_FILES, |row, id, _| row.needs(&SEGMENTS, id));
    checker.each(&V3_SEGMENTS, |row, id, _| {
        let segment = row.refers(&SEGMENTS, id)?;
        row.require(segment.is_none_or(|segment| is_live(&segment)), "its segment is dropped");
        Ok(())
    });
    checker.count(&CHECKPOINTS);
    checker.count(&SEGMENT_SWEEPS);
    checker.count(&TRUNCATIONS);
}

fn is_live(segment: &Segment) -> bool {
    segment.state() != SegmentState::Dropped
}

/// Whether the progress of indexes counts the segment.
fn is_flushed(segment: &Segment) -> bool {
    segment.state() == SegmentState::Flushed && segment.level() != SegmentLevel::L0
}

/// Returns the rows that a segment adds to a snapshot or to a dropped collection.
pub(super) fn rows_in(segment: &Segment) -> u64 {
    if segment.level() == SegmentLevel::L0 { 0 } else { u64::try_from(segment.rows).unwrap_or(0) }
}

/// Adds to a sum. Damaged rows may have any numbers.
fn add(sum: &mut i64, part: i64) {
    *sum = sum.saturating_add(part);
}

fn lists(checker: &mut Checker<'_>) {
    let by_collection = |id: &i64, row: Segment| [listed((row.collection_id, row.partition_id, *id))];
    checker.index((&SEGMENTS, &COLLECTION_SEGMENTS), by_collection, |(_, _, id), _| *id);
    let by_channel = |id: &i64, row: Segment| {
        let key = (Name::from(row.vchannel.clone()), (in_key(row.state), *id));
        [(key, if row.state() == SegmentState::Growing { Segment::default() } else { row })]
    };
    checker.index((&SEGMENTS, &CHANNEL_SEGMENTS), by_channel, |(_, (_, id)), _| *id);
}

fn totals(checker: &mut Checker<'_>) {
    let mut partitions = BTreeMap::<(i64, i64), store::SegmentTotals>::new();
    let mut flushed = BTreeMap::<i64, store::FlushedTotals>::new();
    let mut explained = BTreeSet::new();
    checker.each(&SEGMENTS, |row, id, segment| {
        row.require(segment.id == *id, "its id differs from its key");
        // Snapshots and undrops need the files of dropped segments too.
        if segment.files_revision != 0 {
            row.needs(&SEGMENT_FILES, id)?;
        }
        if !is_live(&segment) {
            return Ok(());
        }
        let totals = partitions.entry((segment.collection_id, segment.partition_id)).or_default();
        totals.segments += 1;
        add(&mut totals.rows, segment.rows);
        add(&mut totals.deleted_rows, if segment.level() == SegmentLevel::L0 { segment.deleted_rows } else { 0 });
        add(&mut totals.disk_bytes, i64::try_from(segment.disk_bytes).unwrap_or(i64::MAX));
        if is_flushed(&segment) {
            let totals = flushed.entry(segment.collection_id).or_default();
            totals.segments += 1;
            add(&mut totals.rows, segment.rows);
        }
        let id = segment.collection_id;
        if explained.contains(&id) || is_moving(row.read, id)? {
            return Ok(());
        }
        if row.refers(&COLLECTIONS.read_as::<store::Present>(), &id)?.is_some() {
            explained.insert(id);
        }
        Ok(())
    });
    checker.sums(&SEGMENT_TOTALS, partitions);
    checker.sums(&FLUSHED_TOTALS, flushed);
}

fn index_totals(checker: &mut Checker<'_>) {
    let mut indexes = BTreeMap::<(i64, i64), store::IndexTotals>::new();
    checker.each(&SEGMENT_INDEXES, |row, (segment, index), built| {
        if !row.refers(&SEGMENTS, segment)?.is_some_and(|segment| is_flushed(&segment)) {
            return Ok(());
        }
        let totals = indexes.entry((built.collection_id, *index)).or_default();
        totals.failed_segments += i64::from(built.state() == IndexState::Failed);
        if built.state() == IndexState::Finished {
            totals.finished_segments += 1;
            add(&mut totals.finished_rows, built.rows);
            *totals.engine_versions.entry(built.engine_version).or_default() += 1;
        }
        Ok(())
    });
    // The rows of a dropped index stay until their files are deleted, and no longer count.
    checker.each(&INDEXES, |row, key, _| {
        let stored = store::IndexTotals { fail_reason: String::new(), ..INDEX_TOTALS.get_or_default(row.read, key)? };
        let found = indexes.remove(key).unwrap_or_default();
        row.require(stored == found, &format!("it has {stored:?}, but its segments add up to {found:?}"));
        Ok(())
    });
    checker.each(&INDEX_TOTALS, |row, key, _| match is_moving(row.read, key.0)? {
        true => Ok(()),
        false => row.needs(&INDEXES, key),
    });
}

//! Consistency checks for segments, segment indexes, and their totals.

use std::collections::{BTreeMap, BTreeSet};

use super::checker::{Checker, enum_key, index_entry};
use super::dropped::is_undrop_in_progress;
use crate::pb::common::{IndexState, SegmentLevel, SegmentState};
use crate::pb::store::{self, Segment};
use crate::state::engine::table::KeyName;
use crate::state::engine::tables::*;

pub(super) fn check(checker: &mut Checker<'_>) {
    check_secondary_indexes(checker);
    check_totals(checker);
    check_index_totals(checker);
    checker.for_each(&SEGMENT_FILES, |row, id, _| row.require_key(&SEGMENTS, id));
    checker.for_each(&V3_SEGMENTS, |row, id, _| {
        let segment = row.require_get(&SEGMENTS, id)?;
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

/// Whether the segment counts toward index build progress.
fn is_flushed(segment: &Segment) -> bool {
    segment.state() == SegmentState::Flushed && segment.level() != SegmentLevel::L0
}

/// Returns the segment's contribution to the entity count of a collection snapshot or dropped collection.
pub(super) fn data_rows(segment: &Segment) -> u64 {
    if segment.level() == SegmentLevel::L0 { 0 } else { u64::try_from(segment.rows).unwrap_or(0) }
}

/// Saturates, because corrupt rows may contain any value.
fn add(sum: &mut i64, part: i64) {
    *sum = sum.saturating_add(part);
}

fn check_secondary_indexes(checker: &mut Checker<'_>) {
    let by_collection = |id: &i64, row: Segment| [index_entry((row.collection_id, row.partition_id, *id))];
    checker.check_index((&SEGMENTS, &COLLECTION_SEGMENTS), by_collection, |(_, _, id), _| *id);
    let by_channel = |id: &i64, row: Segment| {
        let key = (KeyName::from(row.vchannel.clone()), (enum_key(row.state), *id));
        [(key, if row.state() == SegmentState::Growing { Segment::default() } else { row })]
    };
    checker.check_index((&SEGMENTS, &CHANNEL_SEGMENTS), by_channel, |(_, (_, id)), _| *id);
}

fn check_totals(checker: &mut Checker<'_>) {
    let mut partitions = BTreeMap::<(i64, i64), store::SegmentTotals>::new();
    let mut flushed = BTreeMap::<i64, store::FlushedTotals>::new();
    let mut verified = BTreeSet::new();
    checker.for_each(&SEGMENTS, |row, id, segment| {
        row.require(segment.id == *id, "its id differs from its key");
        // Collection snapshots and undrops need the files of dropped segments too.
        if segment.files_revision != 0 {
            row.require_key(&SEGMENT_FILES, id)?;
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
        if verified.contains(&id) || is_undrop_in_progress(row.read, id)? {
            return Ok(());
        }
        if row.require_get(&COLLECTIONS.read_as::<store::Present>(), &id)?.is_some() {
            verified.insert(id);
        }
        Ok(())
    });
    checker.compare_totals(&SEGMENT_TOTALS, partitions);
    checker.compare_totals(&FLUSHED_TOTALS, flushed);
}

fn check_index_totals(checker: &mut Checker<'_>) {
    let mut indexes = BTreeMap::<(i64, i64), store::IndexTotals>::new();
    checker.for_each(&SEGMENT_INDEXES, |row, (segment, index), build| {
        if !row.require_get(&SEGMENTS, segment)?.is_some_and(|segment| is_flushed(&segment)) {
            return Ok(());
        }
        let totals = indexes.entry((build.collection_id, *index)).or_default();
        totals.failed_segments += i64::from(build.state() == IndexState::Failed);
        if build.state() == IndexState::Finished {
            totals.finished_segments += 1;
            add(&mut totals.finished_rows, build.rows);
            *totals.engine_versions.entry(build.engine_version).or_default() += 1;
        }
        Ok(())
    });
    // A dropped index's builds stay until their files are deleted, so compare only the totals of live indexes.
    checker.for_each(&INDEXES, |row, key, _| {
        let stored = store::IndexTotals { fail_reason: String::new(), ..INDEX_TOTALS.get_or_default(row.read, key)? };
        let actual = indexes.remove(key).unwrap_or_default();
        row.require(stored == actual, &format!("it has {stored:?}, but its segments add up to {actual:?}"));
        Ok(())
    });
    checker.for_each(&INDEX_TOTALS, |row, key, _| {
        if is_undrop_in_progress(row.read, key.0)? { Ok(()) } else { row.require_key(&INDEXES, key) }
    });
}

//! Consistency checks for collection snapshots and restore jobs. Most importantly, each segment (*member*) and index
//! build in a snapshot must still have its metadata row, or garbage collection would delete its files.

use std::io;

use roost_machine::kv::Read;

use super::checker::{Checker, RowCheck, count_rows, index_entry};
use super::segments::data_rows;
use crate::pb::store::{self, CollectionSnapshot, CollectionSnapshotState, Reference};
use crate::state::data::collection_snapshot::{
    DEFINITIONS, DUE, EXCLUDED_GROUP, EXPORTS, FLUSHING, HOLDS, IN_PROGRESS, JOBS, NAMES, PINS, PROTECTING,
    SNAPSHOT_SEGMENTS, SNAPSHOTS, TASKS, UNREAD,
};
use crate::state::data::garbage::{DISCARDED_INDEXES, DISCARDED_SEGMENTS};
use crate::state::engine::tables::{COLLECTIONS, SEGMENT_INDEXES, SEGMENTS};

pub(super) fn check(checker: &mut Checker<'_>) {
    check_secondary_indexes(checker);
    checker.for_each(&SNAPSHOTS, |row, id, snapshot| check_snapshot(row, *id, &snapshot));
    checker.for_each(&DEFINITIONS, |row, id, _| row.require_key(&SNAPSHOTS, id));
    checker.for_each(&IN_PROGRESS, |row, _, progress| {
        let snapshot = row.require_get(&SNAPSHOTS, &progress.snapshot_id)?;
        let is_taking = snapshot.is_none_or(|snapshot| snapshot.state() == CollectionSnapshotState::Taking);
        row.require(is_taking, "its snapshot is not being taken");
        Ok(())
    });
    checker.for_each(&FLUSHING, |row, (_, id), _| {
        let snapshot = row.require_get(&SNAPSHOTS, id)?;
        row.require(snapshot.is_none_or(|snapshot| snapshot.is_flushing()), "its snapshot waits for no flush");
        Ok(())
    });
    checker.for_each(&SNAPSHOT_SEGMENTS, |row, (id, _, _), member| check_member(row, *id, &member));
    checker.for_each(&HOLDS, |row, (_, id), _| row.require_key(&SNAPSHOTS, id));
    checker.for_each(&JOBS, |row, id, job| check_job(row, *id, &job));
    checker.for_each(&EXPORTS, |row, id, job| check_export(row, *id, &job));
    checker.for_each(&TASKS, |row, (id, _), task| {
        let job = row.require_get(&JOBS, id)?;
        row.require(job.is_none_or(|job| !job.has_ended()), "its job has ended");
        task.copies.iter().try_for_each(|copy| row.require_key(&SEGMENTS, &copy.target))
    });
    checker.for_each(&DUE, |row, (due_ms, id), _| {
        let snapshot_due = SNAPSHOTS.get(row.read, id)?.and_then(|snapshot| snapshot.due_ms());
        let job_due = JOBS.get(row.read, id)?.map(|job| job.due_ms());
        let export_due = EXPORTS.get(row.read, id)?.map(|job| job.due_ms());
        row.require(snapshot_due.or(job_due).or(export_due) == Some(*due_ms), "nothing is due at that time");
        Ok(())
    });
}

fn check_secondary_indexes(checker: &mut Checker<'_>) {
    let name = |id: &i64, row: CollectionSnapshot| row.name_key().map(|key| (key, Reference { id: *id }));
    checker.check_index((&SNAPSHOTS, &NAMES), name, |_, reference| reference.id);
    let pins = |id: &i64, row: CollectionSnapshot| -> Vec<_> {
        row.client_pins().map(|pin| (pin, Reference { id: *id })).collect()
    };
    checker.check_index((&SNAPSHOTS, &PINS), pins, |_, reference| reference.id);
    let protection = |id: &i64, row: CollectionSnapshot| {
        (row.protected_until_ms != 0).then(|| index_entry((row.collection_id, *id)))
    };
    checker.check_index((&SNAPSHOTS, &PROTECTING), protection, |(_, id), _| *id);
    let unread = |_: &i64, row: CollectionSnapshot| row.unread_key().map(index_entry);
    checker.check_index((&SNAPSHOTS, &UNREAD), unread, |(_, id), _| *id);
}

fn check_snapshot(row: &mut RowCheck<'_>, id: i64, snapshot: &CollectionSnapshot) -> io::Result<()> {
    row.require_key(&DEFINITIONS, &id)?;
    if let Some(due_ms) = snapshot.due_ms() {
        row.require_key(&DUE, &(due_ms, id))?;
    }
    for pin in snapshot.pins.iter().filter(|pin| pin.of_restore) {
        if EXPORTS.get(row.read, &pin.id)?.is_some_and(|job| !job.has_ended()) {
            continue;
        }
        let job = row.require_get(&JOBS, &pin.id)?;
        row.require(job.is_none_or(|job| job.needs_snapshot()), "it has the pin of a restore that no longer reads it");
    }
    match snapshot.state() {
        CollectionSnapshotState::Flushing => row.require_key(&FLUSHING, &(snapshot.collection_id, id)),
        CollectionSnapshotState::Taking if snapshot.moment.is_some() => Ok(()),
        CollectionSnapshotState::Taking => row.require_key(&IN_PROGRESS, &snapshot.collection_id),
        CollectionSnapshotState::Reading | CollectionSnapshotState::Ready => {
            let members = count_rows(row.read, &SNAPSHOT_SEGMENTS, &id)?.saturating_sub(count_rows(
                row.read,
                &SNAPSHOT_SEGMENTS,
                &(id, EXCLUDED_GROUP),
            )?);
            row.require_count("segments", snapshot.size.unwrap_or_default().segments, members);
            let mut rows = 0_u64;
            SNAPSHOT_SEGMENTS.for_each(row.read, &id, |_, member| {
                rows = rows.saturating_add(member.segment.as_ref().map_or(0, data_rows))
            })?;
            row.require_count("rows", snapshot.size.unwrap_or_default().rows, rows);
            if snapshot.pins.is_empty() { row.require_key(&COLLECTIONS, &snapshot.collection_id) } else { Ok(()) }
        }
        CollectionSnapshotState::Dropping | CollectionSnapshotState::Unspecified => Ok(()),
    }
}

fn check_member(row: &mut RowCheck<'_>, snapshot_id: i64, member: &store::SnapshotSegment) -> io::Result<()> {
    if row.require_get(&SNAPSHOTS, &snapshot_id)?.is_some_and(|snapshot| snapshot.bundle.is_some()) {
        return Ok(());
    }
    member.held_ids().try_for_each(|id| row.require_key(&HOLDS, &(id, snapshot_id)))?;
    let Some(segment) = &member.segment else { return Ok(()) };
    let discarded = DISCARDED_SEGMENTS.get(row.read, &segment.id)?;
    if discarded.is_none() {
        row.require_key(&SEGMENTS, &segment.id)?;
    }
    let discarded = discarded.unwrap_or_default().indexes;
    for index in &member.indexes {
        let has_record =
            discarded.iter().any(|other| other.build_id == index.build_id) || has_build_record(row.read, index)?;
        row.require(has_record, &format!("build {} has no record", index.build_id));
    }
    Ok(())
}

fn has_build_record(read: &dyn Read, index: &store::SegmentIndex) -> io::Result<bool> {
    let key = (index.segment_id, index.index_id);
    let discarded = DISCARDED_INDEXES.get(read, &key)?.and_then(|row| row.index);
    Ok(SEGMENT_INDEXES.get(read, &key)?.into_iter().chain(discarded).any(|row| row.build_id == index.build_id))
}

fn check_job(row: &mut RowCheck<'_>, id: i64, job: &store::RestoreJob) -> io::Result<()> {
    row.require_key(&DUE, &(job.due_ms(), id))?;
    if job.needs_snapshot() {
        row.require_count("tasks", job.tasks, count_rows(row.read, &TASKS, &id)?);
        check_pin(row, id, job.snapshot_id)?;
    }
    Ok(())
}

fn check_export(row: &mut RowCheck<'_>, id: i64, job: &store::ExportJob) -> io::Result<()> {
    row.require_key(&DUE, &(job.due_ms(), id))?;
    row.require(!job.has_ended() || job.spec.is_empty(), "it has ended, but still has credentials");
    if job.has_ended() { Ok(()) } else { check_pin(row, id, job.snapshot_id) }
}

fn check_pin(row: &mut RowCheck<'_>, job: i64, snapshot_id: i64) -> io::Result<()> {
    let snapshot = row.require_get(&SNAPSHOTS, &snapshot_id)?;
    let is_pinned = snapshot.is_none_or(|snapshot| snapshot.pins.iter().any(|pin| pin.id == job));
    row.require(is_pinned, "its snapshot lacks its pin");
    Ok(())
}

//! Checks snapshots of collections and their restores. Above all, each file that a snapshot names still has a record,
//! without which garbage collection would take it.

use std::io;

use roost_raft::kv::Read;

use super::checker::{Checker, Row, listed, rows_of};
use super::segments::rows_in;
use crate::pb::store::{self, CollectionSnapshot, CollectionSnapshotState, Reference};
use crate::state::collection_snapshot::{
    DEFINITIONS, DUE, HOLDS, JOBS, LEFT_OUT, MEMBERS, NAMES, PINS, PROTECTING, SNAPSHOTS, TAKING, TASKS,
};
use crate::state::garbage::{DISCARDED_INDEXES, DISCARDED_SEGMENTS};
use crate::state::tables::{COLLECTIONS, SEGMENT_INDEXES, SEGMENTS};

pub(super) fn check(checker: &mut Checker<'_>) {
    secondary_indexes(checker);
    checker.each(&SNAPSHOTS, |row, id, snapshot| of_snapshot(row, *id, &snapshot));
    checker.each(&DEFINITIONS, |row, id, _| row.needs(&SNAPSHOTS, id));
    checker.each(&TAKING, |row, _, progress| {
        let snapshot = row.refers(&SNAPSHOTS, &progress.snapshot_id)?;
        let is_taking = snapshot.is_none_or(|snapshot| snapshot.state() == CollectionSnapshotState::Taking);
        row.require(is_taking, "its snapshot is not being taken");
        Ok(())
    });
    checker.each(&MEMBERS, |row, (id, _, _), member| of_member(row, *id, &member));
    checker.each(&HOLDS, |row, (_, id), _| row.needs(&SNAPSHOTS, id));
    checker.each(&JOBS, |row, id, job| of_job(row, *id, &job));
    checker.each(&TASKS, |row, (id, _), task| {
        let job = row.refers(&JOBS, id)?;
        row.require(job.is_none_or(|job| !job.has_ended()), "its job has ended");
        task.copies.iter().try_for_each(|made| row.needs(&SEGMENTS, &made.target))
    });
    checker.each(&DUE, |row, (due_ms, id), _| {
        let of_snapshot = SNAPSHOTS.get(row.read, id)?.and_then(|snapshot| snapshot.due_ms());
        let of_job = JOBS.get(row.read, id)?.map(|job| job.due_ms());
        row.require(of_snapshot.or(of_job) == Some(*due_ms), "nothing is due at that time");
        Ok(())
    });
}

fn secondary_indexes(checker: &mut Checker<'_>) {
    let name = |id: &i64, row: CollectionSnapshot| row.name_key().map(|key| (key, Reference { id: *id }));
    checker.index((&SNAPSHOTS, &NAMES), name, |_, reference| reference.id);
    let pins = |id: &i64, row: CollectionSnapshot| -> Vec<_> {
        row.client_pins().map(|pin| (pin, Reference { id: *id })).collect()
    };
    checker.index((&SNAPSHOTS, &PINS), pins, |_, reference| reference.id);
    let protects =
        |id: &i64, row: CollectionSnapshot| (row.protected_until_ms != 0).then(|| listed((row.collection_id, *id)));
    checker.index((&SNAPSHOTS, &PROTECTING), protects, |(_, id), _| *id);
}

fn of_snapshot(row: &mut Row<'_>, id: i64, snapshot: &CollectionSnapshot) -> io::Result<()> {
    row.needs(&DEFINITIONS, &id)?;
    if let Some(due_ms) = snapshot.due_ms() {
        row.needs(&DUE, &(due_ms, id))?;
    }
    for pin in snapshot.pins.iter().filter(|pin| pin.of_restore) {
        let job = row.refers(&JOBS, &pin.id)?;
        row.require(job.is_none_or(|job| job.needs_snapshot()), "it has the pin of a restore that no longer reads it");
    }
    match snapshot.state() {
        CollectionSnapshotState::Taking => row.needs(&TAKING, &snapshot.collection_id),
        CollectionSnapshotState::Ready => {
            let members =
                rows_of(row.read, &MEMBERS, &id)?.saturating_sub(rows_of(row.read, &MEMBERS, &(id, LEFT_OUT))?);
            row.counts("segments", snapshot.size.unwrap_or_default().segments, members);
            let mut rows = 0_u64;
            MEMBERS.for_each(row.read, &id, |_, member| {
                rows = rows.saturating_add(member.segment.as_ref().map_or(0, rows_in))
            })?;
            row.counts("rows", snapshot.size.unwrap_or_default().rows, rows);
            if snapshot.pins.is_empty() { row.needs(&COLLECTIONS, &snapshot.collection_id) } else { Ok(()) }
        }
        CollectionSnapshotState::Dropping | CollectionSnapshotState::Unspecified => Ok(()),
    }
}

fn of_member(row: &mut Row<'_>, snapshot_id: i64, member: &store::SnapshotSegment) -> io::Result<()> {
    row.needs(&SNAPSHOTS, &snapshot_id)?;
    member.held_ids().try_for_each(|id| row.needs(&HOLDS, &(id, snapshot_id)))?;
    let Some(segment) = &member.segment else { return Ok(()) };
    let discarded = DISCARDED_SEGMENTS.get(row.read, &segment.id)?;
    if discarded.is_none() {
        row.needs(&SEGMENTS, &segment.id)?;
    }
    let discarded = discarded.unwrap_or_default().indexes;
    for built in &member.indexes {
        let has_record =
            discarded.iter().any(|other| other.build_id == built.build_id) || is_recorded(row.read, built)?;
        row.require(has_record, &format!("build {} has no record", built.build_id));
    }
    Ok(())
}

fn is_recorded(read: &dyn Read, built: &store::SegmentIndex) -> io::Result<bool> {
    let key = (built.segment_id, built.index_id);
    let discarded = DISCARDED_INDEXES.get(read, &key)?.and_then(|row| row.index);
    Ok(SEGMENT_INDEXES.get(read, &key)?.into_iter().chain(discarded).any(|row| row.build_id == built.build_id))
}

fn of_job(row: &mut Row<'_>, id: i64, job: &store::RestoreJob) -> io::Result<()> {
    row.needs(&DUE, &(job.due_ms(), id))?;
    if job.needs_snapshot() {
        row.counts("tasks", job.tasks, rows_of(row.read, &TASKS, &id)?);
        let snapshot = row.refers(&SNAPSHOTS, &job.snapshot_id)?;
        let is_pinned = snapshot.is_none_or(|snapshot| snapshot.pins.iter().any(|pin| pin.id == id));
        row.require(is_pinned, "its snapshot lacks its pin");
    }
    Ok(())
}

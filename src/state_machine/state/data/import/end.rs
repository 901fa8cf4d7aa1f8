//! Completion, failure and cleanup of import jobs. A single Raft entry makes all rows of a completed job visible. A
//! failed job never exposes any rows, and the leader drops its segments in batches.

use std::io;

use roost_machine::kv::Read;

use super::command::ImportReply;
use super::segments::ImportSegments;
use super::tables::{IMPORT_INPUTS, IMPORT_JOBS, IMPORT_KEYS, IMPORT_TASKS, OPEN_IMPORTS};
use super::{MAX_IMPORT_TASKS, commit};
use crate::pb::common::SegmentState;
use crate::pb::messages::MessageType;
use crate::pb::store::{self, CollectionState, ImportStage};
use crate::state::data::{collection_snapshot, segment};
use crate::state::engine::context::{ApplyError, CommandContext};
use crate::state::engine::event::Event;
use crate::state::engine::tables::{COLLECTIONS, PARTITIONS, SEGMENTS, TRUNCATIONS};
use crate::state::serving::unserved;
use crate::state::streaming::broadcast::BroadcastView;

type ImportResult = Result<ImportReply, ApplyError>;

const MAX_REASON_CHARS: usize = 4096;
/// The first apply version that fails a job instead of completing it during an unfinished truncation.
const TRUNCATION_CHECK_SINCE: u32 = 11;
/// The first apply version that records in a collection which kinds of import it has had.
const IMPORT_KINDS_SINCE: u32 = 13;
pub(super) const SEGMENTS_LOST: &str = "segments of the import were dropped";

/// Returns a failure reason if the job's collection or partition was dropped or truncated after the job started. A
/// truncation must fail the job, because it drops only existing segments, and the job may still add more.
pub(super) fn dropped_reason(read: &dyn Read, job: &store::ImportJob) -> io::Result<Option<String>> {
    let is_created = |row: &store::Collection| row.state() == CollectionState::Created;
    let Some(collection) = COLLECTIONS.get(read, &job.collection_id)?.filter(is_created) else {
        return Ok(Some(format!("collection {} dropped", job.collection_id)));
    };
    // `data_ts` is 0 until every WAL has the import message.
    if (1..=collection.truncated_ts).contains(&job.data_ts) {
        return Ok(Some(format!("collection {} truncated", job.collection_id)));
    }
    for partition in job.partitions.iter().filter(|partition| **partition >= 0) {
        if PARTITIONS.get(read, &(job.collection_id, *partition))?.is_none() {
            return Ok(Some(format!("partition {partition} dropped")));
        }
    }
    Ok(None)
}

/// Fails the job if its target was dropped or truncated, and returns whether it did so.
pub(super) fn fail_if_dropped(ctx: &mut CommandContext<'_, '_>, job: &store::ImportJob) -> Result<bool, ApplyError> {
    let Some(reason) = dropped_reason(ctx.txn, job)? else { return Ok(false) };
    set_failed(ctx, job.clone(), &reason)?;
    Ok(true)
}

/// Whether a truncation is pending. It would also drop rows imported from a backup, which keep their old timestamps.
fn is_being_truncated(read: &dyn Read, collection_id: i64) -> io::Result<bool> {
    for vchannel in &COLLECTIONS.get_or_default(read, &collection_id)?.vchannels {
        if TRUNCATIONS.get(read, vchannel)?.is_some() {
            return Ok(true);
        }
    }
    let undelivered = BroadcastView::new(read).undelivered(collection_id)?;
    Ok(undelivered.iter().any(|task| task.kind() == MessageType::TruncateCollection))
}

pub(super) fn complete(ctx: &mut CommandContext<'_, '_>, id: i64) -> ImportResult {
    let is_building = |job: &store::ImportJob| job.stage() == ImportStage::Building;
    let Some(job) = IMPORT_JOBS.get(ctx.txn, &id)?.filter(is_building) else { return Ok(ImportReply::Gone) };
    if fail_if_dropped(ctx, &job)? {
        return Ok(ImportReply::Gone);
    }
    let segments = ImportSegments::read(ctx.txn, &job)?;
    if segments.lost_data {
        set_failed(ctx, job, SEGMENTS_LOST)?;
        return Ok(ImportReply::Gone);
    }
    if !segments.is_ready() {
        return Ok(ImportReply::NotReady);
    }
    if ctx.apply_version >= TRUNCATION_CHECK_SINCE && is_being_truncated(ctx.txn, job.collection_id)? {
        let reason = format!("collection {} is still being truncated; import again afterwards", job.collection_id);
        set_failed(ctx, job, &reason)?;
        return Ok(ImportReply::Gone);
    }
    if job.has_two_phases {
        commit::set_uncommitted(ctx, job)?;
        return Ok(ImportReply::Done);
    }
    for row in segments.live.into_iter().chain(segments.replaced) {
        segment::write(ctx.txn, &store::Segment { importing: false, ..row })?;
    }
    ctx.events.push(Event::SegmentsChanged { collection_id: job.collection_id });
    set_completed(ctx, job)?;
    Ok(ImportReply::Done)
}

pub(super) fn set_completed(ctx: &mut CommandContext<'_, '_>, mut job: store::ImportJob) -> Result<(), ApplyError> {
    collection_snapshot::on_rows_changed(ctx.txn, job.collection_id, Some(job.data_ts))?;
    record_kind(ctx, &job)?;
    job.set_stage(ImportStage::Completed);
    job.ended_ms = ctx.now_ms;
    job.tasks_left = 0;
    IMPORT_JOBS.put(ctx.txn, &job.id, &job);
    OPEN_IMPORTS.delete(ctx.txn, &job.id);
    unserved::on_import(ctx, &job)?;
    ctx.events.push(Event::ImportsChanged { job: job.id });
    Ok(())
}

/// L0 imports and two-phase imports exclude each other for longer than their jobs are kept. No client sees the record,
/// so the collection keeps its revision.
fn record_kind(ctx: &mut CommandContext<'_, '_>, job: &store::ImportJob) -> io::Result<()> {
    if ctx.apply_version < IMPORT_KINDS_SINCE || !(job.is_l0 || job.has_two_phases) {
        return Ok(());
    }
    if let Some(mut row) = COLLECTIONS.get(ctx.txn, &job.collection_id)? {
        row.has_l0_import |= job.is_l0;
        row.has_two_phase_import |= job.has_two_phases;
        COLLECTIONS.put(ctx.txn, &row.id, &row);
    }
    Ok(())
}

pub(super) fn fail(ctx: &mut CommandContext<'_, '_>, id: i64, reason: &str) -> ImportResult {
    let Some(job) = IMPORT_JOBS.get(ctx.txn, &id)?.filter(|job| !job.has_ended()) else {
        return Ok(ImportReply::Gone);
    };
    // Once a commit has started, neither a timeout nor an operator can cancel it.
    if job.stage() == ImportStage::Committing && dropped_reason(ctx.txn, &job)?.is_none() {
        return Ok(ImportReply::Gone);
    }
    set_failed(ctx, job, reason)?;
    Ok(ImportReply::Done)
}

/// Marks an unfinished job as failed. The job stays in `OPEN_IMPORTS` until its segments are dropped.
pub(super) fn set_failed(
    ctx: &mut CommandContext<'_, '_>,
    mut job: store::ImportJob,
    reason: &str,
) -> Result<(), ApplyError> {
    job.set_stage(ImportStage::Failed);
    job.reason = reason.chars().take(MAX_REASON_CHARS).collect();
    job.ended_ms = ctx.now_ms;
    job.tasks_left = 0;
    IMPORT_JOBS.put(ctx.txn, &job.id, &job);
    ctx.events.push(Event::ImportsChanged { job: job.id });
    Ok(())
}

/// Drops up to `limit` segments of a failed job, including their compaction results. Resumes after `dropped_task`.
pub(super) fn drop_segments(ctx: &mut CommandContext<'_, '_>, id: i64, limit: usize) -> ImportResult {
    let has_failed = |job: &store::ImportJob| job.stage() == ImportStage::Failed;
    let Some(mut job) = IMPORT_JOBS.get(ctx.txn, &id)?.filter(has_failed) else { return Ok(ImportReply::Gone) };
    let mut budget = limit;
    while let Some((_, task)) = IMPORT_TASKS.page(ctx.txn, &id, Some(&(id, job.dropped_task)), 1)?.pop() {
        // A task's segments have consecutive ids, one for each entry of `places`.
        for segment_id in (task.first_segment..).take(task.places.len()) {
            let mut stack = vec![segment_id];
            while let Some(segment_id) = stack.pop() {
                let Some(row) = SEGMENTS.get(ctx.txn, &segment_id)? else { continue };
                stack.extend(&row.compacted_to);
                if !row.importing {
                    continue;
                }
                if budget == 0 {
                    IMPORT_JOBS.put(ctx.txn, &id, &job);
                    return Ok(ImportReply::More);
                }
                budget -= 1;
                drop_hidden(ctx, row)?;
            }
        }
        job.dropped_task = task.id;
    }
    IMPORT_JOBS.put(ctx.txn, &id, &job);
    OPEN_IMPORTS.delete(ctx.txn, &id);
    ctx.events.push(Event::ImportsChanged { job: id });
    Ok(ImportReply::Done)
}

/// Drops a segment that was never visible.
fn drop_hidden(ctx: &mut CommandContext<'_, '_>, row: store::Segment) -> Result<(), ApplyError> {
    let row = store::Segment { importing: false, ..row };
    match row.state() {
        SegmentState::Dropped => segment::write(ctx.txn, &row)?,
        _ => segment::drop_segment(ctx, row)?,
    }
    Ok(())
}

/// Deletes the records of a job that has left `OPEN_IMPORTS`. Its segments are kept.
pub(super) fn purge(ctx: &mut CommandContext<'_, '_>, id: i64) -> ImportResult {
    let is_open = OPEN_IMPORTS.get(ctx.txn, &id)?.is_some();
    let may_go = |job: &store::ImportJob| !is_open && !job.is_kept_for_retries(ctx.now_ms);
    let Some(job) = IMPORT_JOBS.get(ctx.txn, &id)?.filter(may_go) else { return Ok(ImportReply::Gone) };
    if !job.idempotency_key.is_empty() {
        IMPORT_KEYS.delete(ctx.txn, &(job.collection_id, job.idempotency_key));
    }
    for (key, _) in IMPORT_TASKS.page(ctx.txn, &id, None, MAX_IMPORT_TASKS)? {
        IMPORT_TASKS.delete(ctx.txn, &key);
    }
    IMPORT_INPUTS.delete(ctx.txn, &id);
    IMPORT_JOBS.delete(ctx.txn, &id);
    ctx.events.push(Event::ImportsChanged { job: id });
    Ok(ImportReply::Done)
}

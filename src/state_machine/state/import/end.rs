//! The end of a job. All rows of a completed job become visible with one entry. A failed job never shows any row; the
//! leader drops its segments in several steps.

use std::io;

use roost_raft::kv::Read;

use super::command::ImportReply;
use super::segment_counts::SegmentCounts;
use super::tables::{IMPORT_INPUTS, IMPORT_JOBS, IMPORT_TASKS, OPEN_IMPORTS};
use super::{MAX_IMPORT_TASKS, commit};
use crate::pb::common::SegmentState;
use crate::pb::messages::MessageType;
use crate::pb::store::{self, CollectionState, ImportStage};
use crate::state::broadcast::BroadcastView;
use crate::state::context::{CommandContext, Refusal};
use crate::state::event::Event;
use crate::state::segment;
use crate::state::tables::{COLLECTIONS, PARTITIONS, SEGMENTS, TRUNCATIONS};

type Answer = Result<ImportReply, Refusal>;

/// Maximum length of a stored reason. Nodes may return long ones.
const MAX_REASON_CHARS: usize = 4096;
/// The first apply version in which no job completes beside an unfinished truncation.
const AWAITS_TRUNCATION_SINCE: u32 = 11;
pub(super) const LOST: &str = "segments of the import were dropped";

/// Returns what was dropped or truncated since the job began, so that its rows have no place any more. A truncation
/// drops only the segments that exist, and the job may add others.
pub(super) fn dropped(read: &dyn Read, job: &store::ImportJob) -> io::Result<Option<String>> {
    let created = |row: &store::Collection| row.state() == CollectionState::Created;
    let Some(collection) = COLLECTIONS.get(read, &job.collection_id)?.filter(created) else {
        return Ok(Some(format!("collection {} dropped", job.collection_id)));
    };
    // The rows have no time until all logs have the import's message.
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

/// Fails the job if its rows have no place any more. Returns whether it has failed.
pub(super) fn fail_if_dropped(ctx: &mut CommandContext<'_, '_>, job: &store::ImportJob) -> Result<bool, Refusal> {
    let Some(reason) = dropped(ctx.txn, job)? else { return Ok(false) };
    set_failed(ctx, job.clone(), &reason)?;
    Ok(true)
}

/// Whether a truncation has yet to drop segments. It goes by the times of their rows, which are old in a backup.
fn is_being_truncated(read: &dyn Read, collection_id: i64) -> io::Result<bool> {
    for vchannel in &COLLECTIONS.get_or_default(read, &collection_id)?.vchannels {
        if TRUNCATIONS.get(read, vchannel)?.is_some() {
            return Ok(true);
        }
    }
    let undelivered = BroadcastView::new(read).undelivered(collection_id)?;
    Ok(undelivered.iter().any(|task| task.kind() == MessageType::TruncateCollection))
}

pub(super) fn complete(ctx: &mut CommandContext<'_, '_>, id: i64) -> Answer {
    let is_building = |job: &store::ImportJob| job.stage() == ImportStage::Building;
    let Some(job) = IMPORT_JOBS.get(ctx.txn, &id)?.filter(is_building) else { return Ok(ImportReply::Gone) };
    if fail_if_dropped(ctx, &job)? {
        return Ok(ImportReply::Gone);
    }
    let standing = SegmentCounts::read(ctx.txn, &job)?;
    if standing.lost {
        set_failed(ctx, job, LOST)?;
        return Ok(ImportReply::Gone);
    }
    if !standing.is_ready() {
        return Ok(ImportReply::NotReady);
    }
    if ctx.apply_version >= AWAITS_TRUNCATION_SINCE && is_being_truncated(ctx.txn, job.collection_id)? {
        let reason = format!("collection {} is still being truncated; import again afterwards", job.collection_id);
        set_failed(ctx, job, &reason)?;
        return Ok(ImportReply::Gone);
    }
    if job.has_two_phases {
        commit::hold(ctx, job)?;
        return Ok(ImportReply::Done);
    }
    for row in standing.live.into_iter().chain(standing.replaced) {
        segment::write(ctx.txn, &store::Segment { importing: false, ..row })?;
    }
    ctx.events.push(Event::SegmentsChanged { collection_id: job.collection_id });
    succeed(ctx, job)?;
    Ok(ImportReply::Done)
}

pub(super) fn succeed(ctx: &mut CommandContext<'_, '_>, mut job: store::ImportJob) -> Result<(), Refusal> {
    job.set_stage(ImportStage::Completed);
    job.ended_ms = ctx.now_ms;
    job.tasks_left = 0;
    IMPORT_JOBS.put(ctx.txn, &job.id, &job);
    OPEN_IMPORTS.delete(ctx.txn, &job.id);
    ctx.events.push(Event::ImportsChanged { job: job.id });
    Ok(())
}

pub(super) fn fail(ctx: &mut CommandContext<'_, '_>, id: i64, reason: &str) -> Answer {
    let Some(job) = IMPORT_JOBS.get(ctx.txn, &id)?.filter(|job| !job.has_ended()) else {
        return Ok(ImportReply::Gone);
    };
    // Neither a time limit nor an operator takes a commit back.
    if job.stage() == ImportStage::Committing && dropped(ctx.txn, &job)?.is_none() {
        return Ok(ImportReply::Gone);
    }
    set_failed(ctx, job, reason)?;
    Ok(ImportReply::Done)
}

/// Ends a job that has not ended. It stays open until its segments are dropped.
pub(super) fn set_failed(
    ctx: &mut CommandContext<'_, '_>,
    mut job: store::ImportJob,
    reason: &str,
) -> Result<(), Refusal> {
    job.set_stage(ImportStage::Failed);
    job.reason = reason.chars().take(MAX_REASON_CHARS).collect();
    job.ended_ms = ctx.now_ms;
    job.tasks_left = 0;
    IMPORT_JOBS.put(ctx.txn, &job.id, &job);
    ctx.events.push(Event::ImportsChanged { job: job.id });
    Ok(())
}

/// Drops up to `most` segments of a failed job, together with those that replaced them.
pub(super) fn drop_segments(ctx: &mut CommandContext<'_, '_>, id: i64, most: usize) -> Answer {
    let has_failed = |job: &store::ImportJob| job.stage() == ImportStage::Failed;
    let Some(mut job) = IMPORT_JOBS.get(ctx.txn, &id)?.filter(has_failed) else { return Ok(ImportReply::Gone) };
    let mut left = most;
    while let Some((_, task)) = IMPORT_TASKS.page(ctx.txn, &id, Some(&(id, job.dropped_task)), 1)?.pop() {
        for segment_id in (task.first_segment..).take(task.places.len()) {
            let mut open = vec![segment_id];
            while let Some(segment_id) = open.pop() {
                let Some(row) = SEGMENTS.get(ctx.txn, &segment_id)? else { continue };
                open.extend(&row.compacted_to);
                if !row.importing {
                    continue;
                }
                if left == 0 {
                    IMPORT_JOBS.put(ctx.txn, &id, &job);
                    return Ok(ImportReply::More);
                }
                left -= 1;
                hide(ctx, row)?;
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
fn hide(ctx: &mut CommandContext<'_, '_>, row: store::Segment) -> Result<(), Refusal> {
    let row = store::Segment { importing: false, ..row };
    match row.state() {
        SegmentState::Dropped => segment::write(ctx.txn, &row)?,
        _ => segment::drop_one(ctx, row)?,
    }
    Ok(())
}

/// Deletes the rows of a job without open tasks. Its segments stay.
pub(super) fn forget(ctx: &mut CommandContext<'_, '_>, id: i64) -> Answer {
    let is_open = OPEN_IMPORTS.get(ctx.txn, &id)?.is_some();
    if is_open || IMPORT_JOBS.get(ctx.txn, &id)?.is_none() {
        return Ok(ImportReply::Gone);
    }
    for (key, _) in IMPORT_TASKS.page(ctx.txn, &id, None, MAX_IMPORT_TASKS)? {
        IMPORT_TASKS.delete(ctx.txn, &key);
    }
    IMPORT_INPUTS.delete(ctx.txn, &id);
    IMPORT_JOBS.delete(ctx.txn, &id);
    ctx.events.push(Event::ImportsChanged { job: id });
    Ok(ImportReply::Done)
}

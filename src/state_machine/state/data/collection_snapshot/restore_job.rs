//! The stages of a job that restores a collection snapshot. The new collection's segments are revealed (made visible)
//! only after all files are copied, so a failed copy never exposes any data.

use std::io;

use roost_machine::kv::Read;

use super::rows::{remove_job, save_job};
use super::{BATCH_SIZE, DATA_GROUP, JOBS, L0_GROUP, SNAPSHOT_SEGMENTS, SNAPSHOTS, TASKS, copy, lifecycle};
use crate::pb::store::{self, RestoreStage};
use crate::state::catalog::collection::{DropCollection, undrop};
use crate::state::cluster::{id, journal};
use crate::state::data::task;
use crate::state::engine::limits::test_scaled;
use crate::state::engine::tables::{COLLECTIONS, DATABASES, SEGMENT_TOTALS};
use crate::state::serving::load;
use crate::state::{Apply, ApplyError, CommandContext};

/// Bounded because a single Raft entry writes the file lists of all segments of a task.
const MAX_TASK_SEGMENTS: usize = 64;

pub(super) fn record_event(
    ctx: &mut CommandContext<'_, '_>,
    job: &store::RestoreJob,
    action: &str,
    detail: String,
) -> io::Result<()> {
    journal::event(journal::RESTORE, action, &job.collection).collection(job.id).detail(detail).write(ctx)
}

pub(super) fn advance(ctx: &mut CommandContext<'_, '_>, job: store::RestoreJob) -> Result<(), ApplyError> {
    if job.due_ms() > ctx.now_ms {
        return Ok(());
    }
    match job.stage() {
        RestoreStage::Planning => plan(ctx, job)?,
        RestoreStage::Reading | RestoreStage::Copying => fail(ctx, job, "timeout")?,
        RestoreStage::Revealing => reveal(ctx, job)?,
        RestoreStage::Undoing => roll_back(ctx, job)?,
        RestoreStage::Completed | RestoreStage::Failed | RestoreStage::Unspecified => remove_job(ctx.txn, job.id)?,
    }
    Ok(())
}

/// Splits the next batch of segments into copy tasks: first L0 (`of_deletes`), then the rest (`is_past_deletes`).
pub(super) fn plan(ctx: &mut CommandContext<'_, '_>, mut job: store::RestoreJob) -> Result<(), ApplyError> {
    let group = if job.is_past_deletes { DATA_GROUP } else { L0_GROUP };
    let from = (job.snapshot_id, group, job.after_segment.saturating_add(1));
    let to = (job.snapshot_id, group, i64::MAX);
    let keys = SNAPSHOT_SEGMENTS.keys(ctx.txn, &from, &to, test_scaled(BATCH_SIZE))?;
    for task in split_into_tasks(ctx.txn, &job, &keys)? {
        let task = store::RestoreTask { id: id::alloc(ctx, 1)?, of_deletes: group == L0_GROUP, ..task };
        TASKS.put(ctx.txn, &(job.id, job.tasks), &task);
        job.tasks += 1;
    }
    match keys.last() {
        Some((_, _, last)) if keys.len() == test_scaled(BATCH_SIZE) => job.after_segment = *last,
        _ if group == L0_GROUP => {
            job.is_past_deletes = true;
            job.after_segment = 0;
        }
        _ if job.tasks == 0 => return Ok(enter_stage(ctx, job, RestoreStage::Revealing)?),
        _ => job.set_stage(RestoreStage::Copying),
    }
    Ok(save_job(ctx, &job)?)
}

/// A segment that must be trimmed gets its own task.
fn split_into_tasks(
    read: &dyn Read,
    job: &store::RestoreJob,
    keys: &[(i64, u8, i64)],
) -> io::Result<Vec<store::RestoreTask>> {
    let end_ts = SNAPSHOTS.require(read, &job.snapshot_id)?.moment.map(|moment| moment.end_ts);
    let mut tasks = Vec::new();
    let mut whole = Vec::new();
    for key in keys {
        match end_ts {
            Some(end_ts) if SNAPSHOT_SEGMENTS.require(read, key)?.needs_trim => {
                tasks.push(store::RestoreTask { sources: vec![key.2], end_ts, ..Default::default() });
            }
            _ => whole.push(key.2),
        }
    }
    let to_task = |sources: &[i64]| store::RestoreTask { sources: sources.to_vec(), ..Default::default() };
    tasks.extend(whole.chunks(test_scaled(MAX_TASK_SEGMENTS)).map(to_task));
    Ok(tasks)
}

/// Moves the job to a stage that no longer reads the snapshot, and releases its pin.
pub(super) fn enter_stage(
    ctx: &mut CommandContext<'_, '_>,
    mut job: store::RestoreJob,
    stage: RestoreStage,
) -> io::Result<()> {
    if job.needs_snapshot() {
        let id = job.snapshot_id;
        let snapshot = SNAPSHOTS.require(ctx.txn, &id)?;
        lifecycle::remove_pin(ctx, snapshot, job.id)?;
    }
    job.set_stage(stage);
    if job.has_ended() {
        job.ended_ms = ctx.now_ms;
    }
    save_job(ctx, &job)
}

/// Makes the segments of the next task visible, and completes the job after the last task.
fn reveal(ctx: &mut CommandContext<'_, '_>, job: store::RestoreJob) -> Result<(), ApplyError> {
    if let Some((key, task)) = TASKS.page(ctx.txn, &job.id, None, 1)?.pop() {
        TASKS.delete(ctx.txn, &key);
        return task.copies.iter().try_for_each(|segment| copy::reveal(ctx, segment.target));
    }
    record_event(ctx, &job, "completed", format!("{} segments", job.segments))?;
    let row = COLLECTIONS.require(ctx.txn, &job.id)?;
    enter_stage(ctx, job, RestoreStage::Completed)?;
    load::preload(ctx, &row)
}

/// Fails any running restore into a collection that a client has dropped.
pub(super) fn on_target_dropped(ctx: &mut CommandContext<'_, '_>, id: i64) -> io::Result<()> {
    // Forbid an undrop, which would recover only the segments revealed so far.
    if JOBS.get(ctx.txn, &id)?.is_some_and(|job| job.stage() == RestoreStage::Revealing) {
        undrop::expire(ctx.txn, id)?;
    }
    interrupt(ctx, id, "dropped")
}

/// Fails any running restore into a collection that a client has truncated.
pub(crate) fn on_target_truncated(ctx: &mut CommandContext<'_, '_>, id: i64) -> io::Result<()> {
    interrupt(ctx, id, "truncated")
}

fn interrupt(ctx: &mut CommandContext<'_, '_>, id: i64, action: &str) -> io::Result<()> {
    let Some(job) = JOBS.get(ctx.txn, &id)?.filter(|job| !job.has_ended()) else { return Ok(()) };
    fail(ctx, store::RestoreJob { leaves_collection: true, ..job }, &format!("collection {id} {action}"))
}

/// Starts rolling the job back. If the job has already failed, its first reason is kept.
pub(super) fn fail(ctx: &mut CommandContext<'_, '_>, mut job: store::RestoreJob, reason: &str) -> io::Result<()> {
    if job.stage() != RestoreStage::Undoing {
        job.reason = task::truncate_reason(reason);
    }
    enter_stage(ctx, job, RestoreStage::Undoing)
}

/// Drops the segments of the next task, and the collection after the last task. Only then is the job reported as
/// failed, so that the collection name is free when the client retries.
fn roll_back(ctx: &mut CommandContext<'_, '_>, job: store::RestoreJob) -> Result<(), ApplyError> {
    if let Some((key, task)) = TASKS.page(ctx.txn, &job.id, None, 1)?.pop() {
        TASKS.delete(ctx.txn, &key);
        return Ok(copy::discard(ctx, &task)?);
    }
    let id = job.id;
    let keep_collection = job.leaves_collection;
    record_event(ctx, &job, "failed", job.reason.clone())?;
    enter_stage(ctx, job, RestoreStage::Failed)?;
    if keep_collection { Ok(()) } else { drop_if_unused(ctx, id) }
}

/// Drops the new collection, unless a client has written to it or given it an alias.
fn drop_if_unused(ctx: &mut CommandContext<'_, '_>, id: i64) -> Result<(), ApplyError> {
    let row = COLLECTIONS.require(ctx.txn, &id)?;
    if row.aliases == 0 && SEGMENT_TOTALS.page(ctx.txn, &id, None, 1)?.is_empty() {
        let database = DATABASES.get_or_default(ctx.txn, &row.database_id)?.name;
        DropCollection { database, name: row.name }.apply(ctx)?;
    }
    Ok(())
}

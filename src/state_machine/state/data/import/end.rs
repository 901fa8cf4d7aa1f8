//! Completion and failure of import jobs. A single Raft entry makes all rows of a completed job visible. A
//! failed job never exposes any rows, and the leader drops its segments in batches.

use std::io;

use roost_machine::kv::Read;

use super::tables::{IMPORT_JOBS, OPEN_IMPORTS};
use crate::pb::store::{self, CollectionState, ImportStage};
use crate::state::data::collection_snapshot;
use crate::state::engine::tables::{COLLECTIONS, PARTITIONS};
use crate::state::serving::unserved;
use crate::state::{ApplyError, CommandContext, Event};

const MAX_REASON_CHARS: usize = 4096;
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
    if !ctx.rules.records_import_kinds() || !(job.is_l0 || job.has_two_phases) {
        return Ok(());
    }
    if let Some(mut row) = COLLECTIONS.get(ctx.txn, &job.collection_id)? {
        row.has_l0_import |= job.is_l0;
        row.has_two_phase_import |= job.has_two_phases;
        COLLECTIONS.put(ctx.txn, &row.id, &row);
    }
    Ok(())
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

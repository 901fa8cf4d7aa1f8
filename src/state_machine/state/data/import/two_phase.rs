//! The stages and checks that the commands of a two-phase import share.

use super::tables::IMPORT_JOBS;
use crate::error::Rejection;
use crate::pb::internal::ImportJobState;
use crate::pb::store::{self, ImportStage};
use crate::state::cluster::journal;
use crate::state::{ApplyError, CommandContext, Event};

impl store::ImportJob {
    /// Returns the state that Milvus' coordinator would store.
    pub(super) fn state(&self) -> ImportJobState {
        match self.stage() {
            ImportStage::Unspecified | ImportStage::Announced => ImportJobState::Pending,
            ImportStage::Scanning => ImportJobState::PreImporting,
            ImportStage::Writing => ImportJobState::Importing,
            ImportStage::Building => ImportJobState::IndexBuilding,
            ImportStage::Uncommitted => ImportJobState::Uncommitted,
            ImportStage::Committing => ImportJobState::Committing,
            ImportStage::Completed => ImportJobState::Completed,
            ImportStage::Failed => ImportJobState::Failed,
        }
    }
}

/// Moves a job whose segments are ready to the stage in which it waits for the user's commit.
pub(super) fn set_uncommitted(ctx: &mut CommandContext<'_, '_>, job: store::ImportJob) -> Result<(), ApplyError> {
    enter_stage(ctx, job, ImportStage::Uncommitted, "ready")
}

pub(super) fn enter_stage(
    ctx: &mut CommandContext<'_, '_>,
    mut job: store::ImportJob,
    stage: ImportStage,
    action: &str,
) -> Result<(), ApplyError> {
    job.set_stage(stage);
    IMPORT_JOBS.put(ctx.txn, &job.id, &job);
    ctx.events.push(Event::ImportsChanged { job: job.id });
    record_event(ctx, &job, action)
}

pub(super) fn record_event(
    ctx: &mut CommandContext<'_, '_>,
    job: &store::ImportJob,
    action: &str,
) -> Result<(), ApplyError> {
    let detail = format!("into {}", job.collection_name);
    Ok(journal::event(journal::IMPORT, action, job.id).collection(job.collection_id).detail(detail).write(ctx)?)
}

pub(super) fn find(ctx: &CommandContext<'_, '_>, id: i64) -> Result<store::ImportJob, ApplyError> {
    Ok(IMPORT_JOBS.get(ctx.txn, &id)?.ok_or(Rejection::ImportJobMissing { job: id })?)
}

pub(super) fn invalid_state(job: &store::ImportJob, reason: &str) -> ApplyError {
    Rejection::ImportInvalid { detail: format!("job {} is {reason}", job.id) }.into()
}

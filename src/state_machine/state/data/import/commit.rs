//! Commit and abort of a two-phase import. The commit is a message in the collection's WALs. Its timestamp becomes the
//! timestamp of the imported rows, so only later deletes affect them, and their TTL starts then.

use std::collections::BTreeMap;

use super::command::ImportReply;
use super::end;
use super::segments::ImportSegments;
use super::tables::IMPORT_JOBS;
use crate::error::Rejection;
use crate::pb::common::SegmentLevel;
use crate::pb::internal::ImportJobState;
use crate::pb::store::{self, ImportStage};
use crate::state::catalog::collection;
use crate::state::cluster::journal;
use crate::state::data::segment;
use crate::state::engine::context::{ApplyError, CommandContext};
use crate::state::engine::event::Event;
use crate::state::streaming::broadcast::outbox;

type ImportResult = Result<ImportReply, ApplyError>;

/// Milvus' reason for a job that its user has aborted.
const ABORTED: &str = "aborted by user";

impl store::ImportJob {
    /// Returns the state that Milvus' coordinator would store.
    fn state(&self) -> ImportJobState {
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

fn enter_stage(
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

fn record_event(ctx: &mut CommandContext<'_, '_>, job: &store::ImportJob, action: &str) -> Result<(), ApplyError> {
    let detail = format!("into {}", job.collection_name);
    Ok(journal::event(journal::IMPORT, action, job.id).collection(job.collection_id).detail(detail).write(ctx)?)
}

fn find(ctx: &CommandContext<'_, '_>, id: i64) -> Result<store::ImportJob, ApplyError> {
    Ok(IMPORT_JOBS.get(ctx.txn, &id)?.ok_or(Rejection::ImportJobMissing { job: id })?)
}

fn invalid_state(job: &store::ImportJob, reason: &str) -> ApplyError {
    Rejection::ImportInvalid { detail: format!("job {} is {reason}", job.id) }.into()
}

fn check_two_phase(job: &store::ImportJob) -> Result<(), ApplyError> {
    if job.has_two_phases { Ok(()) } else { Err(invalid_state(job, "auto-commit, manual commit/abort not allowed")) }
}

/// Broadcasts the commit message. Succeeds if the commit has already started.
pub(super) fn begin(ctx: &mut CommandContext<'_, '_>, id: i64) -> ImportResult {
    let job = find(ctx, id)?;
    match job.stage() {
        ImportStage::Committing | ImportStage::Completed => return Ok(ImportReply::Done),
        ImportStage::Uncommitted => {}
        _ => return Err(invalid_state(&job, &format!("in state {}, expected Uncommitted", job.state().as_str_name()))),
    }
    if end::fail_if_dropped(ctx, &job)? {
        return Ok(ImportReply::Gone);
    }
    let collection = collection::find_by_id(ctx.txn, job.collection_id)?;
    outbox::import_committed(ctx, &collection, id)?;
    enter_stage(ctx, job, ImportStage::Committing, "committed")?;
    Ok(ImportReply::Done)
}

/// Fails a job whose commit has not started. No WAL message is written, because only secondary clusters would need it.
pub(super) fn abort(ctx: &mut CommandContext<'_, '_>, id: i64) -> ImportResult {
    let job = find(ctx, id)?;
    if matches!(job.stage(), ImportStage::Committing | ImportStage::Completed) {
        let state = job.state().as_str_name();
        return Err(invalid_state(&job, &format!("in terminal/committed state {state}, abort not allowed")));
    }
    check_two_phase(&job)?;
    if !job.has_ended() {
        record_event(ctx, &job, "aborted")?;
        end::set_failed(ctx, job, ABORTED)?;
    }
    Ok(ImportReply::Done)
}

/// Makes the rows visible once every WAL has the commit message. `timestamps` holds its timestamp per vchannel.
pub(crate) fn on_commit_acked(
    ctx: &mut CommandContext<'_, '_>,
    id: i64,
    timestamps: &BTreeMap<&str, u64>,
) -> Result<(), ApplyError> {
    let is_committing = |job: &store::ImportJob| job.stage() == ImportStage::Committing;
    let Some(job) = IMPORT_JOBS.get(ctx.txn, &id)?.filter(is_committing) else { return Ok(()) };
    if end::fail_if_dropped(ctx, &job)? {
        return Ok(());
    }
    let segments = ImportSegments::read(ctx.txn, &job)?;
    if segments.lost_data {
        return end::set_failed(ctx, job, end::SEGMENTS_LOST);
    }
    if job.vchannels.iter().any(|vchannel| !timestamps.contains_key(vchannel.as_str())) {
        return end::set_failed(ctx, job, "the logs returned no time for the commit");
    }
    for row in segments.live {
        // Imported deletes keep their original timestamps.
        let ts = timestamps.get(row.vchannel.as_str()).filter(|_| row.level() != SegmentLevel::L0);
        let commit_ts = ts.map_or(0, |ts| job.data_ts.max(*ts));
        segment::write(ctx.txn, &store::Segment { importing: false, awaits_commit: false, commit_ts, ..row })?;
    }
    for row in segments.replaced {
        segment::write(ctx.txn, &store::Segment { importing: false, awaits_commit: false, ..row })?;
    }
    crate::state::data::collection_snapshot::on_rows_changed(
        ctx.txn,
        job.collection_id,
        timestamps.values().max().copied(),
    )?;
    ctx.events.push(Event::SegmentsChanged { collection_id: job.collection_id });
    end::set_completed(ctx, job)
}

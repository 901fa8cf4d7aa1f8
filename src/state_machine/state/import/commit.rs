//! The second phase of a job that waits for its user. The commit is a message in the logs of its collection. Its time
//! becomes that of the rows, so only later deletes affect them, and they expire from then on.

use std::collections::BTreeMap;

use super::command::ImportReply;
use super::end;
use super::segment_counts::SegmentCounts;
use super::tables::IMPORT_JOBS;
use crate::error::Rejection;
use crate::pb::common::SegmentLevel;
use crate::pb::internal::ImportJobState;
use crate::pb::store::{self, ImportStage};
use crate::state::broadcast::outbox;
use crate::state::context::{CommandContext, Refusal};
use crate::state::event::Event;
use crate::state::{collection, journal, segment};

type Answer = Result<ImportReply, Refusal>;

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

/// Lets a job whose segments are ready wait for its commit.
pub(super) fn hold(ctx: &mut CommandContext<'_, '_>, job: store::ImportJob) -> Result<(), Refusal> {
    enter(ctx, job, ImportStage::Uncommitted, "ready")
}

fn enter(
    ctx: &mut CommandContext<'_, '_>,
    mut job: store::ImportJob,
    stage: ImportStage,
    action: &str,
) -> Result<(), Refusal> {
    job.set_stage(stage);
    IMPORT_JOBS.put(ctx.txn, &job.id, &job);
    ctx.events.push(Event::ImportsChanged { job: job.id });
    tell(ctx, &job, action)
}

fn tell(ctx: &mut CommandContext<'_, '_>, job: &store::ImportJob, action: &str) -> Result<(), Refusal> {
    let detail = format!("into {}", job.collection_name);
    Ok(journal::event(journal::IMPORT, action, job.id).of(job.collection_id).detail(detail).write(ctx)?)
}

fn find(ctx: &CommandContext<'_, '_>, id: i64) -> Result<store::ImportJob, Refusal> {
    Ok(IMPORT_JOBS.get(ctx.txn, &id)?.ok_or(Rejection::ImportJobMissing { job: id })?)
}

fn refusal(job: &store::ImportJob, why: &str) -> Refusal {
    Rejection::ImportInvalid { detail: format!("job {} is {why}", job.id) }.into()
}

fn check_two_phases(job: &store::ImportJob) -> Result<(), Refusal> {
    if job.has_two_phases { Ok(()) } else { Err(refusal(job, "auto-commit, manual commit/abort not allowed")) }
}

/// Begins the commit. Succeeds if it has begun before.
pub(super) fn begin(ctx: &mut CommandContext<'_, '_>, id: i64) -> Answer {
    let job = find(ctx, id)?;
    match job.stage() {
        ImportStage::Committing | ImportStage::Completed => return Ok(ImportReply::Done),
        ImportStage::Uncommitted => {}
        _ => return Err(refusal(&job, &format!("in state {}, expected Uncommitted", job.state().as_str_name()))),
    }
    if end::fail_if_dropped(ctx, &job)? {
        return Ok(ImportReply::Gone);
    }
    let collection = collection::find_by_id(ctx.txn, job.collection_id)?;
    outbox::import_committed(ctx, &collection, id)?;
    enter(ctx, job, ImportStage::Committing, "committed")?;
    Ok(ImportReply::Done)
}

/// Fails a job whose commit has not begun. Only replicated clusters would need a message about it.
pub(super) fn abort(ctx: &mut CommandContext<'_, '_>, id: i64) -> Answer {
    let job = find(ctx, id)?;
    if matches!(job.stage(), ImportStage::Committing | ImportStage::Completed) {
        let state = job.state().as_str_name();
        return Err(refusal(&job, &format!("in terminal/committed state {state}, abort not allowed")));
    }
    check_two_phases(&job)?;
    if !job.has_ended() {
        tell(ctx, &job, "aborted")?;
        end::set_failed(ctx, job, ABORTED)?;
    }
    Ok(ImportReply::Done)
}

/// Shows the rows, once all logs have the commit. `times` are its timestamps by vchannel.
pub(in crate::state) fn committed(
    ctx: &mut CommandContext<'_, '_>,
    id: i64,
    times: &BTreeMap<&str, u64>,
) -> Result<(), Refusal> {
    let is_committing = |job: &store::ImportJob| job.stage() == ImportStage::Committing;
    let Some(job) = IMPORT_JOBS.get(ctx.txn, &id)?.filter(is_committing) else { return Ok(()) };
    if end::fail_if_dropped(ctx, &job)? {
        return Ok(());
    }
    let standing = SegmentCounts::read(ctx.txn, &job)?;
    if standing.lost {
        return end::set_failed(ctx, job, end::LOST);
    }
    if job.vchannels.iter().any(|vchannel| !times.contains_key(vchannel.as_str())) {
        return end::set_failed(ctx, job, "the logs returned no time for the commit");
    }
    for row in standing.live {
        // Imported deletes keep their own times.
        let time = times.get(row.vchannel.as_str()).filter(|_| row.level() != SegmentLevel::L0);
        let commit_ts = time.map_or(0, |time| job.data_ts.max(*time));
        segment::write(ctx.txn, &store::Segment { importing: false, awaits_commit: false, commit_ts, ..row })?;
    }
    for row in standing.replaced {
        segment::write(ctx.txn, &store::Segment { importing: false, awaits_commit: false, ..row })?;
    }
    ctx.events.push(Event::SegmentsChanged { collection_id: job.collection_id });
    end::succeed(ctx, job)
}

//! Jobs that export a collection snapshot into a bundle. A job pins its snapshot, and the leader copies the files.

use std::io;

use super::rows::JOB_RETENTION_MS;
use super::{DUE, EXPORTS, SNAPSHOTS, lifecycle};
use crate::pb::store::{self, ExportStage};
use crate::state::CommandContext;
use crate::state::cluster::journal;
use crate::state::data::task;

/// An export fails if it has not completed within this time, as in Milvus.
const TIMEOUT_MS: u64 = 12 * 60 * 60 * 1000;

impl store::ExportJob {
    pub fn has_ended(&self) -> bool {
        self.stage() != ExportStage::Copying
    }

    pub(crate) fn due_ms(&self) -> u64 {
        if self.has_ended() {
            self.ended_ms.saturating_add(JOB_RETENTION_MS)
        } else {
            self.begun_ms.saturating_add(TIMEOUT_MS)
        }
    }
}

pub(super) fn fail(ctx: &mut CommandContext<'_, '_>, job: store::ExportJob, reason: &str) -> io::Result<()> {
    end(ctx, store::ExportJob { reason: task::truncate_reason(reason), ..job }, ExportStage::Failed)
}

pub(super) fn advance(ctx: &mut CommandContext<'_, '_>, job: store::ExportJob) -> io::Result<()> {
    if job.due_ms() > ctx.now_ms {
        return Ok(());
    }
    if !job.has_ended() {
        return fail(ctx, job, "timeout");
    }
    DUE.delete(ctx.txn, &(job.due_ms(), job.id));
    EXPORTS.delete(ctx.txn, &job.id);
    Ok(())
}

pub(super) fn end(ctx: &mut CommandContext<'_, '_>, job: store::ExportJob, stage: ExportStage) -> io::Result<()> {
    DUE.delete(ctx.txn, &(job.due_ms(), job.id));
    let job = store::ExportJob { stage: stage.into(), ended_ms: ctx.now_ms, spec: String::new(), ..job };
    save_stage(ctx, &job)?;
    let snapshot = SNAPSHOTS.require(ctx.txn, &job.snapshot_id)?;
    lifecycle::remove_pin(ctx, snapshot, job.id)
}

pub(super) fn save_stage(ctx: &mut CommandContext<'_, '_>, job: &store::ExportJob) -> io::Result<()> {
    DUE.put(ctx.txn, &(job.due_ms(), job.id), &store::Present {});
    EXPORTS.put(ctx.txn, &job.id, job);
    let (action, detail) = match job.stage() {
        ExportStage::Completed => ("exported", &job.uri),
        ExportStage::Failed => ("export failed", &job.reason),
        ExportStage::Copying | ExportStage::Unspecified => ("export started", &job.uri),
    };
    let event = journal::event(journal::COLLECTION_SNAPSHOT, action, &job.snapshot_name);
    event.collection(job.collection_id).detail(detail.clone()).write(ctx)
}

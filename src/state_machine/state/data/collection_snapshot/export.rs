//! Jobs that export a collection snapshot into a bundle. A job pins its snapshot, and the leader copies the files.

use std::io;

use serde::{Deserialize, Serialize};

use super::{BundleAddress, DUE, EXPORTS, JOB_RETENTION_MS, SNAPSHOTS, SnapshotReply, SnapshotResult, lifecycle};
use crate::pb::store::{self, ExportStage};
use crate::state::cluster::{id, journal};
use crate::state::data::task;
use crate::state::engine::context::{ApplyError, CommandContext};

/// An export fails if it has not completed within this time, as in Milvus.
const TIMEOUT_MS: u64 = 12 * 60 * 60 * 1000;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExportSnapshot {
    pub collection_id: i64,
    pub name: String,
    /// The bundle's root, which no other job has.
    pub address: BundleAddress,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExportProgress {
    pub job: i64,
    pub files: u64,
    pub copied_files: u64,
    pub copied_bytes: u64,
    /// The metadata file is written.
    pub is_complete: bool,
}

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

impl ExportSnapshot {
    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> SnapshotResult {
        let snapshot = lifecycle::find_ready(ctx, self.collection_id, &self.name)?;
        let job = store::ExportJob {
            id: id::alloc(ctx, 1)?,
            stage: ExportStage::Copying.into(),
            snapshot_id: snapshot.id,
            snapshot_name: snapshot.name.clone(),
            collection_id: snapshot.collection_id,
            database: snapshot.database.clone(),
            collection: snapshot.collection.clone(),
            uri: self.address.uri.clone(),
            spec: self.address.spec.clone(),
            begun_ms: ctx.now_ms,
            ..store::ExportJob::default()
        };
        lifecycle::add_pin(ctx, snapshot, store::SnapshotPin { id: job.id, expires_ms: 0, of_restore: true })?;
        save_stage(ctx, &job)?;
        Ok(SnapshotReply::Created { id: job.id })
    }
}

impl ExportProgress {
    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> SnapshotResult {
        let job = EXPORTS.get(ctx.txn, &self.job)?.filter(|job| !job.has_ended());
        let Some(mut job) = job else { return Ok(SnapshotReply::Gone) };
        // A new leader counts from the beginning.
        job.copied_files = job.copied_files.max(self.copied_files);
        (job.files, job.copied_bytes) = (self.files, self.copied_bytes);
        if self.is_complete {
            end(ctx, job, ExportStage::Completed)?
        } else {
            EXPORTS.put(ctx.txn, &job.id, &job)
        }
        Ok(SnapshotReply::Done)
    }
}

pub(super) fn fail(ctx: &mut CommandContext<'_, '_>, job: store::ExportJob, reason: &str) -> SnapshotResult {
    if job.has_ended() {
        return Ok(SnapshotReply::Gone);
    }
    end(ctx, store::ExportJob { reason: task::truncate_reason(reason), ..job }, ExportStage::Failed)?;
    Ok(SnapshotReply::Done)
}

pub(super) fn advance(ctx: &mut CommandContext<'_, '_>, job: store::ExportJob) -> Result<(), ApplyError> {
    if job.due_ms() > ctx.now_ms {
        return Ok(());
    }
    if !job.has_ended() {
        return fail(ctx, job, "timeout").map(drop);
    }
    DUE.delete(ctx.txn, &(job.due_ms(), job.id));
    EXPORTS.delete(ctx.txn, &job.id);
    Ok(())
}

fn end(ctx: &mut CommandContext<'_, '_>, job: store::ExportJob, stage: ExportStage) -> io::Result<()> {
    DUE.delete(ctx.txn, &(job.due_ms(), job.id));
    let job = store::ExportJob { stage: stage.into(), ended_ms: ctx.now_ms, spec: String::new(), ..job };
    save_stage(ctx, &job)?;
    let snapshot = SNAPSHOTS.get(ctx.txn, &job.snapshot_id)?.ok_or_else(|| SNAPSHOTS.missing(&job.snapshot_id))?;
    lifecycle::remove_pin(ctx, snapshot, job.id)
}

fn save_stage(ctx: &mut CommandContext<'_, '_>, job: &store::ExportJob) -> io::Result<()> {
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

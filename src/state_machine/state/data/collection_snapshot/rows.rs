//! Writes snapshots and restore jobs with their secondary indexes, and says when the leader must next advance them.

use std::io;

use roost_machine::kv::Txn;

use super::{DUE, JOBS, NAMES, PINS, PROTECTING, SNAPSHOTS, UNREAD};
use crate::pb::store::{self, CollectionSnapshotState, RestoreStage};
use crate::state::{CommandContext, Event};

const DUE_NOW: u64 = 0;
/// A snapshot without a cut is dropped after this time, so that the compactions go on.
const FLUSH_TIMEOUT_MS: u64 = 5 * 60 * 1000;
/// A restore fails if its files are not copied within this time, as in Milvus.
const COPY_TIMEOUT_MS: u64 = 24 * 60 * 60 * 1000;
/// How long a finished job is still listed, as in Milvus.
pub(super) const JOB_RETENTION_MS: u64 = 3 * 60 * 60 * 1000;

impl store::CollectionSnapshot {
    pub fn is_ready(&self) -> bool {
        self.state() == CollectionSnapshotState::Ready
    }

    pub fn is_reading(&self) -> bool {
        self.state() == CollectionSnapshotState::Reading
    }

    pub fn is_flushing(&self) -> bool {
        self.state() == CollectionSnapshotState::Flushing
    }

    /// Whether it has no name, and lives only for one restore.
    pub fn is_hidden(&self) -> bool {
        self.bundle.is_some() || self.moment.is_some()
    }

    pub(crate) fn unread_key(&self) -> Option<(i64, i64)> {
        (self.is_reading() && self.bundle.is_none()).then_some((self.collection_id, self.id))
    }

    /// Returns the timestamp before which the snapshot contains all inserts and deletes.
    pub fn complete_until_ts(&self) -> u64 {
        self.positions.iter().map(|position| position.timestamp).min().unwrap_or_default()
    }

    pub(crate) fn due_ms(&self) -> Option<u64> {
        if self.is_flushing() {
            return Some(self.created_ms.saturating_add(FLUSH_TIMEOUT_MS));
        }
        if !self.is_ready() && !self.is_reading() {
            return Some(DUE_NOW);
        }
        let expiries = self.pins.iter().map(|pin| pin.expires_ms).chain([self.protected_until_ms]);
        expiries.filter(|end_ms| *end_ms != 0).min()
    }

    pub(crate) fn name_key(&self) -> Option<(i64, String)> {
        let is_listed = self.state() != CollectionSnapshotState::Dropping && !self.is_hidden();
        is_listed.then(|| (self.collection_id, self.name.clone()))
    }

    pub(crate) fn client_pins(&self) -> impl Iterator<Item = i64> {
        self.pins.iter().filter(|pin| !pin.of_restore).map(|pin| pin.id)
    }
}

impl store::SnapshotSegment {
    /// Returns the segment id and index build ids by which garbage collection identifies the segment's files.
    pub(crate) fn held_ids(&self) -> impl Iterator<Item = i64> {
        self.segment.iter().map(|segment| segment.id).chain(self.indexes.iter().map(|index| index.build_id))
    }
}

impl store::RestoreJob {
    pub fn has_ended(&self) -> bool {
        matches!(self.stage(), RestoreStage::Completed | RestoreStage::Failed)
    }

    /// Whether the job still reads the snapshot, and therefore pins it.
    pub(crate) fn needs_snapshot(&self) -> bool {
        matches!(self.stage(), RestoreStage::Reading | RestoreStage::Planning | RestoreStage::Copying)
    }

    pub(crate) fn due_ms(&self) -> u64 {
        match self.stage() {
            RestoreStage::Reading | RestoreStage::Copying => self.begun_ms.saturating_add(COPY_TIMEOUT_MS),
            RestoreStage::Completed | RestoreStage::Failed => self.ended_ms.saturating_add(JOB_RETENTION_MS),
            _ => DUE_NOW,
        }
    }
}

/// Writes a new or changed snapshot with its secondary indexes.
pub(super) fn save(ctx: &mut CommandContext<'_, '_>, row: &store::CollectionSnapshot) -> io::Result<()> {
    remove(ctx.txn, row.id)?;
    let reference = store::Reference { id: row.id };
    if let Some(key) = row.name_key() {
        NAMES.put(ctx.txn, &key, &reference);
    }
    if let Some(due_ms) = row.due_ms() {
        DUE.put(ctx.txn, &(due_ms, row.id), &store::Present {});
    }
    if let Some(key) = row.unread_key() {
        UNREAD.put(ctx.txn, &key, &store::Present {});
    }
    if row.protected_until_ms != 0 {
        PROTECTING.put(ctx.txn, &(row.collection_id, row.id), &store::Present {});
    }
    for pin in row.client_pins() {
        PINS.put(ctx.txn, &pin, &reference);
    }
    SNAPSHOTS.put(ctx.txn, &row.id, row);
    emit_changed(ctx, row.collection_id);
    Ok(())
}

pub(super) fn remove(txn: &mut Txn<'_>, id: i64) -> io::Result<()> {
    let Some(old) = SNAPSHOTS.get(txn, &id)? else { return Ok(()) };
    if let Some(key) = old.name_key() {
        NAMES.delete(txn, &key);
    }
    if let Some(due_ms) = old.due_ms() {
        DUE.delete(txn, &(due_ms, id));
    }
    if let Some(key) = old.unread_key() {
        UNREAD.delete(txn, &key);
    }
    PROTECTING.delete(txn, &(old.collection_id, id));
    for pin in old.client_pins() {
        PINS.delete(txn, &pin);
    }
    SNAPSHOTS.delete(txn, &id);
    Ok(())
}

/// Writes a new or changed job, and schedules its next step.
pub(super) fn save_job(ctx: &mut CommandContext<'_, '_>, job: &store::RestoreJob) -> io::Result<()> {
    remove_job(ctx.txn, job.id)?;
    DUE.put(ctx.txn, &(job.due_ms(), job.id), &store::Present {});
    JOBS.put(ctx.txn, &job.id, job);
    emit_changed(ctx, job.id);
    Ok(())
}

pub(super) fn remove_job(txn: &mut Txn<'_>, id: i64) -> io::Result<()> {
    if let Some(old) = JOBS.get(txn, &id)? {
        DUE.delete(txn, &(old.due_ms(), id));
        JOBS.delete(txn, &id);
    }
    Ok(())
}

pub(super) fn emit_changed(ctx: &mut CommandContext<'_, '_>, collection_id: i64) {
    let event = Event::CollectionSnapshotsChanged { collection_id };
    if !ctx.events.contains(&event) {
        ctx.events.push(event);
    }
}

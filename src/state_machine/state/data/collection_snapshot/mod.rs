//! Collection snapshots, as in Milvus 3.0. They are unrelated to Raft snapshots.
//!
//! A snapshot copies only metadata: the collection's definition, and its segments with their file lists and indexes. It
//! places a hold on each segment id and build id in its file paths, and garbage collection skips held files. A restore
//! creates a new collection, and data nodes or the leader copy the files into hidden segments of that collection. A
//! *bundle* is a copy of a snapshot and its files outside the cluster.
//!
//! - `command`: the commands; `cut`: the flush; `create`: copies the metadata;
//! - `lifecycle`: pins, drops and expiry; `restore`: the stages of a restore job; `copy`: the job's copy tasks;
//! - `export`: jobs that write a bundle; `ingest`: snapshots that the leader reads from files;
//! - `view`: queries for services, compaction and garbage collection.

mod command;
mod copy;
mod create;
mod cut;
mod export;
mod ingest;
mod lifecycle;
mod restore;
mod view;

use std::io;

use roost_machine::kv::Txn;

use crate::pb::store::{self, CollectionSnapshotState, RestoreStage};
use crate::state::engine::context::{ApplyError, CommandContext};
use crate::state::engine::event::Event;
use crate::state::engine::table::Table;

pub use command::{BundleAddress, SnapshotCommand, SnapshotReply};
pub use copy::{AssignCopy, LEADER_NODE};
pub(crate) use create::before_segment_write;
pub use create::{CreateSnapshot, JSON_FORMAT_MIN};
pub use cut::CUT_SINCE;
pub(crate) use cut::on_rows_changed;
pub use export::{ExportProgress, ExportSnapshot};
pub(crate) use ingest::insert_migrated;
pub use ingest::{IngestBatch, RestoreBundle};
pub(crate) use lifecycle::on_collection_dropped;
pub use restore::RestoreSnapshot;
pub(crate) use restore::on_target_truncated;
pub use view::{CompactionProtection, SnapshotView};

/// The first apply version that supports collection snapshots.
pub(crate) const SINCE: u32 = 10;
/// The first apply version that supports bundles, migrated snapshots, and snapshots of Storage V3 segments.
pub const BUNDLES_SINCE: u32 = 12;

/// Migrated snapshots whose segments are not all known yet, so that garbage collection must spare their whole
/// collection. Keyed by collection, snapshot.
pub(crate) const UNREAD: Table<(i64, i64), store::Present> = Table::new(0x43, "unread snapshot");
/// Keyed by id.
pub(crate) const SNAPSHOTS: Table<i64, store::CollectionSnapshot> = Table::new(0x44, "collection snapshot");
/// Keyed by collection, name.
pub(crate) const NAMES: Table<(i64, String), store::Reference> = Table::new(0x45, "collection snapshot name");
/// Keyed by snapshot.
pub(crate) const DEFINITIONS: Table<i64, store::SnapshotDefinition> = Table::new(0x46, "snapshot's definition");
/// Keyed by snapshot, group, segment. The groups are [`L0_GROUP`], [`DATA_GROUP`] and [`EXCLUDED_GROUP`].
pub(crate) const SNAPSHOT_SEGMENTS: Table<(i64, u8, i64), store::SnapshotSegment> =
    Table::new(0x47, "snapshot's segment");
/// The ids whose files garbage collection must keep. Keyed by segment id or index build id, snapshot.
pub(crate) const HOLDS: Table<(i64, i64), store::Present> = Table::new(0x48, "snapshot's hold");
/// The snapshots that wait for their flush. Keyed by collection, snapshot.
pub(crate) const FLUSHING: Table<(i64, i64), store::SnapshotFlush> = Table::new(0x3e, "flushing snapshot");
/// The progress of snapshots that are being created. Keyed by collection.
pub(crate) const IN_PROGRESS: Table<i64, store::SnapshotProgress> = Table::new(0x49, "snapshot's progress");
/// The snapshots that protect their segments from compaction. Keyed by collection, snapshot.
pub(crate) const PROTECTING: Table<(i64, i64), store::Present> = Table::new(0x4a, "protecting snapshot");
/// Maps the id of a client's pin to its snapshot.
pub(crate) const PINS: Table<i64, store::Reference> = Table::new(0x4b, "snapshot's pin");
/// Keyed by job id, which equals the id of the new collection.
pub(crate) const JOBS: Table<i64, store::RestoreJob> = Table::new(0x4c, "restore job");
/// Keyed by job, task number.
pub(crate) const TASKS: Table<(i64, u64), store::RestoreTask> = Table::new(0x4d, "restore task");
/// The leader's schedule. Keyed by the time of the next step (or [`DUE_NOW`]), snapshot id or job id.
pub(crate) const DUE: Table<(u64, i64), store::Present> = Table::new(0x4e, "due snapshot or restore");
/// Keyed by job id.
pub(crate) const EXPORTS: Table<i64, store::ExportJob> = Table::new(0x4f, "export job");

/// L0 segments. They sort first, so that a restore never exposes a row before the deletes that apply to it.
const L0_GROUP: u8 = 0;
const DATA_GROUP: u8 = 1;
/// Markers for segments that changed during snapshot creation, and did not qualify for the snapshot when it began.
pub(crate) const EXCLUDED_GROUP: u8 = 2;

const DUE_NOW: u64 = 0;
/// Maximum number of segments that one Raft entry copies, plans or purges.
const BATCH_SIZE: usize = 256;
/// A restore fails if its files are not copied within this time, as in Milvus.
const COPY_TIMEOUT_MS: u64 = 24 * 60 * 60 * 1000;
/// How long a finished job is still listed, as in Milvus.
const JOB_RETENTION_MS: u64 = 3 * 60 * 60 * 1000;

type SnapshotResult = Result<SnapshotReply, ApplyError>;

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

    pub(crate) fn unread_key(&self) -> Option<(i64, i64)> {
        (self.is_reading() && self.bundle.is_none()).then_some((self.collection_id, self.id))
    }

    /// Returns the timestamp before which the snapshot contains all inserts and deletes.
    pub fn complete_until_ts(&self) -> u64 {
        self.positions.iter().map(|position| position.timestamp).min().unwrap_or_default()
    }

    pub(crate) fn due_ms(&self) -> Option<u64> {
        if self.is_flushing() {
            return Some(self.created_ms.saturating_add(cut::FLUSH_TIMEOUT_MS));
        }
        if !self.is_ready() && !self.is_reading() {
            return Some(DUE_NOW);
        }
        let expiries = self.pins.iter().map(|pin| pin.expires_ms).chain([self.protected_until_ms]);
        expiries.filter(|end_ms| *end_ms != 0).min()
    }

    pub(crate) fn name_key(&self) -> Option<(i64, String)> {
        let is_listed = self.state() != CollectionSnapshotState::Dropping && self.bundle.is_none();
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
fn save(ctx: &mut CommandContext<'_, '_>, row: &store::CollectionSnapshot) -> io::Result<()> {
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
    row.client_pins().for_each(|pin| PINS.put(ctx.txn, &pin, &reference));
    SNAPSHOTS.put(ctx.txn, &row.id, row);
    emit_changed(ctx, row.collection_id);
    Ok(())
}

fn remove(txn: &mut Txn<'_>, id: i64) -> io::Result<()> {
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
    old.client_pins().for_each(|pin| PINS.delete(txn, &pin));
    SNAPSHOTS.delete(txn, &id);
    Ok(())
}

/// Writes a new or changed job, and schedules its next step.
fn save_job(ctx: &mut CommandContext<'_, '_>, job: &store::RestoreJob) -> io::Result<()> {
    remove_job(ctx.txn, job.id)?;
    DUE.put(ctx.txn, &(job.due_ms(), job.id), &store::Present {});
    JOBS.put(ctx.txn, &job.id, job);
    emit_changed(ctx, job.id);
    Ok(())
}

fn remove_job(txn: &mut Txn<'_>, id: i64) -> io::Result<()> {
    if let Some(old) = JOBS.get(txn, &id)? {
        DUE.delete(txn, &(old.due_ms(), id));
        JOBS.delete(txn, &id);
    }
    Ok(())
}

fn emit_changed(ctx: &mut CommandContext<'_, '_>, collection_id: i64) {
    let event = Event::CollectionSnapshotsChanged { collection_id };
    if !ctx.events.contains(&event) {
        ctx.events.push(event);
    }
}

//! Snapshots of collections, as Milvus 3.0 has them. They have nothing to do with Raft's snapshots of the whole state.
//!
//! A snapshot is a copy of records: the collection's definition, and its segments with their files and indexes. No file
//! is written. Each copy holds the ids that are in the names of its files, and garbage collection deletes no held file.
//! A restore creates a collection, and data nodes copy the files into hidden segments of it.
//!
//! - `command`: the commands; `take`: copies the records; `life`: pins, drops and expiry;
//! - `restore`: a job from its beginning to its end; `copy`: the attempts of its tasks;
//! - `view`: queries for services, for compactions and for garbage collection.

mod command;
mod copy;
mod life;
mod restore;
mod take;
mod view;

use std::io;

use roost_raft::kv::Txn;

use super::context::{CommandContext, Refusal};
use super::event::Event;
use super::table::Table;
use crate::pb::store::{self, CollectionSnapshotState, RestoreStage};

pub use command::{SnapshotCommand, SnapshotReply};
pub use copy::AssignCopy;
pub(super) use life::collection_dropped;
pub use restore::RestoreSnapshot;
pub(super) use restore::target_truncated;
pub use take::CreateSnapshot;
pub(super) use take::segment_changes;
pub use view::{Protection, SnapshotView};

/// The first apply version with snapshots of collections.
pub(super) const SINCE: u32 = 10;

/// Keyed by id.
pub(super) const SNAPSHOTS: Table<i64, store::CollectionSnapshot> = Table::new(0x44, "collection snapshot");
/// Keyed by collection, name.
pub(super) const NAMES: Table<(i64, String), store::Reference> = Table::new(0x45, "collection snapshot name");
/// Keyed by snapshot.
pub(super) const DEFINITIONS: Table<i64, store::SnapshotDefinition> = Table::new(0x46, "snapshot's definition");
/// Keyed by snapshot, group, segment. The groups are [`DELETES`], [`ROWS`] and [`LEFT_OUT`].
pub(super) const MEMBERS: Table<(i64, u8, i64), store::SnapshotSegment> = Table::new(0x47, "snapshot's segment");
/// Keyed by the id of a segment or of an index's build, snapshot.
pub(super) const HOLDS: Table<(i64, i64), store::Present> = Table::new(0x48, "snapshot's hold");
/// Keyed by collection.
pub(super) const TAKING: Table<i64, store::SnapshotProgress> = Table::new(0x49, "snapshot's progress");
/// Keyed by collection, snapshot. Contains the snapshots whose segments must not be merged.
pub(super) const PROTECTING: Table<(i64, i64), store::Present> = Table::new(0x4a, "protecting snapshot");
/// Keyed by id. Contains the pins of clients. Rows refer to the snapshot.
pub(super) const PINS: Table<i64, store::Reference> = Table::new(0x4b, "snapshot's pin");
/// Keyed by id, which is that of the new collection.
pub(super) const JOBS: Table<i64, store::RestoreJob> = Table::new(0x4c, "restore job");
/// Keyed by job, number.
pub(super) const TASKS: Table<(i64, u64), store::RestoreTask> = Table::new(0x4d, "restore task");
/// Keyed by the time of the leader's next step or [`AT_ONCE`], snapshot or job.
pub(super) const DUE: Table<(u64, i64), store::Present> = Table::new(0x4e, "due snapshot or restore");

/// Segments of level 0. They come first, so that a restore never shows a row before the deletes that concern it.
const DELETES: u8 = 0;
const ROWS: u8 = 1;
/// Empty rows for segments that changed while the snapshot was taken, and did not belong to it before.
pub(super) const LEFT_OUT: u8 = 2;

const AT_ONCE: u64 = 0;
/// Maximum number of segments that one entry copies, plans or forgets.
const STEP: usize = 256;
/// A restore fails if its files are not copied within this time, as in Milvus.
const COPY_MS_MAX: u64 = 24 * 60 * 60 * 1000;
/// How long an ended restore is listed, as in Milvus.
const JOB_KEPT_MS: u64 = 3 * 60 * 60 * 1000;

type Answer = Result<SnapshotReply, Refusal>;

impl store::CollectionSnapshot {
    pub fn is_ready(&self) -> bool {
        self.state() == CollectionSnapshotState::Ready
    }

    /// Returns the timestamp before which it has all rows and deletes.
    pub fn complete_until_ts(&self) -> u64 {
        self.positions.iter().map(|position| position.timestamp).min().unwrap_or_default()
    }

    pub(super) fn due_ms(&self) -> Option<u64> {
        if !self.is_ready() {
            return Some(AT_ONCE);
        }
        let ends = self.pins.iter().map(|pin| pin.expires_ms).chain([self.protected_until_ms]);
        ends.filter(|end_ms| *end_ms != 0).min()
    }

    pub(super) fn name_key(&self) -> Option<(i64, String)> {
        (self.state() != CollectionSnapshotState::Dropping).then(|| (self.collection_id, self.name.clone()))
    }

    pub(super) fn client_pins(&self) -> impl Iterator<Item = i64> {
        self.pins.iter().filter(|pin| !pin.of_restore).map(|pin| pin.id)
    }
}

impl store::SnapshotSegment {
    /// Returns the ids under which garbage collection finds its files.
    pub(super) fn held_ids(&self) -> impl Iterator<Item = i64> {
        self.segment.iter().map(|segment| segment.id).chain(self.indexes.iter().map(|built| built.build_id))
    }
}

impl store::RestoreJob {
    pub fn has_ended(&self) -> bool {
        matches!(self.stage(), RestoreStage::Completed | RestoreStage::Failed)
    }

    /// Whether it still reads the snapshot, and so has a pin on it.
    pub(super) fn needs_snapshot(&self) -> bool {
        matches!(self.stage(), RestoreStage::Planning | RestoreStage::Copying)
    }

    pub(super) fn due_ms(&self) -> u64 {
        match self.stage() {
            RestoreStage::Copying => self.begun_ms.saturating_add(COPY_MS_MAX),
            RestoreStage::Completed | RestoreStage::Failed => self.ended_ms.saturating_add(JOB_KEPT_MS),
            _ => AT_ONCE,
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
    if row.protected_until_ms != 0 {
        PROTECTING.put(ctx.txn, &(row.collection_id, row.id), &store::Present {});
    }
    row.client_pins().for_each(|pin| PINS.put(ctx.txn, &pin, &reference));
    SNAPSHOTS.put(ctx.txn, &row.id, row);
    changed(ctx, row.collection_id);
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
    changed(ctx, job.id);
    Ok(())
}

fn remove_job(txn: &mut Txn<'_>, id: i64) -> io::Result<()> {
    if let Some(old) = JOBS.get(txn, &id)? {
        DUE.delete(txn, &(old.due_ms(), id));
        JOBS.delete(txn, &id);
    }
    Ok(())
}

fn changed(ctx: &mut CommandContext<'_, '_>, collection_id: i64) {
    let event = Event::CollectionSnapshotsChanged { collection_id };
    if !ctx.events.contains(&event) {
        ctx.events.push(event);
    }
}

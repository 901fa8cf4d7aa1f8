//! Garbage collection (GC) of unused files and records: its runs, pauses and results.
//!
//! A record is first moved to a table of discarded records, which only GC reads, so no other reader can find it while
//! its files are being deleted. The leader purges the discarded record after the files. A crash can therefore leave
//! records without files, but never orphan files.
//!
//! - `run`: the schedule, the runs and their steps; `pause`: pauses for backups;
//! - `ownership`: which files belong to this cluster, and which scan findings block deletions;
//! - `discard`: finds, discards and purges unused records;
//! - `view`: queries for the leader and for operators.

mod discard;
mod ownership;
mod pause;
mod run;
#[cfg(test)]
mod tests;
mod view;

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::pb::store;
use crate::state::engine::context::{CommandContext, CommandResult};
use crate::state::engine::reply::Reply;
use crate::state::engine::table::Table;

pub(crate) use discard::reset_discard_time;
pub use discard::{DiscardRecords, INDEX_BATCH_SIZE, PurgeRecords, SEGMENT_BATCH_SIZE};
pub(crate) use ownership::first_id;
pub use ownership::{FileOrigin, FileOwnership, ScanFindings, set_first_id};
pub use pause::ActivePause;
pub use run::{GcProgress, GcSchedule, GcStep, HOLD_CLONED, HOLD_RESTORED, hold_after_restore};
pub(crate) use run::{claim_migrated_files, replace_hold, rewind};
pub use view::GarbageView;

pub(crate) const GARBAGE: Table<(), store::Garbage> = Table::new(0xf0, "garbage");
/// Keyed by run id. Contains only the latest runs.
pub(crate) const RUNS: Table<i64, store::GarbageRun> = Table::new(0xf1, "garbage run");
/// Keyed by collection (0 for all collections), ticket.
pub(crate) const PAUSES: Table<(i64, String), store::GarbagePause> = Table::new(0xf2, "garbage pause");
/// Keyed by segment.
pub(crate) const DISCARDED_SEGMENTS: Table<i64, store::DiscardedSegment> = Table::new(0xf3, "discarded segment");
/// Keyed by collection, partition, segment.
pub(crate) const COLLECTION_DISCARDED: Table<(i64, i64, i64), store::Present> =
    Table::new(0xf4, "collection's discarded segment");
/// Keyed by segment, index. Contains only indexes that were discarded separately from their segment.
pub(crate) const DISCARDED_INDEXES: Table<(i64, i64), store::DiscardedIndex> = Table::new(0xf5, "discarded index");
pub(crate) const OWNERSHIP: Table<(), store::GarbageOwnership> = Table::new(0xf6, "garbage ownership");

/// The first apply version that tracks file ownership, and that keeps the rows of unfinished runs.
const OWNERSHIP_SINCE: u32 = 10;

/// The Raft log stores variants by index: only append variants, never reorder, change or remove them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GarbageCommand {
    /// Ends a pause. Ending a missing pause succeeds.
    Resume {
        /// 0 means all collections.
        collection_id: i64,
        ticket: String,
    },
    /// Pauses file deletion for a collection. `ticket` names the pause, as in Milvus; each ticket is independent.
    Pause {
        /// 0 means all collections.
        collection_id: i64,
        ticket: String,
        for_ms: u64,
    },
    /// An operator requests an immediate run. A dry run deletes nothing.
    Request {
        dry: bool,
    },
    /// Blocks all deletions until an operator has reviewed a dry run and releases the hold.
    Hold {
        reason: String,
    },
    /// An operator allows deletions again. Rejected before a dry run has completed.
    Release,
    /// The leader starts the next run, or resumes the previous leader's run.
    Begin(GcSchedule),
    /// The leader reports progress, and requests permission to delete the next batch of files.
    Step(GcStep),
    /// The leader has finished a run.
    End {
        run: i64,
        progress: GcProgress,
    },
    Discard(DiscardRecords),
    Purge(PurgeRecords),
    /// Reports a run's comparison of the records with the object store. Puts GC on hold if deleting is unsafe.
    RecordFindings(ScanFindings),
    /// Like `Release`, but also takes ownership of the files from other clusters that the last dry run found.
    Adopt,
    /// Reports how many object keys a run's scan skipped because they are not valid file names.
    Skipped {
        run: i64,
        keys: u64,
        examples: Vec<String>,
    },
    /// Replaces the list of segments whose manifests a scan could not decode. Each has the reason.
    DamagedManifests(Vec<(i64, String)>),
}

/// Variants are stored by index: only append them, never reorder, change or remove them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GarbageReply {
    Done,
    /// The id of the requested run.
    Requested {
        run: i64,
    },
    /// `None` if no run is due.
    Begun {
        run: Option<i64>,
    },
    /// The leader may delete the files of this step.
    Proceed,
    /// A collection of this step is paused.
    Paused,
    /// The leader must stop the run.
    Stop,
    /// Numbers of records that were discarded.
    Discarded {
        segments: u32,
        indexes: u32,
    },
}

impl GarbageCommand {
    /// Returns the name for metrics and traces.
    pub fn name(&self) -> &'static str {
        match self {
            GarbageCommand::Resume { .. } => "resume_garbage_collection",
            GarbageCommand::Pause { .. } => "pause_garbage_collection",
            GarbageCommand::Request { .. } => "request_garbage_run",
            GarbageCommand::Hold { .. } => "hold_garbage_collection",
            GarbageCommand::Release => "release_garbage_collection",
            GarbageCommand::Begin(_) => "begin_garbage_run",
            GarbageCommand::Step(_) => "step_garbage_run",
            GarbageCommand::End { .. } => "end_garbage_run",
            GarbageCommand::Discard(_) => "discard_records",
            GarbageCommand::Purge(_) => "forget_records",
            GarbageCommand::RecordFindings(_) => "report_garbage_findings",
            GarbageCommand::Adopt => "adopt_foreign_files",
            GarbageCommand::Skipped { .. } => "report_odd_keys",
            GarbageCommand::DamagedManifests(_) => "report_damaged_manifests",
        }
    }

    pub(crate) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> CommandResult {
        match self {
            GarbageCommand::Resume { collection_id, ticket } => pause::resume(ctx, *collection_id, ticket),
            GarbageCommand::Pause { collection_id, ticket, for_ms } => {
                pause::pause(ctx, *collection_id, ticket, *for_ms)
            }
            GarbageCommand::Request { dry } => run::request_run(ctx, *dry),
            GarbageCommand::Hold { reason } => run::hold(ctx, reason),
            GarbageCommand::Release => run::release(ctx),
            GarbageCommand::Begin(schedule) => run::begin(ctx, *schedule),
            GarbageCommand::Step(step) => run::step(ctx, step),
            GarbageCommand::End { run, progress } => run::end(ctx, *run, progress),
            GarbageCommand::Discard(command) => command.apply(ctx),
            GarbageCommand::Purge(command) => command.apply(ctx),
            GarbageCommand::RecordFindings(findings) => ownership::record_findings(ctx, findings),
            GarbageCommand::Adopt => ownership::adopt(ctx),
            GarbageCommand::Skipped { run, keys, examples } => run::record_skipped(ctx, *run, *keys, examples),
            GarbageCommand::DamagedManifests(segments) => ownership::record_damaged_manifests(ctx, segments),
        }
        .map(Reply::Garbage)
    }
}

/// Escapes strings, because they come from clients.
impl fmt::Display for GarbageCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            GarbageCommand::Resume { collection_id, ticket } => {
                write!(f, "resume garbage collection collection={collection_id} ticket={}", ticket.escape_debug())
            }
            GarbageCommand::Pause { collection_id, ticket, for_ms } => {
                let ticket = ticket.escape_debug();
                write!(f, "pause garbage collection collection={collection_id} ticket={ticket} ms={for_ms}")
            }
            GarbageCommand::Request { dry } => write!(f, "request garbage run dry={dry}"),
            GarbageCommand::Hold { reason } => write!(f, "hold garbage collection: {}", reason.escape_debug()),
            GarbageCommand::Release => write!(f, "release garbage collection"),
            GarbageCommand::RecordFindings(ScanFindings { run, missing_files, foreign_files, .. }) => {
                write!(f, "garbage run {run} found missing={missing_files} foreign={foreign_files}")
            }
            GarbageCommand::Adopt => write!(f, "adopt foreign files"),
            GarbageCommand::Skipped { run, keys, .. } => write!(f, "garbage run {run} skipped keys={keys}"),
            GarbageCommand::DamagedManifests(segments) => write!(f, "report damaged manifests={}", segments.len()),
            GarbageCommand::Begin(_) => write!(f, "begin garbage run"),
            GarbageCommand::Step(GcStep { run, progress, .. }) => write!(f, "step garbage run {run}: {progress}"),
            GarbageCommand::End { run, progress } => write!(f, "end garbage run {run}: {progress}"),
            GarbageCommand::Discard(DiscardRecords { segments, indexes, .. }) => {
                write!(f, "discard segments={segments:?} indexes={indexes:?}")
            }
            GarbageCommand::Purge(PurgeRecords { segments, indexes, vchannels }) => {
                write!(f, "forget segments={segments:?} indexes={indexes:?} vchannels={}", vchannels.len())
            }
        }
    }
}

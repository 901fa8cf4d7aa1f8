//! The deletion of files and records that are no longer needed: its runs, pauses and results.
//!
//! A record is first moved from its own table to a table of discarded records, which only garbage collection reads. So
//! no reader can find it again while its files are being deleted. After the files, the leader deletes the discarded
//! record. A crash therefore leaves records without files, and never unknown files.
//!
//! - `run`: the schedule, the runs and their steps; `pause`: pauses for backups;
//! - `ownership`: which files are this cluster's, and what forbids deletions;
//! - `discard`: which records are unused, and their way out of the state;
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

use super::context::{CommandContext, Outcome};
use super::reply::Reply;
use super::table::Table;
use crate::pb::store;

pub(super) use discard::discarded_anew;
pub use discard::{Discard, Forget, INDEXES_AT_ONCE, SEGMENTS_AT_ONCE};
pub(super) use ownership::first_id;
pub use ownership::{Findings, Origin, Ownership, begin_at};
pub use run::{Progress, RESTORED, Schedule, Step, TWIN, hold_back};
pub(super) use run::{hold_anew, rewind, take_over};
pub use view::GarbageView;

pub(super) const GARBAGE: Table<(), store::Garbage> = Table::new(0xf0, "garbage");
/// Keyed by number. Contains only the latest runs.
pub(super) const RUNS: Table<i64, store::GarbageRun> = Table::new(0xf1, "garbage run");
/// Keyed by collection or 0 for all, ticket.
pub(super) const PAUSES: Table<(i64, String), store::GarbagePause> = Table::new(0xf2, "garbage pause");
/// Keyed by segment.
pub(super) const DISCARDED_SEGMENTS: Table<i64, store::DiscardedSegment> = Table::new(0xf3, "discarded segment");
/// Keyed by collection, partition, segment.
pub(super) const COLLECTION_DISCARDED: Table<(i64, i64, i64), store::Present> =
    Table::new(0xf4, "collection's discarded segment");
/// Keyed by segment, index. Contains only indexes whose segments have their own records.
pub(super) const DISCARDED_INDEXES: Table<(i64, i64), store::DiscardedIndex> = Table::new(0xf5, "discarded index");
pub(super) const OWNERSHIP: Table<(), store::GarbageOwnership> = Table::new(0xf6, "garbage ownership");

/// The first apply version that knows which files are its own, and that keeps the rows of open runs.
const GUARDED_SINCE: u32 = 10;

/// The log stores variants by index: only append variants, never reorder, change or remove them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GarbageCommand {
    /// Ends a pause. Ending a missing pause succeeds.
    Resume {
        /// 0: the pause of all collections.
        collection_id: i64,
        ticket: String,
    },
    /// Stops all deletions of a collection for some time. Pauses with different tickets are independent.
    Pause {
        /// 0: all collections.
        collection_id: i64,
        ticket: String,
        for_ms: u64,
    },
    /// An operator requests a run at once. A dry run deletes nothing.
    Ask {
        dry: bool,
    },
    /// Stops all deletions until an operator has seen a dry run and releases them.
    Hold {
        reason: String,
    },
    /// An operator allows deletions again. Rejected before a dry run has completed.
    Release,
    /// The leader begins the next run, or continues that of a previous leader.
    Begin(Schedule),
    Step(Step),
    /// The leader has finished a run.
    End {
        run: i64,
        progress: Progress,
    },
    Discard(Discard),
    Forget(Forget),
    /// A run has compared the records with the object store. Holds deletions back if the findings forbid them.
    Found(Findings),
    /// Like `Release`, and the foreign files that the last dry run has found become this cluster's.
    Adopt,
    /// A run's scan has skipped so many keys, because they are no file names.
    Skipped {
        run: i64,
        keys: u64,
        examples: Vec<String>,
    },
}

/// Variants are stored by index: only append them, never reorder, change or remove them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GarbageReply {
    Done,
    /// The number of the requested run.
    Asked {
        run: i64,
    },
    /// `None` if no run is due.
    Begun {
        run: Option<i64>,
    },
    /// The leader may delete the files of this step.
    Go,
    /// A collection of this step is paused.
    Paused,
    /// The run must end.
    Over,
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
            GarbageCommand::Ask { .. } => "request_garbage_run",
            GarbageCommand::Hold { .. } => "hold_garbage_collection",
            GarbageCommand::Release => "release_garbage_collection",
            GarbageCommand::Begin(_) => "begin_garbage_run",
            GarbageCommand::Step(_) => "step_garbage_run",
            GarbageCommand::End { .. } => "end_garbage_run",
            GarbageCommand::Discard(_) => "discard_records",
            GarbageCommand::Forget(_) => "forget_records",
            GarbageCommand::Found(_) => "report_garbage_findings",
            GarbageCommand::Adopt => "adopt_foreign_files",
            GarbageCommand::Skipped { .. } => "report_odd_keys",
        }
    }

    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Outcome {
        match self {
            GarbageCommand::Resume { collection_id, ticket } => pause::resume(ctx, *collection_id, ticket),
            GarbageCommand::Pause { collection_id, ticket, for_ms } => {
                pause::pause(ctx, *collection_id, ticket, *for_ms)
            }
            GarbageCommand::Ask { dry } => run::ask(ctx, *dry),
            GarbageCommand::Hold { reason } => run::hold(ctx, reason),
            GarbageCommand::Release => run::release(ctx),
            GarbageCommand::Begin(schedule) => run::begin(ctx, *schedule),
            GarbageCommand::Step(step) => run::step(ctx, step),
            GarbageCommand::End { run, progress } => run::end(ctx, *run, progress),
            GarbageCommand::Discard(command) => command.apply(ctx),
            GarbageCommand::Forget(command) => command.apply(ctx),
            GarbageCommand::Found(findings) => ownership::found(ctx, findings),
            GarbageCommand::Adopt => ownership::adopt(ctx),
            GarbageCommand::Skipped { run, keys, examples } => run::skipped(ctx, *run, *keys, examples),
        }
        .map(Reply::Garbage)
    }
}

/// Escapes the texts, because they come from clients.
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
            GarbageCommand::Ask { dry } => write!(f, "request garbage run dry={dry}"),
            GarbageCommand::Hold { reason } => write!(f, "hold garbage collection: {}", reason.escape_debug()),
            GarbageCommand::Release => write!(f, "release garbage collection"),
            GarbageCommand::Found(Findings { run, missing_files, foreign_files, .. }) => {
                write!(f, "garbage run {run} found missing={missing_files} foreign={foreign_files}")
            }
            GarbageCommand::Adopt => write!(f, "adopt foreign files"),
            GarbageCommand::Skipped { run, keys, .. } => write!(f, "garbage run {run} skipped keys={keys}"),
            GarbageCommand::Begin(_) => write!(f, "begin garbage run"),
            GarbageCommand::Step(Step { run, progress, .. }) => write!(f, "step garbage run {run}: {progress}"),
            GarbageCommand::End { run, progress } => write!(f, "end garbage run {run}: {progress}"),
            GarbageCommand::Discard(Discard { segments, indexes, .. }) => {
                write!(f, "discard segments={segments:?} indexes={indexes:?}")
            }
            GarbageCommand::Forget(Forget { segments, indexes, vchannels }) => {
                write!(f, "forget segments={segments:?} indexes={indexes:?} vchannels={}", vchannels.len())
            }
        }
    }
}

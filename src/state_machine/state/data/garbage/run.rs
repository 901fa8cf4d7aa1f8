//! Schedules garbage collection (GC) runs. The leader starts a run, proposes a step before each batch of deletions, and
//! ends the run. A run is open until it ends, and a new leader resumes its predecessor's run.
//!
//! A hold blocks deletions until an operator has reviewed a dry run and releases it; `held` stores its reason. A hold
//! is necessary whenever the object store may contain files that are still needed but have no metadata.

use std::fmt;
use std::io;

use roost_machine::kv::{Read, Txn};
use serde::{Deserialize, Serialize};

use super::{GARBAGE, GarbageReply, OWNERSHIP_SINCE, RUNS, ownership, pause};
use crate::error::Rejection;
use crate::pb::store::{self, GarbageRunState};
use crate::state::DEFAULT_DATABASE_ID;
use crate::state::cluster::backup;
use crate::state::engine::context::{ApplyError, CommandContext};
use crate::state::engine::event::Event;
use crate::state::engine::limits::test_scaled;
use crate::state::engine::tables::{CLOCK, DATABASES};

/// The hold reason when a clone of this cluster is detected. It overrides any other reason, keeps all backups, and
/// starts a new backup series.
pub const HOLD_CLONED: &str =
    "another cluster writes this one's marker: one of the two runs on a copy of the other's disks";
/// The first apply version in which [`HOLD_CLONED`] overrides other holds.
const CLONE_PRIORITY_SINCE: u32 = 11;
const RETAINED_RUNS: i64 = 100;
/// Maximum number of requested runs that have not ended.
const MAX_OPEN_RUNS: usize = 8;
/// Limits on the errors and example files stored per run, and on the length of each.
const MAX_ERRORS: usize = 10;
const MAX_EXAMPLES: usize = 100;
const MAX_TEXT_BYTES: usize = 500;
/// A step is guaranteed to be over after this time, because the leader aborts it earlier.
const STEP_TIMEOUT_MS: u64 = 60_000;
/// The leader of a new cluster sets up garbage collection within this time.
const SETUP_WINDOW_MS: u64 = 10 * 60 * 1000;

/// The reason after a restore, for [`hold_after_restore`]: files that are newer than the backup have no records.
pub const HOLD_RESTORED: &str = "the cluster was restored from a backup";
/// The reason for a cluster that predates garbage collection, whose files were not always recorded.
const HOLD_PREDATES_GC: &str = "the cluster was created by a version that did not record all files";

/// The leader's intervals between runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GcSchedule {
    pub interval_ms: u64,
    /// The interval between runs that also scan for orphan files.
    pub scan_interval_ms: u64,
}

/// What a run has done since its last report.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GcProgress {
    pub files: u64,
    pub bytes: u64,
    pub failed_files: u64,
    pub segments: u64,
    pub indexes: u64,
    pub errors: Vec<String>,
    pub examples: Vec<String>,
}

/// Reports progress, and announces that the leader will delete files now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GcStep {
    pub run: i64,
    pub progress: GcProgress,
    /// The collections that own the files, with 0 for an unknown owner. Empty if this step deletes nothing.
    pub collections: Vec<i64>,
}

impl GcProgress {
    pub fn add_error(&mut self, error: impl fmt::Display) {
        push_bounded(&mut self.errors, MAX_ERRORS, &error.to_string());
    }

    /// Records the name of a file that a dry run would delete, up to `MAX_EXAMPLES`.
    pub fn add_example(&mut self, file: &str) {
        push_bounded(&mut self.examples, MAX_EXAMPLES, file);
    }

    fn add_to(&self, run: &mut store::GarbageRun) {
        run.files = run.files.saturating_add(self.files);
        run.bytes = run.bytes.saturating_add(self.bytes);
        run.failed_files = run.failed_files.saturating_add(self.failed_files);
        run.segments = run.segments.saturating_add(self.segments);
        run.indexes = run.indexes.saturating_add(self.indexes);
        self.errors.iter().for_each(|error| push_bounded(&mut run.errors, MAX_ERRORS, error));
        self.examples.iter().for_each(|file| push_bounded(&mut run.examples, MAX_EXAMPLES, file));
    }
}

impl fmt::Display for GcProgress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let GcProgress { files, failed_files, segments, indexes, .. } = self;
        write!(f, "files={files} failed={failed_files} segments={segments} indexes={indexes}")
    }
}

pub(super) fn push_bounded(texts: &mut Vec<String>, limit: usize, text: &str) {
    let text = truncate(text);
    if texts.len() < limit && !texts.contains(&text) {
        texts.push(text);
    }
}

pub(super) fn truncate(text: &str) -> String {
    let end = (0..=MAX_TEXT_BYTES.min(text.len())).rev().find(|end| text.is_char_boundary(*end));
    text.get(..end.unwrap_or(0)).unwrap_or_default().to_owned()
}

/// Returns the GC state, or its initial value, in which files older than the cluster count as foreign.
pub(super) fn load(ctx: &CommandContext<'_, '_>) -> io::Result<store::Garbage> {
    if let Some(row) = GARBAGE.get(ctx.txn, &())? {
        return Ok(row);
    }
    let created_ms = DATABASES.get(ctx.txn, &DEFAULT_DATABASE_ID)?.map_or(0, |row| row.created_utc_ms());
    let now_ms = ctx.now_ms;
    let mut row =
        store::Garbage { last_run_ms: now_ms, last_scan_ms: now_ms, since_ms: created_ms, ..store::Garbage::default() };
    if now_ms.saturating_sub(created_ms) > SETUP_WINDOW_MS {
        set_hold(&mut row, HOLD_PREDATES_GC, now_ms);
    }
    Ok(row)
}

pub(super) fn save(ctx: &mut CommandContext<'_, '_>, row: &store::Garbage) {
    GARBAGE.put(ctx.txn, &(), row);
    ctx.events.push(Event::GarbageChanged);
}

pub(super) fn set_hold(row: &mut store::Garbage, reason: &str, now_ms: u64) {
    row.held = truncate(reason);
    row.held_at_ms = now_ms;
    row.reviewed = false;
}

/// Puts GC on hold in a cluster restored from a backup, because the original cluster may still use the files. Must be
/// called after the id counter is advanced, because the next id is recorded as the new cluster's first.
pub fn hold_after_restore(txn: &mut Txn<'_>, reason: &str) -> io::Result<()> {
    let now_ms = CLOCK.get_or_default(txn, &())?.now_ms;
    let mut row = GARBAGE.get_or_default(txn, &())?;
    set_hold(&mut row, reason, now_ms);
    (row.step_until_ms, row.last_run_ms, row.last_scan_ms) = (0, now_ms, now_ms);
    GARBAGE.put(txn, &(), &row);
    ownership::reset(txn)
}

/// Puts GC on hold, replacing any earlier reason and review.
pub(crate) fn replace_hold(ctx: &mut CommandContext<'_, '_>, reason: &str) -> io::Result<()> {
    let mut row = load(ctx)?;
    set_hold(&mut row, reason, ctx.now_ms);
    save(ctx, &row);
    Ok(())
}

/// Adjusts to a clock rewind to `to_ms`. Last-run times in the future are cleared, and pauses keep their duration.
pub(crate) fn rewind(ctx: &mut CommandContext<'_, '_>, to_ms: u64) -> io::Result<()> {
    pause::rewind(ctx, to_ms)?;
    let Some(mut row) = GARBAGE.get(ctx.txn, &())? else { return Ok(()) };
    for last_ms in [&mut row.last_run_ms, &mut row.last_scan_ms].into_iter().filter(|last_ms| **last_ms > to_ms) {
        *last_ms = 0;
    }
    row.held_at_ms = row.held_at_ms.min(to_ms);
    row.step_until_ms = row.step_until_ms.min(to_ms.saturating_add(STEP_TIMEOUT_MS));
    save(ctx, &row);
    Ok(())
}

/// Takes ownership of a migrated cluster's files: those with ids below `below_id`, written up to `until_ms`.
pub(crate) fn claim_migrated_files(ctx: &mut CommandContext<'_, '_>, below_id: i64, until_ms: u64) -> io::Result<()> {
    let row = store::Garbage { since_ms: 0, ..load(ctx)? };
    GARBAGE.put(ctx.txn, &(), &row);
    ownership::claim(ctx.txn, below_id, until_ms);
    Ok(())
}

pub(super) fn hold(ctx: &mut CommandContext<'_, '_>, reason: &str) -> Result<GarbageReply, ApplyError> {
    if reason.is_empty() {
        return Err(Rejection::invalid("a reason is needed to hold garbage collection back").into());
    }
    let mut row = load(ctx)?;
    let now_ms = ctx.now_ms;
    let overrides = reason == HOLD_CLONED && row.held != HOLD_CLONED && ctx.apply_version >= CLONE_PRIORITY_SINCE;
    if row.held.is_empty() || overrides {
        set_hold(&mut row, reason, now_ms);
    }
    if overrides {
        backup::retire_series(ctx.txn)?;
    }
    save(ctx, &row);
    Ok(GarbageReply::Done)
}

pub(super) fn release(ctx: &mut CommandContext<'_, '_>) -> Result<GarbageReply, ApplyError> {
    let mut row = load(ctx)?;
    if row.held.is_empty() {
        return Ok(GarbageReply::Done);
    }
    if !row.reviewed {
        let detail = format!("garbage collection is held back because {}: look at a dry run first", row.held);
        return Err(Rejection::invalid(detail).into());
    }
    if ctx.apply_version >= OWNERSHIP_SINCE {
        ownership::acknowledge(ctx)?;
        // The dry run may be old, so the next run compares the records with the store again.
        row.last_scan_ms = 0;
    } else {
        row.since_ms = 0;
    }
    (row.held, row.held_at_ms, row.reviewed) = (String::new(), 0, false);
    save(ctx, &row);
    Ok(GarbageReply::Done)
}

pub(super) fn request_run(ctx: &mut CommandContext<'_, '_>, dry: bool) -> Result<GarbageReply, ApplyError> {
    let mut row = load(ctx)?;
    if !dry && !row.held.is_empty() {
        let detail = format!("garbage collection is held back because {}: request a dry run", row.held);
        return Err(Rejection::invalid(detail).into());
    }
    if row.open.len() >= test_scaled(MAX_OPEN_RUNS) {
        let detail = format!("{MAX_OPEN_RUNS} runs of garbage collection have not ended yet");
        return Err(Rejection::QuotaExceeded { detail }.into());
    }
    let run = add_run(ctx, &mut row, dry, true)?;
    save(ctx, &row);
    Ok(GarbageReply::Requested { run })
}

/// Adds a pending run and returns its id.
fn add_run(ctx: &mut CommandContext<'_, '_>, row: &mut store::Garbage, dry: bool, scan: bool) -> io::Result<i64> {
    row.last_run = row.last_run.saturating_add(1);
    let id = row.last_run;
    row.open.push(id);
    let state = GarbageRunState::Pending.into();
    let run = store::GarbageRun { id, state, dry, scan, created_ms: ctx.now_ms, ..store::GarbageRun::default() };
    RUNS.put(ctx.txn, &id, &run);
    delete_old_runs(ctx, row)?;
    Ok(id)
}

/// Deletes the rows of ended runs that are not among the latest.
fn delete_old_runs(ctx: &mut CommandContext<'_, '_>, row: &store::Garbage) -> io::Result<()> {
    let cutoff = row.last_run.saturating_sub(test_scaled(RETAINED_RUNS));
    if ctx.apply_version < OWNERSHIP_SINCE {
        return RUNS.delete_if_exists(ctx.txn, &cutoff);
    }
    // The scan is short: the only runs left below the cutoff are those that were still open at the previous call.
    let old = RUNS.keys(ctx.txn, &0, &cutoff.max(0).saturating_add(1), usize::MAX)?;
    old.iter().filter(|id| !row.open.contains(id)).for_each(|id| RUNS.delete(ctx.txn, id));
    Ok(())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NextRun {
    Nothing,
    /// A pending or running run.
    Open(i64),
    Scheduled {
        scan: bool,
    },
}

fn next_run(read: &dyn Read, row: &store::Garbage, schedule: GcSchedule, now_ms: u64) -> io::Result<NextRun> {
    let may_delete = row.held.is_empty() && !pause::is_all_paused(read, now_ms)?;
    for id in &row.open {
        let run = RUNS.get_or_default(read, id)?;
        if run.state() == GarbageRunState::Running || run.dry || may_delete {
            return Ok(NextRun::Open(*id));
        }
    }
    let is_due = |last_ms: u64, interval_ms: u64| now_ms.saturating_sub(last_ms) >= interval_ms;
    if may_delete && row.open.is_empty() && is_due(row.last_run_ms, schedule.interval_ms) {
        Ok(NextRun::Scheduled { scan: is_due(row.last_scan_ms, schedule.scan_interval_ms) })
    } else {
        Ok(NextRun::Nothing)
    }
}

/// Whether the leader should propose [`super::GarbageCommand::Begin`].
pub(super) fn is_due(read: &dyn Read, schedule: GcSchedule, now_ms: u64) -> io::Result<bool> {
    match GARBAGE.get(read, &())? {
        Some(row) => Ok(next_run(read, &row, schedule, now_ms)? != NextRun::Nothing),
        None => Ok(true),
    }
}

pub(super) fn begin(ctx: &mut CommandContext<'_, '_>, schedule: GcSchedule) -> Result<GarbageReply, ApplyError> {
    let mut row = load(ctx)?;
    let mut next = next_run(ctx.txn, &row, schedule, ctx.now_ms)?;
    // Apply version 9 could delete the row of an open run. No node ever applied an entry that selected such a run, so
    // dropping its id here, and only here, does not change the result of any earlier entry.
    while let NextRun::Open(id) = next
        && RUNS.get(ctx.txn, &id)?.is_none()
    {
        row.open.retain(|open| *open != id);
        next = next_run(ctx.txn, &row, schedule, ctx.now_ms)?;
    }
    let id = match next {
        NextRun::Nothing => {
            save(ctx, &row);
            return Ok(GarbageReply::Begun { run: None });
        }
        NextRun::Open(id) => id,
        NextRun::Scheduled { scan } => add_run(ctx, &mut row, false, scan)?,
    };
    let mut run = RUNS.get(ctx.txn, &id)?.ok_or_else(|| RUNS.missing(&id))?;
    if run.state() == GarbageRunState::Pending {
        run.set_state(GarbageRunState::Running);
        run.started_ms = ctx.now_ms;
        RUNS.put(ctx.txn, &id, &run);
    }
    if !run.dry {
        row.last_run_ms = ctx.now_ms;
        row.last_scan_ms = if run.scan { ctx.now_ms } else { row.last_scan_ms };
    }
    save(ctx, &row);
    Ok(GarbageReply::Begun { run: Some(id) })
}

pub(super) fn step(ctx: &mut CommandContext<'_, '_>, command: &GcStep) -> Result<GarbageReply, ApplyError> {
    let mut row = load(ctx)?;
    let is_running = |run: &store::GarbageRun| run.state() == GarbageRunState::Running;
    let Some(mut run) = RUNS.get(ctx.txn, &command.run)?.filter(is_running) else { return Ok(GarbageReply::Stop) };
    command.progress.add_to(&mut run);
    RUNS.put(ctx.txn, &run.id, &run);
    (row.step, row.step_until_ms) = (row.step.saturating_add(1), 0);
    let mut reply = GarbageReply::Proceed;
    for collection_id in &command.collections {
        if run.dry || !row.held.is_empty() {
            reply = GarbageReply::Stop;
            break;
        }
        if pause::is_paused(ctx.txn, *collection_id, ctx.now_ms)? {
            reply = GarbageReply::Paused;
            break;
        }
    }
    if reply == GarbageReply::Proceed && !command.collections.is_empty() {
        row.step_until_ms = ctx.now_ms.saturating_add(STEP_TIMEOUT_MS);
    }
    GARBAGE.put(ctx.txn, &(), &row);
    Ok(reply)
}

/// Records the object keys that a scan could not parse. Replaces an earlier count, since a new leader scans again.
pub(super) fn record_skipped(
    ctx: &mut CommandContext<'_, '_>,
    id: i64,
    odd_keys: u64,
    examples: &[String],
) -> Result<GarbageReply, ApplyError> {
    let Some(run) = RUNS.get(ctx.txn, &id)?.filter(|run| run.ended_ms == 0) else { return Ok(GarbageReply::Stop) };
    let odd_examples = examples.iter().take(MAX_EXAMPLES).map(|key| truncate(key)).collect();
    RUNS.put(ctx.txn, &id, &store::GarbageRun { odd_keys, odd_examples, ..run });
    Ok(GarbageReply::Done)
}

pub(super) fn end(
    ctx: &mut CommandContext<'_, '_>,
    id: i64,
    progress: &GcProgress,
) -> Result<GarbageReply, ApplyError> {
    let mut row = load(ctx)?;
    let Some(mut run) = RUNS.get(ctx.txn, &id)?.filter(|run| run.ended_ms == 0) else { return Ok(GarbageReply::Done) };
    progress.add_to(&mut run);
    let succeeded = run.failed_files == 0 && run.errors.is_empty();
    run.set_state(if succeeded { GarbageRunState::Completed } else { GarbageRunState::PartiallyFailed });
    run.ended_ms = ctx.now_ms;
    RUNS.put(ctx.txn, &id, &run);
    row.open.retain(|open| *open != id);
    (row.step, row.step_until_ms) = (row.step.saturating_add(1), 0);
    // A review needs a dry run that finished without errors and started after the hold was set.
    if run.dry && succeeded && !row.held.is_empty() && run.started_ms >= row.held_at_ms {
        row.reviewed = true;
    }
    if ctx.apply_version >= OWNERSHIP_SINCE && !run.dry {
        if succeeded {
            row.completed_ms = ctx.now_ms;
        } else if run.scan && run.findings.is_none() {
            // This run did not finish its scan, so the next run must scan before it deletes any files.
            row.last_scan_ms = 0;
        }
    }
    save(ctx, &row);
    Ok(GarbageReply::Done)
}

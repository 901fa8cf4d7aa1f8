//! The schedule of garbage collection. The leader begins a run, announces each step, and ends the run. A new leader
//! continues the run of its predecessor.
//!
//! Deletions can be held back until an operator has seen a dry run and releases them. This is necessary whenever the
//! object store may contain files that the state does not know, although they are needed.

use std::fmt;
use std::io;

use roost_raft::kv::{Read, Txn};
use serde::{Deserialize, Serialize};

use super::{GARBAGE, GUARDED_SINCE, GarbageReply, RUNS, ownership, pause};
use crate::error::Rejection;
use crate::pb::store::{self, GarbageRunState};
use crate::state::context::{CommandContext, Refusal};
use crate::state::event::Event;
use crate::state::limits::scaled;
use crate::state::tables::{CLOCK, DATABASES};
use crate::state::{DEFAULT_DATABASE_ID, backup};

/// The reason of a hold that also keeps all backups. It replaces any other reason, and begins a new series.
pub const TWIN: &str = "another cluster writes this one's marker: one of the two runs on a copy of the other's disks";
const TWIN_FIRST_SINCE: u32 = 11;
/// Number of runs that are kept.
const KEPT_RUNS: i64 = 100;
/// Maximum number of requested runs that have not ended.
const MAX_OPEN_RUNS: usize = 8;
/// Maximum number of errors and of example files of a run, and the length of each.
const MAX_ERRORS: usize = 10;
const MAX_EXAMPLES: usize = 100;
const MAX_TEXT_BYTES: usize = 500;
/// A step is certainly over after this time. The leader stops a step earlier.
const STEP_MS: u64 = 60_000;
/// The leader of a new cluster sets up garbage collection within this time.
const SETUP_MS: u64 = 10 * 60 * 1000;

/// The reason after a restore, for [`hold_back`]: files that are newer than the backup have no records.
pub const RESTORED: &str = "the cluster was restored from a backup";
/// The reason in a cluster that is older than garbage collection: its files were not always recorded.
const OLDER: &str = "the cluster was created by a version that did not record all files";

/// The leader's intervals between runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schedule {
    pub interval_ms: u64,
    /// Between runs that also search for files without records.
    pub scan_interval_ms: u64,
}

/// What a run has done since its last report.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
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
pub struct Step {
    pub run: i64,
    pub progress: Progress,
    /// The collections that own the files; 0: an unknown one. Empty: nothing will be deleted now.
    pub collections: Vec<i64>,
}

impl Progress {
    /// Records an error, unless there are many already.
    pub fn fail(&mut self, error: impl fmt::Display) {
        add_text(&mut self.errors, MAX_ERRORS, &error.to_string());
    }

    /// Records the name of a file that a dry run would delete, unless there are many already.
    pub fn show(&mut self, file: &str) {
        add_text(&mut self.examples, MAX_EXAMPLES, file);
    }

    fn add_to(&self, run: &mut store::GarbageRun) {
        run.files = run.files.saturating_add(self.files);
        run.bytes = run.bytes.saturating_add(self.bytes);
        run.failed_files = run.failed_files.saturating_add(self.failed_files);
        run.segments = run.segments.saturating_add(self.segments);
        run.indexes = run.indexes.saturating_add(self.indexes);
        self.errors.iter().for_each(|error| add_text(&mut run.errors, MAX_ERRORS, error));
        self.examples.iter().for_each(|file| add_text(&mut run.examples, MAX_EXAMPLES, file));
    }
}

impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Progress { files, failed_files, segments, indexes, .. } = self;
        write!(f, "files={files} failed={failed_files} segments={segments} indexes={indexes}")
    }
}

pub(super) fn add_text(texts: &mut Vec<String>, most: usize, text: &str) {
    let text = shortened(text);
    if texts.len() < most && !texts.contains(&text) {
        texts.push(text);
    }
}

pub(super) fn shortened(text: &str) -> String {
    let end = (0..=MAX_TEXT_BYTES.min(text.len())).rev().find(|end| text.is_char_boundary(*end));
    text.get(..end.unwrap_or(0)).unwrap_or_default().to_owned()
}

/// Returns the row, or the first one. Files from before the cluster's creation cannot be its own.
pub(super) fn load(ctx: &CommandContext<'_, '_>) -> io::Result<store::Garbage> {
    if let Some(row) = GARBAGE.get(ctx.txn, &())? {
        return Ok(row);
    }
    let created_ms = DATABASES.get(ctx.txn, &DEFAULT_DATABASE_ID)?.map_or(0, |row| row.created_utc_ms());
    let now_ms = ctx.now_ms;
    let mut row =
        store::Garbage { last_run_ms: now_ms, last_scan_ms: now_ms, since_ms: created_ms, ..store::Garbage::default() };
    if now_ms.saturating_sub(created_ms) > SETUP_MS {
        set_held(&mut row, OLDER, now_ms);
    }
    Ok(row)
}

pub(super) fn save(ctx: &mut CommandContext<'_, '_>, row: &store::Garbage) {
    GARBAGE.put(ctx.txn, &(), row);
    ctx.events.push(Event::GarbageChanged);
}

pub(super) fn set_held(row: &mut store::Garbage, reason: &str, now_ms: u64) {
    row.held = shortened(reason);
    row.held_at_ms = now_ms;
    row.reviewed = false;
}

/// Holds garbage collection back in a cluster that is created from a backup. The old cluster may still use its files.
/// Must follow the skip of ids, because the next id is the first of the new cluster.
pub fn hold_back(txn: &mut Txn<'_>, reason: &str) -> io::Result<()> {
    let now_ms = CLOCK.get_or_default(txn, &())?.now_ms;
    let mut row = GARBAGE.get_or_default(txn, &())?;
    set_held(&mut row, reason, now_ms);
    (row.step_until_ms, row.last_run_ms, row.last_scan_ms) = (0, now_ms, now_ms);
    GARBAGE.put(txn, &(), &row);
    ownership::reset(txn)
}

/// Holds garbage collection back, and forgets any earlier reason and review.
pub(in crate::state) fn hold_anew(ctx: &mut CommandContext<'_, '_>, reason: &str) -> io::Result<()> {
    let mut row = load(ctx)?;
    set_held(&mut row, reason, ctx.now_ms);
    save(ctx, &row);
    Ok(())
}

/// Follows the clock back to `to_ms`. A last run in the future counts as none, and pauses keep their length.
pub(in crate::state) fn rewind(ctx: &mut CommandContext<'_, '_>, to_ms: u64) -> io::Result<()> {
    pause::rewind(ctx, to_ms)?;
    let Some(mut row) = GARBAGE.get(ctx.txn, &())? else { return Ok(()) };
    for last_ms in [&mut row.last_run_ms, &mut row.last_scan_ms].into_iter().filter(|last_ms| **last_ms > to_ms) {
        *last_ms = 0;
    }
    row.held_at_ms = row.held_at_ms.min(to_ms);
    row.step_until_ms = row.step_until_ms.min(to_ms.saturating_add(STEP_MS));
    save(ctx, &row);
    Ok(())
}

/// Makes the files of an imported cluster this one's: all with ids below `below_id`, written up to `until_ms`.
pub(in crate::state) fn take_over(ctx: &mut CommandContext<'_, '_>, below_id: i64, until_ms: u64) -> io::Result<()> {
    let row = store::Garbage { since_ms: 0, ..load(ctx)? };
    GARBAGE.put(ctx.txn, &(), &row);
    ownership::claim(ctx.txn, below_id, until_ms);
    Ok(())
}

pub(super) fn hold(ctx: &mut CommandContext<'_, '_>, reason: &str) -> Result<GarbageReply, Refusal> {
    if reason.is_empty() {
        return Err(Rejection::invalid("a reason is needed to hold garbage collection back").into());
    }
    let mut row = load(ctx)?;
    let now_ms = ctx.now_ms;
    let outranks = reason == TWIN && row.held != TWIN && ctx.apply_version >= TWIN_FIRST_SINCE;
    if row.held.is_empty() || outranks {
        set_held(&mut row, reason, now_ms);
    }
    if outranks {
        backup::leave_series(ctx.txn)?;
    }
    save(ctx, &row);
    Ok(GarbageReply::Done)
}

pub(super) fn release(ctx: &mut CommandContext<'_, '_>) -> Result<GarbageReply, Refusal> {
    let mut row = load(ctx)?;
    if row.held.is_empty() {
        return Ok(GarbageReply::Done);
    }
    if !row.reviewed {
        let detail = format!("garbage collection is held back because {}: look at a dry run first", row.held);
        return Err(Rejection::invalid(detail).into());
    }
    if ctx.apply_version >= GUARDED_SINCE {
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

pub(super) fn ask(ctx: &mut CommandContext<'_, '_>, dry: bool) -> Result<GarbageReply, Refusal> {
    let mut row = load(ctx)?;
    if !dry && !row.held.is_empty() {
        let detail = format!("garbage collection is held back because {}: request a dry run", row.held);
        return Err(Rejection::invalid(detail).into());
    }
    if row.open.len() >= scaled(MAX_OPEN_RUNS) {
        let detail = format!("{MAX_OPEN_RUNS} runs of garbage collection have not ended yet");
        return Err(Rejection::QuotaExceeded { detail }.into());
    }
    let run = add_run(ctx, &mut row, dry, true)?;
    save(ctx, &row);
    Ok(GarbageReply::Asked { run })
}

/// Adds a pending run and returns its number.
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
    let last_old = row.last_run.saturating_sub(scaled(KEPT_RUNS));
    if ctx.apply_version < GUARDED_SINCE {
        return RUNS.delete_if_there(ctx.txn, &last_old);
    }
    // Only runs that were open at the previous call are left before the last old one.
    let old = RUNS.keys(ctx.txn, &0, &last_old.max(0).saturating_add(1), usize::MAX)?;
    old.iter().filter(|id| !row.open.contains(id)).for_each(|id| RUNS.delete(ctx.txn, id));
    Ok(())
}

/// What the leader does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Next {
    Nothing,
    /// An open run.
    Open(i64),
    Scheduled {
        scan: bool,
    },
}

fn next(read: &dyn Read, row: &store::Garbage, schedule: Schedule, now_ms: u64) -> io::Result<Next> {
    let may_delete = row.held.is_empty() && !pause::is_all_paused(read, now_ms)?;
    for id in &row.open {
        let run = RUNS.get_or_default(read, id)?;
        if run.state() == GarbageRunState::Running || run.dry || may_delete {
            return Ok(Next::Open(*id));
        }
    }
    let is_due = |last_ms: u64, interval_ms: u64| now_ms.saturating_sub(last_ms) >= interval_ms;
    match may_delete && row.open.is_empty() && is_due(row.last_run_ms, schedule.interval_ms) {
        true => Ok(Next::Scheduled { scan: is_due(row.last_scan_ms, schedule.scan_interval_ms) }),
        false => Ok(Next::Nothing),
    }
}

/// Whether the leader should propose [`super::GarbageCommand::Begin`].
pub(super) fn is_due(read: &dyn Read, schedule: Schedule, now_ms: u64) -> io::Result<bool> {
    match GARBAGE.get(read, &())? {
        Some(row) => Ok(next(read, &row, schedule, now_ms)? != Next::Nothing),
        None => Ok(true),
    }
}

pub(super) fn begin(ctx: &mut CommandContext<'_, '_>, schedule: Schedule) -> Result<GarbageReply, Refusal> {
    let mut row = load(ctx)?;
    let mut chosen = next(ctx.txn, &row, schedule, ctx.now_ms)?;
    // Apply version 9 deletes the rows of open runs. No node has executed its entries that came to such a run, so
    // dropping the id here, and only here, changes no earlier result.
    while let Next::Open(id) = chosen
        && RUNS.get(ctx.txn, &id)?.is_none()
    {
        row.open.retain(|open| *open != id);
        chosen = next(ctx.txn, &row, schedule, ctx.now_ms)?;
    }
    let id = match chosen {
        Next::Nothing => {
            save(ctx, &row);
            return Ok(GarbageReply::Begun { run: None });
        }
        Next::Open(id) => id,
        Next::Scheduled { scan } => add_run(ctx, &mut row, false, scan)?,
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

pub(super) fn step(ctx: &mut CommandContext<'_, '_>, command: &Step) -> Result<GarbageReply, Refusal> {
    let mut row = load(ctx)?;
    let running = |run: &store::GarbageRun| run.state() == GarbageRunState::Running;
    let Some(mut run) = RUNS.get(ctx.txn, &command.run)?.filter(running) else { return Ok(GarbageReply::Over) };
    command.progress.add_to(&mut run);
    RUNS.put(ctx.txn, &run.id, &run);
    (row.step, row.step_until_ms) = (row.step.saturating_add(1), 0);
    let mut reply = GarbageReply::Go;
    for collection_id in &command.collections {
        if run.dry || !row.held.is_empty() {
            reply = GarbageReply::Over;
            break;
        }
        if pause::is_paused(ctx.txn, *collection_id, ctx.now_ms)? {
            reply = GarbageReply::Paused;
            break;
        }
    }
    if reply == GarbageReply::Go && !command.collections.is_empty() {
        row.step_until_ms = ctx.now_ms.saturating_add(STEP_MS);
    }
    GARBAGE.put(ctx.txn, &(), &row);
    Ok(reply)
}

/// Replaces an earlier count, because a new leader lists the same keys again.
pub(super) fn skipped(
    ctx: &mut CommandContext<'_, '_>,
    id: i64,
    odd_keys: u64,
    examples: &[String],
) -> Result<GarbageReply, Refusal> {
    let Some(run) = RUNS.get(ctx.txn, &id)?.filter(|run| run.ended_ms == 0) else { return Ok(GarbageReply::Over) };
    let odd_examples = examples.iter().take(MAX_EXAMPLES).map(|key| shortened(key)).collect();
    RUNS.put(ctx.txn, &id, &store::GarbageRun { odd_keys, odd_examples, ..run });
    Ok(GarbageReply::Done)
}

pub(super) fn end(ctx: &mut CommandContext<'_, '_>, id: i64, progress: &Progress) -> Result<GarbageReply, Refusal> {
    let mut row = load(ctx)?;
    let Some(mut run) = RUNS.get(ctx.txn, &id)?.filter(|run| run.ended_ms == 0) else { return Ok(GarbageReply::Done) };
    progress.add_to(&mut run);
    let is_whole = run.failed_files == 0 && run.errors.is_empty();
    run.set_state(if is_whole { GarbageRunState::Completed } else { GarbageRunState::PartiallyFailed });
    run.ended_ms = ctx.now_ms;
    RUNS.put(ctx.txn, &id, &run);
    row.open.retain(|open| *open != id);
    (row.step, row.step_until_ms) = (row.step.saturating_add(1), 0);
    // An operator must have seen everything, and only what was found after the deletions were held back.
    if run.dry && is_whole && !row.held.is_empty() && run.started_ms >= row.held_at_ms {
        row.reviewed = true;
    }
    if ctx.apply_version >= GUARDED_SINCE && !run.dry {
        if is_whole {
            row.completed_ms = ctx.now_ms;
        } else if run.scan && run.findings.is_none() {
            // The next run must not delete files without the comparison that this one owes.
            row.last_scan_ms = 0;
        }
    }
    save(ctx, &row);
    Ok(GarbageReply::Done)
}

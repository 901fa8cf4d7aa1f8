//! The single row of garbage collection (GC): its schedule, its current step and its hold.
//!
//! A hold blocks deletions until an operator has reviewed a dry run and releases it; `held` stores its reason. A hold
//! is necessary whenever the object store may contain files that are still needed but have no metadata.

use std::io;

use roost_machine::kv::Txn;

use super::progress::truncate;
use super::{GARBAGE, ownership, pause};
use crate::pb::store;
use crate::state::engine::tables::{CLOCK, DATABASES};
use crate::state::{CommandContext, DEFAULT_DATABASE_ID, Event};

/// A step is guaranteed to be over after this time, because the leader aborts it earlier.
pub(super) const STEP_TIMEOUT_MS: u64 = 60_000;
/// The leader of a new cluster sets up garbage collection within this time.
const SETUP_WINDOW_MS: u64 = 10 * 60 * 1000;

/// The hold reason when a clone of this cluster is detected. It overrides any other reason, keeps all backups, and
/// starts a new backup series.
pub const HOLD_CLONED: &str =
    "another cluster writes this one's marker: one of the two runs on a copy of the other's disks";
/// The reason after a restore, for [`hold_after_restore`]: files that are newer than the backup have no records.
pub const HOLD_RESTORED: &str = "the cluster was restored from a backup";
/// The reason for a cluster that predates garbage collection, whose files were not always recorded.
const HOLD_PREDATES_GC: &str = "the cluster was created by a version that did not record all files";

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

/// Tells those who wait for the current step that it deletes no more files.
pub(super) fn end_step(row: &mut store::Garbage) {
    row.step = row.step.saturating_add(1);
    row.step_until_ms = 0;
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
    row.step_until_ms = 0;
    row.last_run_ms = now_ms;
    row.last_scan_ms = now_ms;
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

//! The rows of garbage collection runs. The leader begins a run, proposes a step before each batch of deletions, and
//! ends the run. A run is open until it ends, and a new leader resumes its predecessor's run.

use std::io;

use super::RUNS;
use crate::pb::store::{self, GarbageRunState};
use crate::state::CommandContext;
use crate::state::engine::limits::test_scaled;

const RETAINED_RUNS: i64 = 100;

/// Adds a pending run and returns its id.
pub(super) fn add(
    ctx: &mut CommandContext<'_, '_>,
    row: &mut store::Garbage,
    dry: bool,
    scan: bool,
) -> io::Result<i64> {
    row.last_run = row.last_run.saturating_add(1);
    let id = row.last_run;
    row.open.push(id);
    let state = GarbageRunState::Pending.into();
    let run = store::GarbageRun { id, state, dry, scan, created_ms: ctx.now_ms, ..store::GarbageRun::default() };
    RUNS.put(ctx.txn, &id, &run);
    delete_old(ctx, row)?;
    Ok(id)
}

/// Deletes the rows of ended runs that are not among the latest.
fn delete_old(ctx: &mut CommandContext<'_, '_>, row: &store::Garbage) -> io::Result<()> {
    let cutoff = row.last_run.saturating_sub(test_scaled(RETAINED_RUNS));
    if !ctx.rules.gc_keeps_open_runs() {
        return RUNS.delete_if_exists(ctx.txn, &cutoff);
    }
    // The scan is short: the only runs left below the cutoff are those that were still open at the previous call.
    let old = RUNS.keys(ctx.txn, &0, &cutoff.max(0).saturating_add(1), usize::MAX)?;
    for id in old.iter().filter(|id| !row.open.contains(id)) {
        RUNS.delete(ctx.txn, id);
    }
    Ok(())
}

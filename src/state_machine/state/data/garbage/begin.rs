//! Schedules garbage collection runs, and begins the next one.

use std::fmt;
use std::io;

use roost_machine::kv::Read;
use serde::{Deserialize, Serialize};

use super::{Begun, GARBAGE, RUNS, pause, run, status};
use crate::pb::store::{self, GarbageRunState};
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// The leader's intervals between runs. As a command, it begins the next run, or resumes the previous leader's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GcSchedule {
    pub interval_ms: u64,
    /// The interval between runs that also scan for orphan files.
    pub scan_interval_ms: u64,
}

impl Apply for GcSchedule {
    const NAME: &'static str = "begin_garbage_run";
    type Reply = Begun;

    fn flags(&self) -> Flags {
        Flags::FREES_SPACE
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Begun, ApplyError> {
        let mut row = status::load(ctx)?;
        let mut next = next_run(ctx.txn, &row, *self, ctx.now_ms)?;
        // Apply version 9 could delete the row of an open run. No node ever applied an entry that selected such a run,
        // so dropping its id here, and only here, does not change the result of any earlier entry.
        while let NextRun::Open(id) = next
            && RUNS.get(ctx.txn, &id)?.is_none()
        {
            row.open.retain(|open| *open != id);
            next = next_run(ctx.txn, &row, *self, ctx.now_ms)?;
        }
        let id = match next {
            NextRun::Nothing => {
                status::save(ctx, &row);
                return Ok(Begun { run: None });
            }
            NextRun::Open(id) => id,
            NextRun::Scheduled { scan } => run::add(ctx, &mut row, false, scan)?,
        };
        let mut run = RUNS.require(ctx.txn, &id)?;
        if run.state() == GarbageRunState::Pending {
            run.set_state(GarbageRunState::Running);
            run.started_ms = ctx.now_ms;
            RUNS.put(ctx.txn, &id, &run);
        }
        if !run.dry {
            row.last_run_ms = ctx.now_ms;
            row.last_scan_ms = if run.scan { ctx.now_ms } else { row.last_scan_ms };
        }
        status::save(ctx, &row);
        Ok(Begun { run: Some(id) })
    }
}

impl fmt::Display for GcSchedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "begin garbage run")
    }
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

/// Whether the leader should propose the schedule.
pub(super) fn is_due(read: &dyn Read, schedule: GcSchedule, now_ms: u64) -> io::Result<bool> {
    match GARBAGE.get(read, &())? {
        Some(row) => Ok(next_run(read, &row, schedule, now_ms)? != NextRun::Nothing),
        None => Ok(true),
    }
}

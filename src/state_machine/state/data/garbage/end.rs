//! Ends a garbage collection run.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::progress::GcProgress;
use super::{Done, RUNS, status};
use crate::pb::store::GarbageRunState;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// The leader has finished a run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndGc {
    pub run: i64,
    pub progress: GcProgress,
}

impl Apply for EndGc {
    const NAME: &'static str = "end_garbage_run";
    type Reply = Done;

    fn flags(&self) -> Flags {
        Flags::FREES_SPACE
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Done, ApplyError> {
        let mut row = status::load(ctx)?;
        let Some(mut run) = RUNS.get(ctx.txn, &self.run)?.filter(|run| run.ended_ms == 0) else { return Ok(Done) };
        self.progress.add_to(&mut run);
        let succeeded = run.failed_files == 0 && run.errors.is_empty();
        run.set_state(if succeeded { GarbageRunState::Completed } else { GarbageRunState::PartiallyFailed });
        run.ended_ms = ctx.now_ms;
        RUNS.put(ctx.txn, &self.run, &run);
        row.open.retain(|open| *open != self.run);
        status::end_step(&mut row);
        // A review needs a dry run that finished without errors and started after the hold was set.
        if run.dry && succeeded && !row.held.is_empty() && run.started_ms >= row.held_at_ms {
            row.reviewed = true;
        }
        if ctx.rules.gc_records_completion() && !run.dry {
            if succeeded {
                row.completed_ms = ctx.now_ms;
            } else if run.scan && run.findings.is_none() {
                // This run did not finish its scan, so the next run must scan before it deletes any files.
                row.last_scan_ms = 0;
            }
        }
        status::save(ctx, &row);
        Ok(Done)
    }
}

impl fmt::Display for EndGc {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "end garbage run {}: {}", self.run, self.progress)
    }
}

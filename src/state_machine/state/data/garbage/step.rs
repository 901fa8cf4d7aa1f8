//! A step of a garbage collection run: the leader's report, and its permission to delete one batch of files.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::progress::GcProgress;
use super::status::STEP_TIMEOUT_MS;
use super::{GARBAGE, GarbageReply, RUNS, pause, status};
use crate::pb::store::{self, GarbageRunState};
use crate::state::engine::registry::outcomes;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Reports progress, and requests permission to delete the next batch of files.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GcStep {
    pub run: i64,
    pub progress: GcProgress,
    /// The collections that own the files, with 0 for an unknown owner. Empty if this step deletes nothing.
    pub collections: Vec<i64>,
}

outcomes! {
    pub enum StepPermission of GarbageReply {
        Proceed,
        Paused,
        Stop,
    }
}

impl Apply for GcStep {
    const NAME: &'static str = "step_garbage_run";
    type Reply = StepPermission;

    fn flags(&self) -> Flags {
        Flags::FREES_SPACE | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<StepPermission, ApplyError> {
        let mut row = status::load(ctx)?;
        let is_running = |run: &store::GarbageRun| run.state() == GarbageRunState::Running;
        let Some(mut run) = RUNS.get(ctx.txn, &self.run)?.filter(is_running) else { return Ok(StepPermission::Stop) };
        self.progress.add_to(&mut run);
        RUNS.put(ctx.txn, &run.id, &run);
        status::end_step(&mut row);
        let mut reply = StepPermission::Proceed;
        for collection_id in &self.collections {
            if run.dry || !row.held.is_empty() {
                reply = StepPermission::Stop;
                break;
            }
            if pause::is_paused(ctx.txn, *collection_id, ctx.now_ms)? {
                reply = StepPermission::Paused;
                break;
            }
        }
        if reply == StepPermission::Proceed && !self.collections.is_empty() {
            row.step_until_ms = ctx.now_ms.saturating_add(STEP_TIMEOUT_MS);
        }
        GARBAGE.put(ctx.txn, &(), &row);
        Ok(reply)
    }
}

impl fmt::Display for GcStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "step garbage run {}: {}", self.run, self.progress)
    }
}

//! Queues a garbage collection run for an operator.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{Requested, run, status};
use crate::error::Rejection;
use crate::state::engine::limits::test_scaled;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Maximum number of requested runs that have not ended.
const MAX_OPEN_RUNS: usize = 8;

/// An operator requests an immediate run. A dry run deletes nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestGc {
    pub dry: bool,
}

impl Apply for RequestGc {
    const NAME: &'static str = "request_garbage_run";
    type Reply = Requested;

    fn flags(&self) -> Flags {
        Flags::FREES_SPACE
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Requested, ApplyError> {
        let mut row = status::load(ctx)?;
        if !self.dry && !row.held.is_empty() {
            let detail = format!("garbage collection is held back because {}: request a dry run", row.held);
            return Err(Rejection::invalid(detail).into());
        }
        if row.open.len() >= test_scaled(MAX_OPEN_RUNS) {
            let detail = format!("{MAX_OPEN_RUNS} runs of garbage collection have not ended yet");
            return Err(Rejection::QuotaExceeded { detail }.into());
        }
        let run = run::add(ctx, &mut row, self.dry, true)?;
        status::save(ctx, &row);
        Ok(Requested { run })
    }
}

impl fmt::Display for RequestGc {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "request garbage run dry={}", self.dry)
    }
}

//! An operator's order to freeze workers.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::Altered;
use super::alter::alter;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Freezes or unfreezes all of the workers, or none. A frozen streaming node gets no further pchannels.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FreezeWorkers {
    pub ids: Vec<i64>,
    pub frozen: bool,
}

impl Apply for FreezeWorkers {
    const NAME: &'static str = "freeze_workers";
    type Reply = Altered;

    fn flags(&self) -> Flags {
        Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Altered, ApplyError> {
        alter(ctx, &self.ids, |worker| worker.frozen = self.frozen)
    }
}

impl fmt::Display for FreezeWorkers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "freeze workers={:?} frozen={}", self.ids, self.frozen)
    }
}

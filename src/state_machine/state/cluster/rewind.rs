//! Rewinds the replicated clock after a majority of the voters' clocks ran far ahead. Otherwise every timer would stall
//! until real time catches up. The TSO has its own bound, which is never rewound.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::backup;
use crate::error::Rejection;
use crate::state::data::garbage;
use crate::state::data::history;
use crate::state::engine::clock;
use crate::state::engine::reply::ClockRewound;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Rewinds the clock to a time that a majority of the voters has confirmed. Applying it a second time is rejected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RewindClock {
    pub to_ms: u64,
}

impl Apply for RewindClock {
    const NAME: &str = "rewind_clock";
    type Reply = ClockRewound;

    fn flags(&self) -> Flags {
        Flags::IDEMPOTENT | Flags::FREES_SPACE
    }

    /// Corrects the stored times that schedules and backup protection depend on. The caller sets the clock itself.
    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<ClockRewound, ApplyError> {
        if !clock::can_rewind(ctx.txn, self.to_ms)? {
            return Err(Rejection::invalid("the clock goes back only to undo a leap").into());
        }
        if self.to_ms < ctx.now_ms {
            garbage::rewind(ctx, self.to_ms)?;
            backup::rewind(ctx.txn, self.to_ms)?;
            history::on_rewind(ctx)?;
        }
        Ok(ClockRewound { now_ms: self.to_ms.min(ctx.now_ms) })
    }
}

impl fmt::Display for RewindClock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "rewind clock to_ms={}", self.to_ms)
    }
}

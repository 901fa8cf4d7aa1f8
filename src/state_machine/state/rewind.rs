//! Takes the replicated clock back, after most voters' clocks were far ahead for a while. Otherwise everything that
//! waits for a time would stand still until the real time has caught up. Timestamps have their own bound, which stays.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::context::{CommandContext, Outcome};
use super::reply::Reply;
use super::{backup, clock, garbage};
use crate::error::Rejection;

/// A majority of the voters has confirmed this time. A second execution is rejected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RewindClock {
    pub to_ms: u64,
}

impl RewindClock {
    /// Corrects the times on which schedules and the protection of backups depend. The caller sets the clock.
    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Outcome {
        if !clock::may_go_back(ctx.txn, self.to_ms)? {
            return Err(Rejection::invalid("the clock goes back only to undo a leap").into());
        }
        if self.to_ms < ctx.now_ms {
            garbage::rewind(ctx, self.to_ms)?;
            backup::rewind(ctx.txn, self.to_ms)?;
        }
        Ok(Reply::ClockRewound { now_ms: self.to_ms.min(ctx.now_ms) })
    }
}

impl fmt::Display for RewindClock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "rewind clock to_ms={}", self.to_ms)
    }
}

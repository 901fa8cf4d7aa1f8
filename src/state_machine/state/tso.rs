//! The upper bound of the served timestamps, the only state of the timestamp oracle in the log. A leader serves only
//! timestamps below the bound, and the next leader starts at it.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::context::{CommandContext, Outcome};
use super::event::Event;
use super::limits::{MAX_TSO_BOUND_MS, MAX_TSO_STEP_MS};
use super::reply::Reply;
use super::tables::TSO_BOUND;
use crate::error::Rejection;
use crate::pb::store;

/// Raises the bound. A lower bound changes nothing and returns the current one, so the command may be executed twice.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExtendTso {
    /// Timestamps of this millisecond and later are not served yet.
    pub bound_ms: u64,
    /// An operator confirms a jump that is otherwise rejected, for example after a restore.
    pub operator_override: bool,
}

impl ExtendTso {
    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Outcome {
        let bound_ms = TSO_BOUND.get_or_default(ctx.txn, &())?.bound_ms;
        if self.bound_ms <= bound_ms {
            return Ok(Reply::TsoExtended { bound_ms });
        }
        self.check(bound_ms.max(ctx.now_ms))?;
        TSO_BOUND.put(ctx.txn, &(), &store::TsoBound { bound_ms: self.bound_ms });
        ctx.events.push(Event::TsoExtended { bound_ms: self.bound_ms });
        Ok(Reply::TsoExtended { bound_ms: self.bound_ms })
    }

    /// `from_ms` is the bound, or the replicated clock if that is ahead. The leader checks its own clock against the
    /// members' clocks.
    fn check(&self, from_ms: u64) -> Result<(), Rejection> {
        if self.bound_ms >= MAX_TSO_BOUND_MS {
            let detail = format!("timestamp bound {} ms does not fit in 46 bits", self.bound_ms);
            return Err(Rejection::invalid(detail));
        }
        let step_ms = self.bound_ms.saturating_sub(from_ms);
        if step_ms > MAX_TSO_STEP_MS && !self.operator_override {
            let detail = format!("timestamp bound would jump {step_ms} ms, at most {MAX_TSO_STEP_MS} without override");
            return Err(Rejection::invalid(detail));
        }
        Ok(())
    }
}

impl fmt::Display for ExtendTso {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let by = if self.operator_override { " by the operator" } else { "" };
        write!(f, "extend tso bound_ms={}{by}", self.bound_ms)
    }
}

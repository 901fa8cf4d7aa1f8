//! The upper bound on issued timestamps, which is the timestamp oracle's only replicated state. A leader issues only
//! timestamps below the bound, and the next leader starts from the bound.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::error::Rejection;
use crate::pb::store;
use crate::state::data::history;
use crate::state::engine::limits::{MAX_TSO_BOUND_MS, MAX_TSO_STEP_MS};
use crate::state::engine::reply::TsoExtended;
use crate::state::engine::tables::TSO_BOUND;
use crate::state::{Apply, ApplyError, CommandContext, Event, Flags};

/// Raises the bound. Idempotent: a lower bound changes nothing, and the reply has the current bound.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExtendTso {
    /// Exclusive: no timestamp at or after this millisecond has been issued.
    pub bound_ms: u64,
    /// An operator confirms a jump that is otherwise rejected, for example after a restore.
    pub operator_override: bool,
}

impl Apply for ExtendTso {
    const NAME: &str = "extend_tso";
    type Reply = TsoExtended;

    fn flags(&self) -> Flags {
        Flags::empty()
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<TsoExtended, ApplyError> {
        let bound_ms = TSO_BOUND.get_or_default(ctx.txn, &())?.bound_ms;
        if self.bound_ms <= bound_ms {
            return Ok(TsoExtended { bound_ms });
        }
        self.check(bound_ms.max(ctx.now_ms))?;
        history::begin(ctx)?;
        TSO_BOUND.put(ctx.txn, &(), &store::TsoBound { bound_ms: self.bound_ms });
        ctx.events.push(Event::TsoExtended { bound_ms: self.bound_ms });
        Ok(TsoExtended { bound_ms: self.bound_ms })
    }
}

impl fmt::Display for ExtendTso {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let suffix = if self.operator_override { " by the operator" } else { "" };
        write!(f, "extend tso bound_ms={}{suffix}", self.bound_ms)
    }
}

impl ExtendTso {
    /// Limits the jump from `from_ms`, the later of the current bound and the replicated clock. The leader separately
    /// checks its own clock against the other members' clocks.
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

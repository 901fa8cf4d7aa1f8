//! Puts garbage collection on hold.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::status::HOLD_CLONED;
use super::{Done, status};
use crate::error::Rejection;
use crate::state::catalog::name;
use crate::state::cluster::backup;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Blocks all deletions until an operator has reviewed a dry run and releases the hold.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HoldGc {
    pub reason: String,
}

impl Apply for HoldGc {
    const NAME: &'static str = "hold_garbage_collection";
    type Reply = Done;

    fn flags(&self) -> Flags {
        Flags::FREES_SPACE
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Done, ApplyError> {
        let reason = self.reason.as_str();
        if reason.is_empty() {
            return Err(Rejection::invalid("a reason is needed to hold garbage collection back").into());
        }
        let mut row = status::load(ctx)?;
        let overrides = reason == HOLD_CLONED && row.held != HOLD_CLONED && ctx.rules.clone_overrides_gc_holds();
        if row.held.is_empty() || overrides {
            status::set_hold(&mut row, reason, ctx.now_ms);
        }
        if overrides {
            backup::retire_series(ctx.txn)?;
        }
        status::save(ctx, &row);
        Ok(Done)
    }
}

impl fmt::Display for HoldGc {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "hold garbage collection: {}", name::escape(&self.reason))
    }
}

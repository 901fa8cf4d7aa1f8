//! Begins the cut of a live move.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::pb::migration::{LiveMove, MoveStage};
use crate::state::engine::reply::MigrationAck;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// From this entry on, no answer of the old etcd reaches its caller, until the cut has succeeded or failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HoldCalls;

impl Apply for HoldCalls {
    const NAME: &'static str = "hold_calls";
    type Reply = MigrationAck;

    fn flags(&self) -> Flags {
        Flags::SINCE_13 | Flags::IDEMPOTENT
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<MigrationAck, ApplyError> {
        let row = super::find(ctx.txn, MoveStage::Forwarding)?;
        let stage = MoveStage::Holding.into();
        super::save(ctx, &LiveMove { stage, may_be_fenced: true, held_ms: ctx.now_ms, ..row });
        Ok(MigrationAck)
    }
}

impl fmt::Display for HoldCalls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "hold etcd calls")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::testing::assert_stored_as;

    #[test]
    fn stored_bytes() {
        let command = HoldCalls;
        assert_stored_as(command, MigrationAck, ["011c0c", "011f"]);
    }
}

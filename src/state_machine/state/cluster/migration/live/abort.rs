//! Gives up a live move. The leader then clears its rows, as after an import.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::error::Rejection;
use crate::pb::migration::{Import, LiveMove, MoveStage, Phase};
use crate::state::cluster::migration;
use crate::state::engine::reply::MigrationAck;
use crate::state::engine::tables::MIGRATION;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// The proposer has seen that no process of Milvus depends on the forwarding. Succeeds if there is no move.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AbortMove;

impl Apply for AbortMove {
    const NAME: &'static str = "abort_move";
    type Reply = MigrationAck;

    fn flags(&self) -> Flags {
        Flags::SINCE_13 | Flags::IDEMPOTENT | Flags::FREES_SPACE
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<MigrationAck, ApplyError> {
        if super::current(ctx.txn)?.stage() == MoveStage::None {
            return Ok(MigrationAck);
        }
        if super::find(ctx.txn, MoveStage::Forwarding)?.may_be_fenced {
            return Err(Rejection::NotReady { detail: "the old etcd may still be fenced".to_owned() }.into());
        }
        let import = Import { phase: Phase::Aborting.into(), ..migration::current(ctx.txn)? };
        MIGRATION.put(ctx.txn, &(), &import);
        super::save(ctx, &LiveMove::default());
        Ok(MigrationAck)
    }
}

impl fmt::Display for AbortMove {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "abort live move")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::testing::assert_stored_as;

    #[test]
    fn stored_bytes() {
        let command = AbortMove;
        assert_stored_as(command, MigrationAck, ["011c11", "011f"]);
    }
}

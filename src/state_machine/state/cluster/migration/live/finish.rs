//! Completes a live move: this cluster is the nodes' etcd and their coordinator.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::pb::migration::{LiveMove, MoveStage};
use crate::state::cluster::migration::{self, finish, keys};
use crate::state::engine::reply::MigrationAck;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// The process of Milvus' coordinator is gone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FinishMove;

impl Apply for FinishMove {
    const NAME: &'static str = "finish_move";
    type Reply = MigrationAck;

    fn flags(&self) -> Flags {
        Flags::SINCE_13 | Flags::IDEMPOTENT | Flags::FREES_SPACE | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<MigrationAck, ApplyError> {
        let row = super::find(ctx.txn, MoveStage::Ending)?;
        let mut import = migration::current(ctx.txn)?;
        keys::adopt(ctx, &mut import, &row)?;
        // The nodes go on using the ids that they have reserved, so no time tells their files from another Milvus'.
        finish::take_over(ctx, &import, u64::MAX)?;
        finish::record_end(ctx, import)?;
        let stage = MoveStage::Done.into();
        super::save(ctx, &LiveMove { stage, etcd: None, leases: Vec::new(), failure: String::new(), ..row });
        Ok(MigrationAck)
    }
}

impl fmt::Display for FinishMove {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "finish live move")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::testing::assert_stored_as;

    #[test]
    fn stored_bytes() {
        let command = FinishMove;
        assert_stored_as(command, MigrationAck, ["011c0e", "011f"]);
    }
}

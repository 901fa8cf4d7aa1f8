//! Gives up the cut of a live move.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::pb::migration::{Import, LiveMove, MoveStage};
use crate::state::cluster::id;
use crate::state::cluster::migration::{self, wipe};
use crate::state::data::garbage;
use crate::state::engine::reply::MigrationAck;
use crate::state::engine::tables::MIGRATION;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Calls go on to the old etcd. Only the copies of segments stay. Does nothing unless a cut is under way.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseCalls {
    pub failure: String,
}

impl Apply for ReleaseCalls {
    const NAME: &'static str = "release_calls";
    type Reply = MigrationAck;

    fn flags(&self) -> Flags {
        Flags::SINCE_13 | Flags::IDEMPOTENT | Flags::FREES_SPACE | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<MigrationAck, ApplyError> {
        let row = super::current(ctx.txn)?;
        if !row.is_cutting() {
            return Ok(MigrationAck);
        }
        let import = Import { counters: None, ..migration::current(ctx.txn)? };
        wipe::keep_segments(ctx, &import)?;
        MIGRATION.put(ctx.txn, &(), &import);
        // The id counter may have jumped past Milvus' ids, whose files must not count as this cluster's.
        let first_id = id::next(ctx.txn)?;
        garbage::set_first_id(ctx.txn, first_id)?;
        let stage = MoveStage::Forwarding.into();
        super::save(ctx, &LiveMove { stage, leases: Vec::new(), failure: self.failure.clone(), ..row });
        Ok(MigrationAck)
    }
}

impl fmt::Display for ReleaseCalls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "release etcd calls")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::testing::assert_stored_as;

    #[test]
    fn stored_bytes() {
        let command = ReleaseCalls { failure: "f".into() };
        assert_stored_as(command, MigrationAck, ["011c0f0166", "011f"]);
    }
}

//! Records that a failed cut has left nothing in the old etcd.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::pb::migration::{LiveMove, MoveStage};
use crate::state::engine::reply::MigrationAck;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Milvus' processes can start again, and its standbys can take over.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordUnfenced;

impl Apply for RecordUnfenced {
    const NAME: &'static str = "record_unfenced";
    type Reply = MigrationAck;

    fn flags(&self) -> Flags {
        Flags::SINCE_13 | Flags::IDEMPOTENT | Flags::FREES_SPACE
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<MigrationAck, ApplyError> {
        let row = super::find(ctx.txn, MoveStage::Forwarding)?;
        super::save(ctx, &LiveMove { may_be_fenced: false, ..row });
        Ok(MigrationAck)
    }
}

impl fmt::Display for RecordUnfenced {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "record unfenced etcd")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::testing::assert_stored_as;

    #[test]
    fn stored_bytes() {
        let command = RecordUnfenced;
        assert_stored_as(command, MigrationAck, ["011c10", "011f"]);
    }
}

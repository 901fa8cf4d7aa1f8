//! Applies records of a live move: segments before the cut, and all the rest during it.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::pb::migration::MoveStage;
use crate::state::cluster::migration::{self, add_batch};
use crate::state::engine::reply::MigrationAck;
use crate::state::engine::tables::MIGRATION;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Each batch first takes back the segments that it writes, or follows one that does.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddMoveBatch {
    pub is_of_cut: bool,
    /// An encoded `Batch`.
    #[serde(with = "serde_bytes")]
    pub batch: Vec<u8>,
}

impl Apply for AddMoveBatch {
    const NAME: &'static str = "add_move_batch";
    type Reply = MigrationAck;

    fn flags(&self) -> Flags {
        Flags::SINCE_13 | Flags::IDEMPOTENT | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<MigrationAck, ApplyError> {
        super::find(ctx.txn, if self.is_of_cut { MoveStage::Holding } else { MoveStage::Forwarding })?;
        let mut import = migration::current(ctx.txn)?;
        let number = import.applied;
        add_batch::put_all(ctx, &mut import, number, &self.batch)?;
        import.applied = number.saturating_add(1);
        import.batches = import.applied;
        MIGRATION.put(ctx.txn, &(), &import);
        Ok(MigrationAck)
    }
}

impl fmt::Display for AddMoveBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "add to live move bytes={}", self.batch.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::testing::assert_stored_as;

    #[test]
    fn stored_bytes() {
        let command = AddMoveBatch { is_of_cut: true, batch: vec![2] };
        assert_stored_as(command, MigrationAck, ["011c0b010102", "011f"]);
    }
}

//! Takes a snapshot's name, and asks the leader for the flush that makes it a cut in time.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::rows::save;
use super::{CreateSnapshot, Created, FLUSHING, capture, create};
use crate::pb::store::{self, CollectionSnapshotState};
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Creates a snapshot that waits for its flush.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BeginSnapshot {
    pub snapshot: CreateSnapshot,
}

impl Apply for BeginSnapshot {
    const NAME: &'static str = "create_collection_snapshot";
    type Reply = Created;

    fn flags(&self) -> Flags {
        Flags::LONG_RUNNING | Flags::SINCE_13
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Created, ApplyError> {
        let collection = self.snapshot.check(ctx)?;
        create::check_not_changing(ctx.txn, &collection, ctx.rules)?;
        let mut row = self.snapshot.new_row(ctx, &collection)?;
        capture::describe(ctx.txn, &mut row, collection)?;
        row.set_state(CollectionSnapshotState::Flushing);
        FLUSHING.put(ctx.txn, &(row.collection_id, row.id), &store::SnapshotFlush::default());
        save(ctx, &row)?;
        Ok(Created { id: row.id })
    }
}

impl fmt::Display for BeginSnapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.snapshot.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::testing::assert_stored_as;

    #[test]
    fn stored_bytes() {
        let command = BeginSnapshot {
            snapshot: CreateSnapshot { collection_id: 1, name: "s".into(), description: "d".into(), protection_ms: 5 },
        };
        assert_stored_as(command, Created { id: 1 }, ["011f0e020173016405", "01220202"]);
    }
}

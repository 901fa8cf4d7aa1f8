//! Tells Milvus' coordinator that its session has ended, upon which its process exits.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::error::Rejection;
use crate::pb::migration::{LiveMove, MoveStage, MovedLease, OldCoordinator};
use crate::state::cluster::migration;
use crate::state::engine::reply::MigrationAck;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// The copy is complete and verified, so any leader can finish the move without the old etcd.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndCoordinator {
    /// The old etcd's revision that the copy has.
    pub revision: i64,
    pub lease: i64,
    pub address: String,
    /// The id and the TTL in seconds of each lease that moves.
    pub leases: Vec<(i64, i64)>,
}

impl Apply for EndCoordinator {
    const NAME: &'static str = "end_coordinator";
    type Reply = MigrationAck;

    fn flags(&self) -> Flags {
        Flags::SINCE_13 | Flags::IDEMPOTENT | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<MigrationAck, ApplyError> {
        let row = super::find(ctx.txn, MoveStage::Holding)?;
        if migration::current(ctx.txn)?.counters.is_none() {
            return Err(Rejection::invalid("the copy has no counters, so ids would be given twice").into());
        }
        let row = LiveMove {
            stage: MoveStage::Ending.into(),
            revision: self.revision,
            coordinator: Some(OldCoordinator { lease: self.lease, address: self.address.clone() }),
            leases: self.leases.iter().map(|&(id, ttl_s)| MovedLease { id, ttl_s }).collect(),
            ..row
        };
        super::save(ctx, &row);
        Ok(MigrationAck)
    }
}

impl fmt::Display for EndCoordinator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "end coordinator at revision {}", self.revision)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::testing::assert_stored_as;

    #[test]
    fn stored_bytes() {
        let command = EndCoordinator { revision: 1, lease: 2, address: "a".into(), leases: vec![(3, 4)] };
        assert_stored_as(command, MigrationAck, ["011c0d02040161010608", "011f"]);
    }
}

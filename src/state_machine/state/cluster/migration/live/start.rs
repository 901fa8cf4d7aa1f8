//! Begins a live move, or gives it a new way to the old etcd.

use std::fmt;

use prost::Message as _;
use serde::{Deserialize, Serialize};

use crate::error::Rejection;
use crate::pb::migration::{Import, LiveMove, MoveStage, OldEtcd};
use crate::state::cluster::migration::{self, BeginMigration, MigrationDigest};
use crate::state::engine::reply::MigrationAck;
use crate::state::engine::tables::MIGRATION;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Needs an empty cluster, like an import.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartMove {
    /// Random. It names the move in the fence of the old etcd.
    pub digest: MigrationDigest,
    /// The old cluster's root path.
    pub root: String,
    pub description: String,
    /// An encoded `OldEtcd`.
    #[serde(with = "serde_bytes")]
    pub etcd: Vec<u8>,
}

impl Apply for StartMove {
    const NAME: &'static str = "start_move";
    type Reply = MigrationAck;

    fn flags(&self) -> Flags {
        Flags::SINCE_13 | Flags::IDEMPOTENT | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<MigrationAck, ApplyError> {
        let etcd = OldEtcd::decode(self.etcd.as_slice()).map_err(|error| Rejection::invalid(error.to_string()))?;
        let mut row = super::current(ctx.txn)?;
        if let Some(known) = &row.etcd {
            if known.cluster_id != etcd.cluster_id {
                let detail = format!("this is another etcd than the one at {}", known.endpoints.join(", "));
                return Err(Rejection::invalid(detail).into());
            }
        } else {
            let StartMove { digest, root, description, .. } = self.clone();
            BeginMigration { digest, batches: 0, root, description }.apply(ctx)?;
            let import = Import { is_live: true, ..migration::current(ctx.txn)? };
            MIGRATION.put(ctx.txn, &(), &import);
            row = LiveMove { stage: MoveStage::Forwarding.into(), ..LiveMove::default() };
        }
        super::save(ctx, &LiveMove { etcd: Some(etcd), ..row });
        Ok(MigrationAck)
    }
}

impl fmt::Display for StartMove {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "start live move {}", self.digest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::testing::assert_stored_as;

    #[test]
    fn stored_bytes() {
        let command =
            StartMove { digest: MigrationDigest([1; 32]), root: "r".into(), description: "d".into(), etcd: vec![2] };
        assert_stored_as(command, MigrationAck, [&format!("011c0a{}017201640102", "01".repeat(32)), "011f"]);
    }
}

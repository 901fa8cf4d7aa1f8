//! Stores the remaining time of leases, so that a new leader does not give them their whole TTL again.

use std::fmt;

use roost_machine::kv::Txn;
use serde::{Deserialize, Serialize};

use super::error::MvccError;
use super::refusable::{Refusable, refusable};
use super::{LeasesCheckpointed, lease};
use crate::pb::store;
use crate::state::engine::tables::LEASES;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Proposed by the leader: stores the remaining time of leases that were not renewed for a while. The fields are
/// id, generation and seconds. 0 deletes an earlier checkpoint, because the lease was renewed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckpointLeases {
    pub leases: Vec<(i64, u64, i64)>,
}

impl Apply for CheckpointLeases {
    const NAME: &'static str = "etcd_checkpoint_leases";
    type Reply = Refusable<LeasesCheckpointed>;

    fn flags(&self) -> Flags {
        Flags::FREES_SPACE | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Refusable<LeasesCheckpointed>, ApplyError> {
        refusable(ctx, |ctx| checkpoint(ctx.txn, &self.leases))
    }
}

impl fmt::Display for CheckpointLeases {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(Self::NAME)
    }
}

fn checkpoint(txn: &mut Txn<'_>, leases: &[(i64, u64, i64)]) -> Result<LeasesCheckpointed, MvccError> {
    lease::check_batch_size(leases)?;
    for &(id, generation, remaining_ttl_s) in leases {
        let Some(lease) = LEASES.get(txn, &id)?.filter(|lease| lease.generation == generation) else { continue };
        let remaining_ttl_s = remaining_ttl_s.clamp(0, lease.granted_ttl_s);
        if remaining_ttl_s != lease.remaining_ttl_s {
            LEASES.put(txn, &id, &store::Lease { remaining_ttl_s, ..lease });
        }
    }
    Ok(LeasesCheckpointed)
}

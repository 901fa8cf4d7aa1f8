//! Ends the leases that were not renewed in time.

use std::fmt;

use roost_machine::kv::Txn;
use serde::{Deserialize, Serialize};

use super::error::MvccError;
use super::refusable::{Refusable, refusable};
use super::{LeasesExpired, lease};
use crate::pb::store;
use crate::state::engine::limits::{MAX_EXPIRED_KEYS, test_scaled};
use crate::state::engine::tables::LEASES;
use crate::state::{Apply, ApplyError, CommandContext, Event, Flags};

/// Proposed by the leader: expires leases, given as (id, generation). One command deletes a bounded number of keys.
/// A lease with more keys is marked as expired, and later commands delete the rest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpireLeases {
    pub leases: Vec<(i64, u64)>,
}

impl Apply for ExpireLeases {
    const NAME: &'static str = "etcd_expire_leases";
    type Reply = Refusable<LeasesExpired>;

    fn flags(&self) -> Flags {
        Flags::FREES_SPACE | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Refusable<LeasesExpired>, ApplyError> {
        refusable(ctx, |ctx| expire(ctx.txn, ctx.events, ctx.now_ms, &self.leases))
    }
}

impl fmt::Display for ExpireLeases {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(Self::NAME)
    }
}

/// Expires the given leases if their generation still matches. If a lease has too many keys, deletes only some, and
/// marks the lease as ending so that it accepts no new keys.
fn expire(
    txn: &mut Txn<'_>,
    events: &mut Vec<Event>,
    now_ms: u64,
    leases: &[(i64, u64)],
) -> Result<LeasesExpired, MvccError> {
    lease::check_batch_size(leases)?;
    let mut budget = test_scaled(MAX_EXPIRED_KEYS);
    let mut remaining = 0;
    for &(id, generation) in leases {
        let Some(lease) = LEASES.get(txn, &id)?.filter(|lease| lease.generation == generation) else { continue };
        let batch = lease::next_key_batch(txn, id, budget)?;
        budget -= batch.keys.len();
        lease::delete_keys(txn, events, now_ms, batch.keys)?;
        if batch.is_last {
            lease::remove(txn, events, id);
        } else {
            remaining += 1;
            LEASES.put(txn, &id, &store::Lease { ending: true, ..lease });
        }
    }
    Ok(LeasesExpired { remaining })
}

//! etcd's LeaseGrant.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::refusable::{Refusable, refusable};
use super::{LeaseGranted, lease};
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// The proposer chooses `id`, which is never 0. `ttl_s` is in seconds and at least the minimum TTL.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GrantLease {
    pub id: i64,
    pub ttl_s: i64,
}

impl Apply for GrantLease {
    const NAME: &'static str = "etcd_grant_lease";
    type Reply = Refusable<LeaseGranted>;

    fn flags(&self) -> Flags {
        Flags::empty()
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Refusable<LeaseGranted>, ApplyError> {
        refusable(ctx, |ctx| {
            let revision = lease::grant(ctx.txn, ctx.events, self.id, self.ttl_s)?;
            Ok(LeaseGranted { revision })
        })
    }

    fn is_registration(&self) -> bool {
        true
    }
}

impl fmt::Display for GrantLease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(Self::NAME)
    }
}

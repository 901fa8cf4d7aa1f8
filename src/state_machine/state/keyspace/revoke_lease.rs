//! etcd's LeaseRevoke: ends a lease and deletes its keys.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::refusable::{Refusable, refusable};
use super::{LeaseRevoked, lease};
use crate::state::{Apply, ApplyError, CommandContext, Flags};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevokeLease {
    pub id: i64,
}

impl Apply for RevokeLease {
    const NAME: &'static str = "etcd_revoke_lease";
    type Reply = Refusable<LeaseRevoked>;

    fn flags(&self) -> Flags {
        Flags::FREES_SPACE | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Refusable<LeaseRevoked>, ApplyError> {
        refusable(ctx, |ctx| {
            let revision = lease::revoke(ctx.txn, ctx.events, ctx.now_ms, self.id)?;
            Ok(LeaseRevoked { revision })
        })
    }
}

impl fmt::Display for RevokeLease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(Self::NAME)
    }
}

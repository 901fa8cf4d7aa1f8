//! Takes a privilege away from a role.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::grant::Grant;
use super::grant_key::GrantKey;
use super::shift::{GrantStatus, ShiftCache, StoredGrant};
use super::{grant_rows, origin, role};
use crate::state::engine::reply::AccessChanged;
use crate::state::streaming::broadcast::outbox;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Removes a grant. Succeeds if the grant is missing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revoke {
    pub key: GrantKey,
}

impl Apply for Revoke {
    const NAME: &'static str = "revoke";
    type Reply = AccessChanged;

    fn flags(&self) -> Flags {
        Flags::CATALOG | Flags::FREES_SPACE
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<AccessChanged, ApplyError> {
        role::seed_built_in_roles(ctx)?;
        role::ensure_exists(ctx, &self.key.role)?;
        revoke(ctx, &self.key)?;
        if let Some(imported_key) = origin::remove(ctx, &self.key)? {
            revoke(ctx, &imported_key)?;
        }
        Ok(AccessChanged)
    }
}

impl fmt::Display for Revoke {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "revoke {}", self.key)
    }
}

fn revoke(ctx: &mut CommandContext<'_, '_>, key: &GrantKey) -> Result<(), ApplyError> {
    let grants = ShiftCache::read(ctx.txn)?.lookup(ctx.txn, key)?;
    for grant in &grants {
        grant_rows::remove(ctx, &grant.key, &grant.row, &GrantStatus::Current)?;
        grant_rows::emit_changed(ctx, key);
    }
    if let Some(StoredGrant { row, .. }) = grants.into_iter().next() {
        let revoked = Grant { key: key.clone(), grantor: row.grantor, of_group: row.of_group };
        outbox::revoked(ctx, &revoked)?;
    }
    Ok(())
}

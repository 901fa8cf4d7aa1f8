//! Limits the number of collections that a user may create.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::role;
use crate::error::Rejection;
use crate::pb::store;
use crate::state::catalog::name;
use crate::state::engine::reply::AccessChanged;
use crate::state::engine::tables::USERS;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Sets or removes the limit on a user's collections.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LimitCollections {
    pub user: String,
    pub limit: Option<u64>,
}

impl Apply for LimitCollections {
    const NAME: &'static str = "limit_collections";
    type Reply = AccessChanged;

    fn flags(&self) -> Flags {
        Flags::CATALOG
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<AccessChanged, ApplyError> {
        role::seed_built_in_roles(ctx)?;
        let row = USERS.get(ctx.txn, &self.user)?.ok_or_else(|| Rejection::invalid("user not found"))?;
        USERS.put(ctx.txn, &self.user, &store::User { max_collections: self.limit, ..row });
        Ok(AccessChanged)
    }
}

impl fmt::Display for LimitCollections {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "limit collections of user {}", name::escape(&self.user))
    }
}

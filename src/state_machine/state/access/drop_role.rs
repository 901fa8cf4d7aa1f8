//! Drops a role, with its grants and its bindings to users.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::names::is_built_in;
use super::{cascade, role, totals};
use crate::error::Rejection;
use crate::state::catalog::name;
use crate::state::engine::reply::AccessChanged;
use crate::state::engine::tables::ROLES;
use crate::state::streaming::broadcast::outbox;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DropRole {
    pub name: String,
    /// Whether to drop the role even if it has grants, which are then deleted.
    pub force: bool,
}

impl Apply for DropRole {
    const NAME: &'static str = "drop_role";
    type Reply = AccessChanged;

    fn flags(&self) -> Flags {
        Flags::CATALOG | Flags::FREES_SPACE | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<AccessChanged, ApplyError> {
        role::seed_built_in_roles(ctx)?;
        if is_built_in(&self.name) {
            let detail = format!("the role[{}] is a builtin role, which can't be dropped", self.name);
            return Err(Rejection::NotPermitted { detail }.into());
        }
        let row = role::require(ctx, &self.name)?;
        if !self.force && cascade::has_grants(ctx, &self.name, row.grants)? {
            let detail = "fail to drop the role that it has privileges. Use REVOKE API to revoke privileges";
            return Err(Rejection::invalid(detail).into());
        }
        let grants = cascade::delete_role_grants(ctx, &self.name)?;
        let users = cascade::unbind_users(ctx, &self.name)?;
        outbox::role_dropped(ctx, &self.name, self.force, users.as_deref(), grants.as_deref())?;
        ROLES.delete(ctx.txn, &self.name);
        totals::update(ctx.txn, |totals| {
            totals.roles = totals.roles.checked_sub(1)?;
            Some(())
        })?;
        role::emit_changed(ctx, &self.name);
        Ok(AccessChanged)
    }
}

impl fmt::Display for DropRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "drop role {}", name::escape(&self.name))
    }
}

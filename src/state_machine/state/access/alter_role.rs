//! Changes a role's description.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::names::is_built_in;
use super::role;
use super::user::check_description;
use crate::error::Rejection;
use crate::state::catalog::name;
use crate::state::engine::reply::AccessChanged;
use crate::state::engine::tables::ROLES;
use crate::state::streaming::broadcast::outbox;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlterRole {
    pub name: String,
    pub description: String,
}

impl Apply for AlterRole {
    const NAME: &'static str = "alter_role";
    type Reply = AccessChanged;

    fn flags(&self) -> Flags {
        Flags::CATALOG
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<AccessChanged, ApplyError> {
        role::seed_built_in_roles(ctx)?;
        if is_built_in(&self.name) {
            let detail = format!("the role[{}] is a builtin role, which can't be altered", self.name);
            return Err(Rejection::NotPermitted { detail }.into());
        }
        let mut row = role::require(ctx, &self.name)?;
        check_description("role", &self.description)?;
        row.description = self.description.clone();
        ROLES.put(ctx.txn, &self.name, &row);
        outbox::role_set(ctx, &self.name, false)?;
        role::emit_changed(ctx, &self.name);
        Ok(AccessChanged)
    }
}

impl fmt::Display for AlterRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "alter role {}", name::escape(&self.name))
    }
}

//! Gives a role to a user, or takes it away.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::event::AccessEvent;
use super::names::check_name;
use super::role;
use super::shift::ShiftCache;
use crate::error::Rejection;
use crate::state::catalog::name;
use crate::state::engine::reply::AccessChanged;
use crate::state::engine::tables::{USER_ROLES, USERS};
use crate::state::streaming::broadcast::outbox;
use crate::state::{Apply, ApplyError, CommandContext, Event, Flags};

/// Grants a role to a user or revokes it. Succeeds if nothing changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BindRole {
    pub user: String,
    pub role: String,
    pub bind: bool,
}

impl Apply for BindRole {
    const NAME: &'static str = "bind_role";
    type Reply = AccessChanged;

    fn flags(&self) -> Flags {
        Flags::CATALOG
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<AccessChanged, ApplyError> {
        role::seed_built_in_roles(ctx)?;
        role::require(ctx, &self.role)?;
        check_name("user name", &self.user)?;
        let had_role = match USER_ROLES.get(ctx.txn, &(self.user.clone().into(), self.role.clone()))? {
            Some(row) => ShiftCache::read(ctx.txn)?.has_role(ctx.txn, &self.role, &row)?,
            None => false,
        };
        if self.bind {
            if USERS.get(ctx.txn, &self.user)?.is_none() {
                return Err(Rejection::invalid(format!("user {:?} not found", self.user)).into());
            }
            role::bind(ctx, &self.user, &self.role)?;
        } else {
            role::unbind(ctx, &self.user, &self.role);
        }
        if self.bind && !had_role {
            outbox::role_bound(ctx, &self.user, &self.role)?;
        } else if !self.bind && had_role {
            outbox::role_unbound(ctx, &self.user, &self.role)?;
        }
        ctx.events.push(Event::Access(AccessEvent::User { name: self.user.clone() }));
        Ok(AccessChanged)
    }
}

impl fmt::Display for BindRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let role = name::escape(&self.role);
        let user = name::escape(&self.user);
        if self.bind { write!(f, "give role {role} to {user}") } else { write!(f, "take role {role} from {user}") }
    }
}

//! Drops a user, with its bindings to roles.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::event::AccessEvent;
use super::names::ROOT;
use super::view::AccessView;
use super::{overlap, role, totals};
use crate::error::Rejection;
use crate::state::catalog::name;
use crate::state::engine::reply::AccessChanged;
use crate::state::engine::table::KeyName;
use crate::state::engine::tables::{USER_ROLES, USERS};
use crate::state::streaming::broadcast::outbox;
use crate::state::{Apply, ApplyError, CommandContext, Event, Flags};

/// Deletes a user. Succeeds if the user is missing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DropUser {
    pub name: String,
}

impl Apply for DropUser {
    const NAME: &'static str = "drop_user";
    type Reply = AccessChanged;

    fn flags(&self) -> Flags {
        Flags::CATALOG | Flags::FREES_SPACE | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<AccessChanged, ApplyError> {
        role::seed_built_in_roles(ctx)?;
        if self.name == ROOT {
            return Err(Rejection::NotPermitted { detail: "root user cannot be deleted".to_owned() }.into());
        }
        if USERS.get(ctx.txn, &self.name)?.is_none() {
            return Ok(AccessChanged);
        }
        USERS.delete(ctx.txn, &self.name);
        overlap::end(ctx, &self.name)?;
        let roles = AccessView::new(ctx.txn).user_roles(&self.name)?;
        for ((_, role), _) in USER_ROLES.page(ctx.txn, &KeyName::from(self.name.clone()), None, usize::MAX)? {
            role::unbind(ctx, &self.name, &role);
        }
        outbox::user_dropped(ctx, &self.name, &roles)?;
        totals::update(ctx.txn, |totals| {
            totals.users = totals.users.checked_sub(1)?;
            Some(())
        })?;
        ctx.events.push(Event::Access(AccessEvent::User { name: self.name.clone() }));
        Ok(AccessChanged)
    }
}

impl fmt::Display for DropUser {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "drop user {}", name::escape(&self.name))
    }
}

//! Changes a user's password or description.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::event::AccessEvent;
use super::user::{check_description, check_hash, next_generation};
use super::{overlap, role};
use crate::error::Rejection;
use crate::state::catalog::name;
use crate::state::engine::reply::AccessChanged;
use crate::state::engine::tables::USERS;
use crate::state::streaming::broadcast::outbox;
use crate::state::{Apply, ApplyError, CommandContext, Event, Flags};

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdateUser {
    pub name: String,
    pub password_hash: Option<String>,
    pub description: Option<String>,
    /// The version of the old password that the caller supplied. `None` if the caller need not supply a password.
    pub verified_generation: Option<u64>,
}

impl Apply for UpdateUser {
    const NAME: &'static str = "update_user";
    type Reply = AccessChanged;

    fn flags(&self) -> Flags {
        Flags::CATALOG
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<AccessChanged, ApplyError> {
        role::seed_built_in_roles(ctx)?;
        let wrong_password =
            || Rejection::NotAuthenticated { detail: format!("old password not correct for {}", self.name) };
        let Some(mut row) = USERS.get(ctx.txn, &self.name)? else {
            return Err(match self.verified_generation {
                Some(_) => wrong_password().into(),
                None => Rejection::invalid("user not found").into(),
            });
        };
        // The password changed after the caller's old password was verified.
        if self.verified_generation.is_some_and(|verified_generation| verified_generation != row.generation) {
            return Err(wrong_password().into());
        }
        if let Some(hash) = &self.password_hash {
            check_hash(hash)?;
            row.password_hash = hash.clone();
            row.generation = next_generation(ctx)?;
            overlap::end(ctx, &self.name)?;
        }
        if let Some(description) = &self.description {
            check_description("user", description)?;
            row.description = description.clone();
        }
        USERS.put(ctx.txn, &self.name, &row);
        outbox::user_set(ctx, &self.name, false)?;
        ctx.events.push(Event::Access(AccessEvent::User { name: self.name.clone() }));
        Ok(AccessChanged)
    }
}

impl fmt::Display for UpdateUser {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "update user {}", name::escape(&self.name))
    }
}

/// Omits the hash, because commands are printed.
impl fmt::Debug for UpdateUser {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("UpdateUser").field("name", &self.name).finish_non_exhaustive()
    }
}

//! Creates a user.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::names::ROOT;
use super::{role, totals, user};
use crate::error::Rejection;
use crate::state::catalog::name;
use crate::state::engine::reply::AccessChanged;
use crate::state::engine::tables::USERS;
use crate::state::streaming::broadcast::outbox;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateUser {
    pub name: String,
    /// The hash in bcrypt's text form.
    pub password_hash: String,
    pub description: String,
    /// Maximum number of users in the cluster, root included.
    pub max_users: u64,
}

impl Apply for CreateUser {
    const NAME: &'static str = "create_user";
    type Reply = AccessChanged;

    fn flags(&self) -> Flags {
        Flags::CATALOG
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<AccessChanged, ApplyError> {
        role::seed_built_in_roles(ctx)?;
        // The name root is reserved even if the first leader has not created that user yet.
        if self.name == ROOT || USERS.get(ctx.txn, &self.name)?.is_some() {
            return Err(Rejection::invalid(format!("user already exists: {}", self.name)).into());
        }
        if totals::get(ctx.txn)?.users >= self.max_users {
            let detail = "unable to add user because the number of users has reached the limit".to_owned();
            return Err(Rejection::QuotaExceeded { detail }.into());
        }
        user::insert(ctx, &self.name, &self.password_hash, &self.description)?;
        outbox::user_set(ctx, &self.name, true)?;
        Ok(AccessChanged)
    }
}

impl fmt::Display for CreateUser {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "create user {}", name::escape(&self.name))
    }
}

/// Omits the hash, because commands are printed.
impl fmt::Debug for CreateUser {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CreateUser").field("name", &self.name).finish_non_exhaustive()
    }
}

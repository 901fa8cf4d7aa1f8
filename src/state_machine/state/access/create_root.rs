//! Creates root and the grants of `public`. The first leader proposes this if root is missing.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::grant::Grant;
use super::names::ROOT;
use super::{grant, grant_rows, role, user};
use crate::state::engine::reply::AccessChanged;
use crate::state::engine::tables::USERS;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateRoot {
    /// The proposer creates the hash, because hashing needs a random salt.
    pub password_hash: String,
    /// The grants of the role `public`.
    pub grants: Vec<Grant>,
}

impl Apply for CreateRoot {
    const NAME: &'static str = "create_root";
    type Reply = AccessChanged;

    fn flags(&self) -> Flags {
        Flags::empty()
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<AccessChanged, ApplyError> {
        role::seed_built_in_roles(ctx)?;
        if USERS.get(ctx.txn, &ROOT.to_owned())?.is_none() {
            user::insert(ctx, ROOT, &self.password_hash, "")?;
            for grant in &self.grants {
                grant::restore(ctx, grant)?;
                grant_rows::emit_changed(ctx, &grant.key);
            }
        }
        Ok(AccessChanged)
    }
}

impl fmt::Display for CreateRoot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("create user root")
    }
}

/// Omits the hash, because commands are printed.
impl fmt::Debug for CreateRoot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CreateRoot").field("grants", &self.grants).finish_non_exhaustive()
    }
}

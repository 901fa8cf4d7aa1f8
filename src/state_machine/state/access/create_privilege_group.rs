//! Creates an empty privilege group.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{group, role};
use crate::error::Rejection;
use crate::state::catalog::name;
use crate::state::engine::reply::AccessChanged;
use crate::state::streaming::broadcast::outbox;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreatePrivilegeGroup {
    pub name: String,
}

impl Apply for CreatePrivilegeGroup {
    const NAME: &'static str = "create_privilege_group";
    type Reply = AccessChanged;

    fn flags(&self) -> Flags {
        Flags::CATALOG | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<AccessChanged, ApplyError> {
        role::seed_built_in_roles(ctx)?;
        if group::lookup(ctx.txn, &self.name)?.is_some() {
            return Err(Rejection::invalid(format!("privilege group name [{}] is defined by users", self.name)).into());
        }
        let group_count = group::count(ctx.txn)?;
        group::insert(ctx, &self.name, group_count)?;
        outbox::group_created(ctx, &self.name)?;
        Ok(AccessChanged)
    }
}

impl fmt::Display for CreatePrivilegeGroup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "create privilege group {}", name::escape(&self.name))
    }
}

//! Drops a privilege group, and removes it from the groups that contain it.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{grant_rows, group, role};
use crate::error::Rejection;
use crate::state::catalog::name;
use crate::state::engine::limits::{MAX_PRIVILEGE_GROUPS, test_scaled};
use crate::state::engine::reply::AccessChanged;
use crate::state::engine::tables::PRIVILEGE_GROUPS;
use crate::state::streaming::broadcast::outbox;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Deletes a group. Succeeds if the group is missing; fails if a role was granted it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DropPrivilegeGroup {
    pub name: String,
}

impl Apply for DropPrivilegeGroup {
    const NAME: &'static str = "drop_privilege_group";
    type Reply = AccessChanged;

    fn flags(&self) -> Flags {
        Flags::CATALOG | Flags::FREES_SPACE | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<AccessChanged, ApplyError> {
        role::seed_built_in_roles(ctx)?;
        if group::lookup(ctx.txn, &self.name)?.is_none() {
            return Ok(AccessChanged);
        }
        if let Some(role) = grant_rows::find_role_with_group(ctx.txn, &self.name)? {
            let group = &self.name;
            let detail =
                format!("privilege group [{group}] is used by role [{role}], Use REVOKE API to revoke it first");
            return Err(Rejection::invalid(detail).into());
        }
        PRIVILEGE_GROUPS.delete(ctx.txn, &self.name);
        // Otherwise a new group with the same name would inherit the membership.
        for (parent, mut row) in PRIVILEGE_GROUPS.page(ctx.txn, &(), None, test_scaled(MAX_PRIVILEGE_GROUPS))? {
            if row.privileges.contains(&self.name) {
                group::remove_member(&mut row, &self.name);
                PRIVILEGE_GROUPS.put(ctx.txn, &parent, &row);
                outbox::group_changed(ctx, &parent, std::slice::from_ref(&self.name), false)?;
            }
        }
        outbox::group_dropped(ctx, &self.name)?;
        group::emit_changed(ctx);
        Ok(AccessChanged)
    }
}

impl fmt::Display for DropPrivilegeGroup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "drop privilege group {}", name::escape(&self.name))
    }
}

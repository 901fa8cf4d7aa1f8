//! Adds members to a privilege group, or removes them.

use std::fmt;

use roost_machine::kv::Read;
use serde::{Deserialize, Serialize};

use super::group::GroupMember;
use super::names::check_name;
use super::{group, role};
use crate::error::Rejection;
use crate::pb::store;
use crate::state::catalog::name;
use crate::state::engine::limits::MAX_GROUP_PRIVILEGES;
use crate::state::engine::reply::AccessChanged;
use crate::state::engine::tables::PRIVILEGE_GROUPS;
use crate::state::streaming::broadcast::outbox;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlterPrivilegeGroup {
    pub name: String,
    pub members: Vec<GroupMember>,
    pub add: bool,
}

impl Apply for AlterPrivilegeGroup {
    const NAME: &'static str = "change_privilege_group";
    type Reply = AccessChanged;

    fn flags(&self) -> Flags {
        Flags::CATALOG | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<AccessChanged, ApplyError> {
        role::seed_built_in_roles(ctx)?;
        self.write(ctx)?;
        let members: Vec<String> = self.members.iter().map(|member| member.name.clone()).collect();
        outbox::group_changed(ctx, &self.name, &members, self.add)?;
        Ok(AccessChanged)
    }
}

impl fmt::Display for AlterPrivilegeGroup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "change privilege group {}", name::escape(&self.name))
    }
}

impl AlterPrivilegeGroup {
    /// Updates the group without broadcasting the change to the WAL.
    pub(super) fn write(&self, ctx: &mut CommandContext<'_, '_>) -> Result<(), ApplyError> {
        let not_found = || {
            let name = &self.name;
            Rejection::invalid(format!("there is no privilege group name [{name}] defined in system to operate"))
        };
        let mut row = group::lookup(ctx.txn, &self.name)?.ok_or_else(not_found)?;
        if self.members.is_empty() {
            return Err(Rejection::invalid("privileges is empty when alter the privilege group").into());
        }
        for member in &self.members {
            if self.add {
                add_member(ctx, &self.name, &mut row, member)?;
            } else {
                group::remove_member(&mut row, &member.name);
            }
        }
        PRIVILEGE_GROUPS.put(ctx.txn, &self.name, &row);
        group::emit_changed(ctx);
        Ok(())
    }
}

/// Adds a member, which must have the same level as the existing members.
fn add_member(
    ctx: &CommandContext<'_, '_>,
    name: &str,
    row: &mut store::PrivilegeGroup,
    member: &GroupMember,
) -> Result<(), ApplyError> {
    check_name("privilege", &member.name)?;
    let level = match member.level {
        Some(level) => level as u32,
        None => nested_group_level(ctx.txn, name, &member.name)?,
    };
    if row.level != 0 && level != row.level {
        return Err(Rejection::invalid("privileges are not the same privilege level").into());
    }
    row.level = level;
    if !row.privileges.contains(&member.name) {
        if row.privileges.len() >= MAX_GROUP_PRIVILEGES {
            let detail = format!("a privilege group holds at most {MAX_GROUP_PRIVILEGES} names");
            return Err(Rejection::QuotaExceeded { detail }.into());
        }
        row.privileges.push(member.name.clone());
        row.privileges.sort_unstable();
    }
    Ok(())
}

/// Returns the level of a custom group that is added to another one. Rejects a group without members, which has no
/// level, and the parent itself, which would have no effect.
fn nested_group_level(read: &dyn Read, parent: &str, name: &str) -> Result<u32, ApplyError> {
    let not_found = || {
        let text = "there is no privilege name or privilege group name";
        Rejection::invalid(format!("{text} [{name}] defined in system to operate"))
    };
    match group::lookup(read, name)? {
        Some(row) if row.level != 0 && name != parent => Ok(row.level),
        _ => Err(not_found().into()),
    }
}

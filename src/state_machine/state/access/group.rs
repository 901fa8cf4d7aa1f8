//! Custom privilege groups: one name for several privileges of the same level.

use std::io;

use roost_machine::kv::Read;
use serde::{Deserialize, Serialize};

use super::{check_name, grant};
use crate::error::Rejection;
use crate::pb::store;
use crate::state::Reply;
use crate::state::engine::context::{ApplyError, CommandContext, CommandResult};
use crate::state::engine::limits::{MAX_GROUP_PRIVILEGES, MAX_PRIVILEGE_GROUPS, test_scaled};
use crate::state::engine::tables::PRIVILEGE_GROUPS;
use crate::state::streaming::broadcast::outbox;

/// The scope of a privilege, stored by its number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum PrivilegeLevel {
    Cluster = 1,
    Database = 2,
    Collection = 3,
}

impl PrivilegeLevel {
    pub fn from_number(number: u32) -> Option<Self> {
        [Self::Cluster, Self::Database, Self::Collection].into_iter().find(|level| *level as u32 == number)
    }
}

/// A member of a privilege group: a privilege or another group, under its API name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupMember {
    pub name: String,
    /// `None` means a custom group, which must exist.
    pub level: Option<PrivilegeLevel>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreatePrivilegeGroup {
    pub name: String,
}

/// Deletes a group. Succeeds if the group is missing; fails if a role was granted it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DropPrivilegeGroup {
    pub name: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlterPrivilegeGroup {
    pub name: String,
    pub members: Vec<GroupMember>,
    pub add: bool,
}

/// The first apply version that removes a dropped group from the groups that contain it. Otherwise a new group with the
/// same name would inherit the membership.
const DROP_MEMBERSHIP_SINCE: u32 = 6;

pub(crate) fn lookup(read: &dyn Read, name: &str) -> io::Result<Option<store::PrivilegeGroup>> {
    PRIVILEGE_GROUPS.get(read, &name.to_owned())
}

/// Returns the number of groups, capped at `MAX_PRIVILEGE_GROUPS`.
pub(crate) fn count(read: &dyn Read) -> io::Result<usize> {
    Ok(PRIVILEGE_GROUPS.page(read, &(), None, test_scaled(MAX_PRIVILEGE_GROUPS))?.len())
}

/// Writes a new empty group. The caller has checked that the name is free, and passes the current number of groups.
pub(crate) fn insert(ctx: &mut CommandContext<'_, '_>, name: &str, group_count: usize) -> Result<(), ApplyError> {
    check_name("privilege group name", name)?;
    if group_count >= test_scaled(MAX_PRIVILEGE_GROUPS) {
        let detail = format!("there are {MAX_PRIVILEGE_GROUPS} privilege groups already");
        return Err(Rejection::QuotaExceeded { detail }.into());
    }
    PRIVILEGE_GROUPS.put(ctx.txn, &name.to_owned(), &store::PrivilegeGroup::default());
    grant::emit_groups_changed(ctx);
    Ok(())
}

impl CreatePrivilegeGroup {
    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> CommandResult {
        if lookup(ctx.txn, &self.name)?.is_some() {
            return Err(Rejection::invalid(format!("privilege group name [{}] is defined by users", self.name)).into());
        }
        let group_count = count(ctx.txn)?;
        insert(ctx, &self.name, group_count)?;
        outbox::group_created(ctx, &self.name)?;
        Ok(Reply::AccessChanged)
    }
}

impl DropPrivilegeGroup {
    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> CommandResult {
        if lookup(ctx.txn, &self.name)?.is_none() {
            return Ok(Reply::AccessChanged);
        }
        if let Some(role) = grant::find_role_with_group(ctx.txn, &self.name)? {
            let group = &self.name;
            let detail =
                format!("privilege group [{group}] is used by role [{role}], Use REVOKE API to revoke it first");
            return Err(Rejection::invalid(detail).into());
        }
        PRIVILEGE_GROUPS.delete(ctx.txn, &self.name);
        if ctx.apply_version >= DROP_MEMBERSHIP_SINCE {
            for (parent, mut row) in PRIVILEGE_GROUPS.page(ctx.txn, &(), None, test_scaled(MAX_PRIVILEGE_GROUPS))? {
                if row.privileges.contains(&self.name) {
                    remove_member(&mut row, &self.name);
                    PRIVILEGE_GROUPS.put(ctx.txn, &parent, &row);
                    outbox::group_changed(ctx, &parent, std::slice::from_ref(&self.name), false)?;
                }
            }
        }
        outbox::group_dropped(ctx, &self.name)?;
        grant::emit_groups_changed(ctx);
        Ok(Reply::AccessChanged)
    }
}

impl AlterPrivilegeGroup {
    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> CommandResult {
        self.write(ctx)?;
        let members: Vec<String> = self.members.iter().map(|member| member.name.clone()).collect();
        outbox::group_changed(ctx, &self.name, &members, self.add)?;
        Ok(Reply::AccessChanged)
    }

    /// Updates the group without broadcasting the change to the WAL.
    pub(super) fn write(&self, ctx: &mut CommandContext<'_, '_>) -> Result<(), ApplyError> {
        let not_found = || {
            let name = &self.name;
            Rejection::invalid(format!("there is no privilege group name [{name}] defined in system to operate"))
        };
        let mut row = lookup(ctx.txn, &self.name)?.ok_or_else(not_found)?;
        if self.members.is_empty() {
            return Err(Rejection::invalid("privileges is empty when alter the privilege group").into());
        }
        for member in &self.members {
            if self.add {
                add_member(ctx, &self.name, &mut row, member)?;
            } else {
                remove_member(&mut row, &member.name);
            }
        }
        PRIVILEGE_GROUPS.put(ctx.txn, &self.name, &row);
        grant::emit_groups_changed(ctx);
        Ok(())
    }
}

/// Removes a member. A group without members has no level.
fn remove_member(row: &mut store::PrivilegeGroup, member: &str) {
    row.privileges.retain(|name| name != member);
    if row.privileges.is_empty() {
        row.level = 0;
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
    match lookup(read, name)? {
        Some(row) if row.level != 0 && name != parent => Ok(row.level),
        _ => Err(not_found().into()),
    }
}

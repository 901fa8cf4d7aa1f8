//! Commands that create, alter and drop roles, and bind them to users.

use std::io;

use serde::{Deserialize, Serialize};

use super::command::AccessEvent;
use super::shift::{ShiftCache, USERS_CUT_SINCE};
use super::user::check_description;
use super::{AccessView, MILVUS_26_ERRORS_SINCE, cascade, check_name, is_built_in, update_totals};
use crate::error::Rejection;
use crate::pb::store;
use crate::state::engine::context::{ApplyError, CommandContext, CommandResult};
use crate::state::engine::tables::{ROLE_USERS, ROLES, USER_ROLES, USERS};
use crate::state::streaming::broadcast::outbox;
use crate::state::{Event, Reply};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateRole {
    pub name: String,
    pub description: String,
    /// Maximum number of roles in the cluster, the built-in ones included.
    pub max_roles: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlterRole {
    pub name: String,
    pub description: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DropRole {
    pub name: String,
    /// Whether to drop the role even if it has grants, which are then deleted.
    pub force: bool,
}

/// Grants a role to a user or revokes it. Succeeds if nothing changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BindRole {
    pub user: String,
    pub role: String,
    pub bind: bool,
}

pub fn role_not_found() -> Rejection {
    Rejection::invalid("not found the role, maybe the role isn't existed or internal system error")
}

pub(super) fn require(ctx: &CommandContext<'_, '_>, name: &str) -> Result<store::Role, ApplyError> {
    Ok(ROLES.get(ctx.txn, &name.to_owned())?.ok_or_else(role_not_found)?)
}

/// Checks that the role named in a grant or revoke exists.
pub(crate) fn ensure_exists(ctx: &CommandContext<'_, '_>, name: &str) -> Result<(), ApplyError> {
    if ctx.apply_version < MILVUS_26_ERRORS_SINCE {
        return require(ctx, name).map(|_| ());
    }
    let missing = || Rejection::invalid(format!("the role {name:?} does not exist"));
    Ok(ROLES.get(ctx.txn, &name.to_owned())?.map(|_| ()).ok_or_else(missing)?)
}

/// Writes a new role. The caller checked that the name is free.
pub(crate) fn insert(ctx: &mut CommandContext<'_, '_>, name: &str, description: &str) -> Result<(), ApplyError> {
    check_name("role name", name)?;
    check_description("role", description)?;
    ROLES.put(ctx.txn, &name.to_owned(), &store::Role { description: description.to_owned(), grants: 0 });
    update_totals(ctx.txn, |totals| {
        totals.roles = totals.roles.checked_add(1)?;
        Some(())
    })?;
    emit_changed(ctx, name);
    Ok(())
}

/// Grants the role to the user. The caller checked that both exist.
pub(crate) fn bind(ctx: &mut CommandContext<'_, '_>, user: &str, role: &str) -> io::Result<()> {
    // `written` orders the binding relative to role cuts, the tombstones of dropped roles (see shift.rs).
    let supports_cuts = ctx.apply_version >= USERS_CUT_SINCE;
    let row = store::Binding { written: if supports_cuts { AccessView::new(ctx.txn).totals()?.shifts } else { 0 } };
    USER_ROLES.put(ctx.txn, &(user.to_owned().into(), role.to_owned()), &row);
    ROLE_USERS.put(ctx.txn, &(role.to_owned().into(), user.to_owned()), &row);
    Ok(())
}

/// Deletes the rows of the binding, whether it is still valid or not.
pub(super) fn unbind(ctx: &mut CommandContext<'_, '_>, user: &str, role: &str) {
    USER_ROLES.delete(ctx.txn, &(user.to_owned().into(), role.to_owned()));
    ROLE_USERS.delete(ctx.txn, &(role.to_owned().into(), user.to_owned()));
}

fn emit_changed(ctx: &mut CommandContext<'_, '_>, name: &str) {
    ctx.events.push(Event::Access(AccessEvent::Role { name: name.to_owned() }));
}

/// Quotes like Go. Older apply versions put the result in the state hash, so it must not depend on Unicode tables.
fn go_quote(text: &str) -> String {
    let mut quoted = String::from('"');
    for character in text.chars() {
        match character {
            '"' | '\\' => quoted.extend(['\\', character]),
            _ if character.is_ascii_control() => quoted.extend(character.escape_default()),
            _ => quoted.push(character),
        }
    }
    quoted.push('"');
    quoted
}

impl CreateRole {
    /// Formats the role as Milvus prints its `RoleEntity` in errors.
    fn format_entity(&self, ctx: &CommandContext<'_, '_>) -> String {
        let CreateRole { name, description, .. } = self;
        match description.as_str() {
            _ if ctx.apply_version < MILVUS_26_ERRORS_SINCE => name.clone(),
            "" => format!("name:{name:?}"),
            description => format!("name:{name:?} description:{}", go_quote(description)),
        }
    }

    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> CommandResult {
        if ROLES.get(ctx.txn, &self.name)?.is_some() {
            return Err(Rejection::invalid(format!("role [{}] already exists", self.format_entity(ctx))).into());
        }
        if AccessView::new(ctx.txn).totals()?.roles >= self.max_roles {
            let detail = "unable to create role because the number of roles has reached the limit".to_owned();
            return Err(Rejection::QuotaExceeded { detail }.into());
        }
        insert(ctx, &self.name, &self.description)?;
        outbox::role_set(ctx, &self.name, true)?;
        Ok(Reply::AccessChanged)
    }
}

impl AlterRole {
    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> CommandResult {
        if is_built_in(&self.name) {
            let detail = format!("the role[{}] is a builtin role, which can't be altered", self.name);
            return Err(Rejection::NotPermitted { detail }.into());
        }
        let mut row = require(ctx, &self.name)?;
        check_description("role", &self.description)?;
        row.description = self.description.clone();
        ROLES.put(ctx.txn, &self.name, &row);
        outbox::role_set(ctx, &self.name, false)?;
        emit_changed(ctx, &self.name);
        Ok(Reply::AccessChanged)
    }
}

impl DropRole {
    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> CommandResult {
        if is_built_in(&self.name) {
            let detail = format!("the role[{}] is a builtin role, which can't be dropped", self.name);
            return Err(Rejection::NotPermitted { detail }.into());
        }
        let row = require(ctx, &self.name)?;
        if !self.force && cascade::has_grants(ctx, &self.name, row.grants)? {
            let detail = "fail to drop the role that it has privileges. Use REVOKE API to revoke privileges";
            return Err(Rejection::invalid(detail).into());
        }
        let grants = cascade::delete_role_grants(ctx, &self.name)?;
        let users = cascade::unbind_users(ctx, &self.name)?;
        outbox::role_dropped(ctx, &self.name, self.force, users.as_deref(), grants.as_deref())?;
        ROLES.delete(ctx.txn, &self.name);
        update_totals(ctx.txn, |totals| {
            totals.roles = totals.roles.checked_sub(1)?;
            Some(())
        })?;
        emit_changed(ctx, &self.name);
        Ok(Reply::AccessChanged)
    }
}

impl BindRole {
    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> CommandResult {
        require(ctx, &self.role)?;
        check_name("user name", &self.user)?;
        let had_role = match USER_ROLES.get(ctx.txn, &(self.user.clone().into(), self.role.clone()))? {
            Some(row) => ShiftCache::read(ctx.txn)?.has_role(ctx.txn, &self.role, &row)?,
            None => false,
        };
        if self.bind {
            if USERS.get(ctx.txn, &self.user)?.is_none() {
                let suffix =
                    if ctx.apply_version < MILVUS_26_ERRORS_SINCE { ": failed to check user existence" } else { "" };
                return Err(Rejection::invalid(format!("user {:?} not found{suffix}", self.user)).into());
            }
            bind(ctx, &self.user, &self.role)?;
        } else {
            unbind(ctx, &self.user, &self.role);
        }
        match (had_role, self.bind) {
            (false, true) => outbox::role_bound(ctx, &self.user, &self.role)?,
            (true, false) => outbox::role_unbound(ctx, &self.user, &self.role)?,
            (true, true) | (false, false) => {}
        }
        ctx.events.push(Event::Access(AccessEvent::User { name: self.user.clone() }));
        Ok(Reply::AccessChanged)
    }
}

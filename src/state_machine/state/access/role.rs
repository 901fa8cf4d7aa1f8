//! The rows of roles, and of their bindings to users.

use std::io;

use super::event::AccessEvent;
use super::names::{ADMIN, PUBLIC, check_name};
use super::totals;
use super::user::check_description;
use crate::error::Rejection;
use crate::pb::store;
use crate::state::engine::tables::{ACCESS_TOTALS, ROLE_USERS, ROLES, USER_ROLES};
use crate::state::{ApplyError, CommandContext, Event};

pub fn role_not_found() -> Rejection {
    Rejection::invalid("not found the role, maybe the role isn't existed or internal system error")
}

pub(super) fn require(ctx: &CommandContext<'_, '_>, name: &str) -> Result<store::Role, ApplyError> {
    Ok(ROLES.get(ctx.txn, &name.to_owned())?.ok_or_else(role_not_found)?)
}

/// Checks that the role named in a grant or revoke exists.
pub(crate) fn ensure_exists(ctx: &CommandContext<'_, '_>, name: &str) -> Result<(), ApplyError> {
    let missing = || Rejection::invalid(format!("the role {name:?} does not exist"));
    Ok(ROLES.get(ctx.txn, &name.to_owned())?.map(|_| ()).ok_or_else(missing)?)
}

/// Writes a new role. The caller checked that the name is free.
pub(crate) fn insert(ctx: &mut CommandContext<'_, '_>, name: &str, description: &str) -> Result<(), ApplyError> {
    check_name("role name", name)?;
    check_description("role", description)?;
    ROLES.put(ctx.txn, &name.to_owned(), &store::Role { description: description.to_owned(), grants: 0 });
    totals::update(ctx.txn, |totals| {
        totals.roles = totals.roles.checked_add(1)?;
        Some(())
    })?;
    emit_changed(ctx, name);
    Ok(())
}

/// Grants the role to the user. The caller checked that both exist.
pub(crate) fn bind(ctx: &mut CommandContext<'_, '_>, user: &str, role: &str) -> io::Result<()> {
    // `written` orders the binding relative to role cuts, the tombstones of dropped roles (see shift.rs).
    let row = store::Binding { written: totals::get(ctx.txn)?.shifts };
    USER_ROLES.put(ctx.txn, &(user.to_owned().into(), role.to_owned()), &row);
    ROLE_USERS.put(ctx.txn, &(role.to_owned().into(), user.to_owned()), &row);
    Ok(())
}

/// Deletes the rows of the binding, whether it is still valid or not.
pub(super) fn unbind(ctx: &mut CommandContext<'_, '_>, user: &str, role: &str) {
    USER_ROLES.delete(ctx.txn, &(user.to_owned().into(), role.to_owned()));
    ROLE_USERS.delete(ctx.txn, &(role.to_owned().into(), user.to_owned()));
}

pub(super) fn emit_changed(ctx: &mut CommandContext<'_, '_>, name: &str) {
    ctx.events.push(Event::Access(AccessEvent::Role { name: name.to_owned() }));
}

/// Writes the built-in roles before the first command that needs roles.
pub(crate) fn seed_built_in_roles(ctx: &mut CommandContext<'_, '_>) -> io::Result<()> {
    if ACCESS_TOTALS.get(ctx.txn, &())?.is_some() {
        return Ok(());
    }
    for role in [ADMIN, PUBLIC] {
        ROLES.put(ctx.txn, &role.to_owned(), &store::Role::default());
    }
    ACCESS_TOTALS.put(ctx.txn, &(), &store::AccessTotals { roles: 2, ..store::AccessTotals::default() });
    // Subscribers that read the tables earlier do not have these roles.
    ctx.events.push(Event::Access(AccessEvent::Everything));
    Ok(())
}

/// Writes the built-in roles into cleared tables. Keeps the password generation, which keys the nodes' login caches.
pub(crate) fn reseed(ctx: &mut CommandContext<'_, '_>) -> io::Result<()> {
    let generation = ACCESS_TOTALS.get_or_default(ctx.txn, &())?.generation;
    ACCESS_TOTALS.delete_if_exists(ctx.txn, &())?;
    seed_built_in_roles(ctx)?;
    totals::update(ctx.txn, |totals| {
        totals.generation = generation;
        Some(())
    })
}

//! Cascades the drop of a database, collection or role, or a rename, to the affected grants and user bindings. Up to a
//! limit, the command updates every row itself. Beyond the limit, it writes one marker that works like a range
//! tombstone (a *shift*, or a *cut* for a role; see shift.rs), and the leader sweeps the covered rows later.

use std::io;

use roost_machine::kv::Read;

use super::event::AccessEvent;
use super::grant_key::{GrantKey, ObjectType};
use super::shift::{self, GrantStatus, ObjectName, ShiftCache, sweep_pending_error};
use super::{grant_rows, origin, role, totals};
use crate::pb::store;
use crate::state::engine::limits::{BINDING_BATCH, GRANT_BATCH, MAX_GRANT_SHIFTS, MAX_GRANT_SOURCES, test_scaled};
use crate::state::engine::table::KeyName;
use crate::state::engine::tables::{GRANTS, OBJECT_GRANTS, ROLE_USERS, ROLES};
use crate::state::{ApplyError, CommandContext, Event};

/// Whether a role has visible grants. `stored_count` includes grants that are deleted but not yet swept.
pub(super) fn has_grants(ctx: &CommandContext<'_, '_>, role: &str, stored_count: u64) -> Result<bool, ApplyError> {
    if stored_count == 0 {
        return Ok(false);
    }
    let page = GRANTS.page(ctx.txn, &KeyName::from(role.to_owned()), None, test_scaled(GRANT_BATCH))?;
    let is_full = page.len() == test_scaled(GRANT_BATCH);
    let mut shifts = ShiftCache::read(ctx.txn)?;
    for (key, row) in page {
        if !shifts.status(ctx.txn, &key, &row)?.is_deleted() {
            return Ok(true);
        }
    }
    if is_full { Err(sweep_pending_error().into()) } else { Ok(false) }
}

/// Deletes every grant of a dropped role. Returns the grants that were visible, or `None` if there are so many that
/// their deletion is left to the sweep.
pub(super) fn delete_role_grants(ctx: &mut CommandContext<'_, '_>, role: &str) -> io::Result<Option<Vec<GrantKey>>> {
    let limit = test_scaled(GRANT_BATCH);
    let page = GRANTS.page(ctx.txn, &KeyName::from(role.to_owned()), None, limit + 1)?;
    if page.len() > limit {
        shift::cut_grants(ctx, role)?;
        return Ok(None);
    }
    let mut shifts = ShiftCache::read(ctx.txn)?;
    let mut visible = Vec::new();
    for (key, row) in page {
        let status = shifts.status(ctx.txn, &key, &row)?;
        grant_rows::remove(ctx, &key, &row, &status)?;
        match status {
            GrantStatus::Current => visible.push(key),
            GrantStatus::Moved { to, .. } => visible.push(key.with_object(&to)),
            GrantStatus::Deleted { .. } | GrantStatus::RoleDropped => {}
        }
    }
    Ok(Some(visible))
}

/// Removes a dropped role from all users. Returns the users, or `None` if the unbinding is left to the sweep.
pub(super) fn unbind_users(ctx: &mut CommandContext<'_, '_>, role: &str) -> io::Result<Option<Vec<String>>> {
    let limit = test_scaled(BINDING_BATCH);
    let page = ROLE_USERS.page(ctx.txn, &KeyName::from(role.to_owned()), None, limit + 1)?;
    if page.len() > limit {
        shift::cut_users(ctx, role)?;
        return Ok(None);
    }
    let mut shifts = ShiftCache::read(ctx.txn)?;
    let mut users = Vec::new();
    for ((_, user), row) in page {
        role::unbind(ctx, &user, role);
        if shifts.has_role(ctx.txn, role, &row)? {
            ctx.events.push(Event::Access(AccessEvent::User { name: user.clone() }));
            users.push(user);
        }
    }
    Ok(Some(users))
}

/// Returns the stored grants on a collection with their status, or `None` if there are too many for one command.
fn stored_grants(
    ctx: &CommandContext<'_, '_>,
    shifts: &mut ShiftCache,
    object: &ObjectName,
) -> io::Result<Option<Vec<GrantWithStatus>>> {
    let limit = test_scaled(GRANT_BATCH);
    let page = OBJECT_GRANTS.page(ctx.txn, &object.key_prefix(), None, limit + 1)?;
    if page.len() > limit {
        return Ok(None);
    }
    let mut grants = Vec::with_capacity(page.len());
    for ((_, key), _) in page {
        if shift::is_on_collection(&key) {
            let row = GRANTS.require(ctx.txn, &key)?;
            let status = shifts.status(ctx.txn, &key, &row)?;
            grants.push((key, row, status));
        }
    }
    Ok(Some(grants))
}

type GrantWithStatus = (GrantKey, store::Grant, GrantStatus);

/// Deletes every grant on a dropped collection.
pub(crate) fn delete_object_grants(
    ctx: &mut CommandContext<'_, '_>,
    database: &str,
    object: &str,
) -> Result<(), ApplyError> {
    origin::on_collection_change(ctx, (database, object), None)?;
    let name = ObjectName::new(database, object);
    match stored_grants(ctx, &mut ShiftCache::read(ctx.txn)?, &name)? {
        None => shift::record(ctx, &name, None)?,
        Some(grants) => {
            for (key, row, status) in grants {
                if !matches!(status, GrantStatus::Moved { .. }) {
                    grant_rows::remove(ctx, &key, &row, &status)?;
                    grant_rows::emit_changed(ctx, &key);
                }
            }
        }
    }
    Ok(shift::redirect(ctx, &name, None)?)
}

/// Deletes every grant in a dropped database, so that none applies to the next database of that name.
pub(crate) fn delete_database_grants(ctx: &mut CommandContext<'_, '_>, database: &str) -> io::Result<()> {
    if !ctx.rules.drops_grants_with_database() {
        return Ok(());
    }
    let limit = test_scaled(GRANT_BATCH);
    let page = database_grants(ctx.txn, database, None, limit + 1)?;
    if page.len() > limit {
        return shift::record(ctx, &ObjectName::whole_database(database), None);
    }
    let mut shifts = ShiftCache::read(ctx.txn)?;
    for (key, row) in page {
        let status = shifts.status(ctx.txn, &key, &row)?;
        if !matches!(status, GrantStatus::Moved { .. }) {
            grant_rows::remove(ctx, &key, &row, &status)?;
            grant_rows::emit_changed(ctx, &key);
        }
    }
    Ok(())
}

/// Returns up to `limit` stored grants of existing roles in a database, by role and key, starting after `after`.
pub(super) fn database_grants(
    read: &dyn Read,
    database: &str,
    after: Option<&GrantKey>,
    limit: usize,
) -> io::Result<Vec<(GrantKey, store::Grant)>> {
    let start = after.map(|key| (&key.role, key.object_type));
    let mut grants = Vec::new();
    for (role, _) in ROLES.page(read, &(), None, usize::MAX)? {
        for object_type in ObjectType::ALL.into_iter().filter(|object_type| Some((&role, *object_type)) >= start) {
            let prefix = (KeyName::from(role.clone()), object_type, KeyName::from(database.to_owned()));
            let after = after.filter(|_| start == Some((&role, object_type)));
            grants.extend(GRANTS.page(read, &prefix, after, limit - grants.len())?);
            if grants.len() == limit {
                return Ok(grants);
            }
        }
    }
    Ok(grants)
}

/// Moves every grant on a collection to its new name. An existing grant on the new name stays as it is.
pub(crate) fn rename_object(
    ctx: &mut CommandContext<'_, '_>,
    from: (&str, &str),
    to: (&str, &str),
) -> Result<(), ApplyError> {
    origin::on_collection_change(ctx, from, (from.0 == to.0).then_some(to.1))?;
    let from = ObjectName::new(from.0, from.1);
    let to = ObjectName::new(to.0, to.1);
    let mut shifts = ShiftCache::read(ctx.txn)?;
    match stored_grants(ctx, &mut shifts, &from)? {
        None => {
            let sweeps = totals::get(ctx.txn)?.sweeps;
            let too_many_sources = shift::sources(ctx.txn, &from)?.len() >= test_scaled(MAX_GRANT_SOURCES);
            if too_many_sources || sweeps >= test_scaled(MAX_GRANT_SHIFTS) {
                return Err(sweep_pending_error().into());
            }
            shift::redirect(ctx, &from, Some(&to))?;
            shift::record(ctx, &from, Some(&to))?;
        }
        Some(grants) => {
            for (key, row, status) in grants {
                if matches!(status, GrantStatus::Moved { .. }) {
                    continue;
                }
                // A row stored at the new key may itself be pending a move to the old key, and would be written there
                // if that key were free.
                let delete_first = !ctx.rules.writes_renamed_grant_first();
                if delete_first {
                    grant_rows::remove(ctx, &key, &row, &status)?;
                }
                if status == GrantStatus::Current {
                    grant_rows::put_ranked(ctx, &mut shifts, &key.with_object(&to), row.clone(), 0)?;
                }
                if !delete_first {
                    grant_rows::remove(ctx, &key, &row, &status)?;
                }
                grant_rows::emit_changed(ctx, &key);
                grant_rows::emit_changed(ctx, &key.with_object(&to));
            }
            shift::redirect(ctx, &from, Some(&to))?;
        }
    }
    Ok(())
}

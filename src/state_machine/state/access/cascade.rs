//! Updates grants when a collection is dropped or renamed, or a role is dropped. Up to a limit, one command changes all
//! rows itself. Beyond it, the command writes a single shift or cut that applies to all of them. The users of a dropped
//! role are treated alike.

use std::io;

use super::command::AccessEvent;
use super::grant::{self, GrantKey};
use super::shift::{self, GrantStatus, ObjectName, SHIFTS_SINCE, ShiftCache, USERS_CUT_SINCE};
use super::{AccessView, origin, role};
use crate::error::Rejection;
use crate::pb::store;
use crate::state::Event;
use crate::state::context::{CommandContext, Refusal};
use crate::state::limits::{BINDINGS_AT_ONCE, GRANTS_AT_ONCE, MAX_GRANT_SHIFTS, MAX_GRANT_SOURCES, scaled};
use crate::state::table::Name;
use crate::state::tables::{GRANTS, OBJECT_GRANTS, ROLE_USERS};

/// The first apply version in which a renamed grant is written at its new place before the old row is deleted. Another
/// grant at the new place may itself have been moved to the old place, and would be written there if that were free.
const MOVES_FIRST_SINCE: u32 = 9;

/// Returns the rejection for requests that must wait until more deleted grants are swept.
pub(super) fn unswept() -> Rejection {
    Rejection::Unavailable { detail: "grants of what was dropped or renamed are being swept".to_owned() }
}

/// Returns the maximum number of grants that a command may change.
fn most(ctx: &CommandContext<'_, '_>) -> usize {
    if ctx.apply_version < SHIFTS_SINCE { usize::MAX } else { scaled(GRANTS_AT_ONCE) }
}

/// Whether a role has grants. `counted` includes grants that are deleted but not swept.
pub(super) fn has_any(ctx: &CommandContext<'_, '_>, role: &str, counted: u64) -> Result<bool, Refusal> {
    if counted == 0 {
        return Ok(false);
    }
    let page = GRANTS.page(ctx.txn, &Name::from(role.to_owned()), None, scaled(GRANTS_AT_ONCE))?;
    let is_full = page.len() == scaled(GRANTS_AT_ONCE);
    let mut shifts = ShiftCache::read(ctx.txn)?;
    for (key, row) in page {
        if !shifts.status(ctx.txn, &key, &row)?.is_gone() {
            return Ok(true);
        }
    }
    if is_full { Err(unswept().into()) } else { Ok(false) }
}

/// Deletes every grant of a dropped role. Returns the visible grants, or `None` if there are too many to change each
/// row.
pub(super) fn delete_role_grants(ctx: &mut CommandContext<'_, '_>, role: &str) -> io::Result<Option<Vec<GrantKey>>> {
    let most = most(ctx);
    let page = GRANTS.page(ctx.txn, &Name::from(role.to_owned()), None, most.saturating_add(1))?;
    if page.len() > most {
        shift::cut(ctx, role)?;
        return Ok(None);
    }
    let (mut shifts, mut seen) = (ShiftCache::read(ctx.txn)?, Vec::new());
    for (key, row) in page {
        let status = shifts.status(ctx.txn, &key, &row)?;
        grant::remove(ctx, &key, &row, &status)?;
        match status {
            GrantStatus::Current => seen.push(key),
            GrantStatus::Moved { to, .. } => seen.push(key.on(&to)),
            GrantStatus::Gone { .. } | GrantStatus::Cut => {}
        }
    }
    Ok(Some(seen))
}

/// Removes a dropped role from all users. Returns these users, or `None` if there are too many to change each row.
pub(super) fn unbind_users(ctx: &mut CommandContext<'_, '_>, role: &str) -> io::Result<Option<Vec<String>>> {
    let most = if ctx.apply_version < USERS_CUT_SINCE { usize::MAX } else { scaled(BINDINGS_AT_ONCE) };
    let page = ROLE_USERS.page(ctx.txn, &Name::from(role.to_owned()), None, most.saturating_add(1))?;
    if page.len() > most {
        shift::cut_users(ctx, role)?;
        return Ok(None);
    }
    let (mut shifts, mut had_it) = (ShiftCache::read(ctx.txn)?, Vec::new());
    for ((_, user), row) in page {
        role::unbind(ctx, &user, role);
        if shifts.has_role(ctx.txn, role, &row)? {
            ctx.events.push(Event::Access(AccessEvent::User { name: user.clone() }));
            had_it.push(user);
        }
    }
    Ok(Some(had_it))
}

/// Returns the stored grants on a collection with their status, or `None` if there are too many to change each row.
fn lying_on(
    ctx: &CommandContext<'_, '_>,
    shifts: &mut ShiftCache,
    place: &ObjectName,
) -> io::Result<Option<Vec<Lying>>> {
    let most = most(ctx);
    let page = OBJECT_GRANTS.page(ctx.txn, &place.name(), None, most.saturating_add(1))?;
    if page.len() > most {
        return Ok(None);
    }
    let mut lying = Vec::with_capacity(page.len());
    for ((_, key), _) in page {
        if shift::is_on_collection(&key) {
            let row = GRANTS.get(ctx.txn, &key)?.ok_or_else(|| GRANTS.missing(&key))?;
            let status = shifts.status(ctx.txn, &key, &row)?;
            lying.push((key, row, status));
        }
    }
    Ok(Some(lying))
}

type Lying = (GrantKey, store::Grant, GrantStatus);

/// Deletes every grant on a dropped collection.
pub(in crate::state) fn delete_object_grants(
    ctx: &mut CommandContext<'_, '_>,
    database: &str,
    object: &str,
) -> Result<(), Refusal> {
    origin::follow_collection(ctx, (database, object), None)?;
    let place = ObjectName::new(database, object);
    match lying_on(ctx, &mut ShiftCache::read(ctx.txn)?, &place)? {
        None => shift::record(ctx, &place, None)?,
        Some(lying) => {
            for (key, row, status) in lying {
                if !matches!(status, GrantStatus::Moved { .. }) {
                    grant::remove(ctx, &key, &row, &status)?;
                    role::changed(ctx, &key.role);
                }
            }
        }
    }
    Ok(shift::redirect(ctx, &place, None)?)
}

/// Moves every grant on a collection to its new name. An existing grant on the new name stays as it is.
pub(in crate::state) fn rename_object(
    ctx: &mut CommandContext<'_, '_>,
    from: (&str, &str),
    to: (&str, &str),
) -> Result<(), Refusal> {
    origin::follow_collection(ctx, from, (from.0 == to.0).then_some(to.1))?;
    let (from, to) = (ObjectName::new(from.0, from.1), ObjectName::new(to.0, to.1));
    let mut shifts = ShiftCache::read(ctx.txn)?;
    match lying_on(ctx, &mut shifts, &from)? {
        None => {
            let sweeps = AccessView::new(ctx.txn).totals()?.sweeps;
            let is_much = shift::sources(ctx.txn, &from)?.len() >= scaled(MAX_GRANT_SOURCES);
            if is_much || sweeps >= scaled(MAX_GRANT_SHIFTS) {
                return Err(unswept().into());
            }
            shift::redirect(ctx, &from, Some(&to))?;
            shift::record(ctx, &from, Some(&to))?;
        }
        Some(lying) => {
            for (key, row, status) in lying {
                if matches!(status, GrantStatus::Moved { .. }) {
                    continue;
                }
                let leaves_first = ctx.apply_version < MOVES_FIRST_SINCE;
                if leaves_first {
                    grant::remove(ctx, &key, &row, &status)?;
                }
                if status == GrantStatus::Current {
                    grant::place(ctx, &mut shifts, &key.on(&to), row.clone(), 0)?;
                }
                if !leaves_first {
                    grant::remove(ctx, &key, &row, &status)?;
                }
                role::changed(ctx, &key.role);
            }
            shift::redirect(ctx, &from, Some(&to))?;
        }
    }
    Ok(())
}

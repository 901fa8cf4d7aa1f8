//! Applies shifts and cuts (`shift`) to the tables. Each step deletes or moves a few grants, or removes a dropped role
//! from a few users. The visible grants stay the same, so no event is emitted.

use std::io;

use super::grant::{self, GrantKey};
use super::shift::{GrantStatus, ObjectName, ShiftCache};
use super::{count, role};
use crate::pb::store;
use crate::state::Reply;
use crate::state::context::{CommandContext, Outcome};
use crate::state::limits::{BINDINGS_AT_ONCE, GRANTS_AT_ONCE, scaled};
use crate::state::table::{Key, Name};
use crate::state::tables::{GRANT_SHIFTS, GRANT_SOURCES, GRANTS, OBJECT_GRANTS, ROLE_CUTS, ROLE_USERS};

/// Sweeps one step of the first cut or shift.
pub(super) fn apply(ctx: &mut CommandContext<'_, '_>) -> Outcome {
    if let Some((role, cut)) = ROLE_CUTS.page(ctx.txn, &(), None, 1)?.pop() {
        sweep_role(ctx, &role, cut)?;
    } else if let Some(((place, number), shift)) = GRANT_SHIFTS.page(ctx.txn, &(), None, 1)?.pop() {
        let place = ObjectName { database: place.0.into(), object: place.1.into() };
        sweep_object(ctx, &place, number, shift)?;
    }
    Ok(Reply::AccessChanged)
}

/// Sweeps the grants of a role, then its users.
fn sweep_role(ctx: &mut CommandContext<'_, '_>, role: &String, cut: store::RoleCut) -> io::Result<()> {
    let left = if cut.before > 0 { sweep_grants(ctx, role, cut)? } else { sweep_users(ctx, role, cut)? };
    match left {
        Some(cut) => {
            ROLE_CUTS.put(ctx.txn, role, &cut);
            Ok(())
        }
        None => {
            ROLE_CUTS.delete(ctx.txn, role);
            swept(ctx)
        }
    }
}

/// Returns the remaining cut, or `None` if nothing is left.
fn sweep_grants(
    ctx: &mut CommandContext<'_, '_>,
    role: &str,
    mut cut: store::RoleCut,
) -> io::Result<Option<store::RoleCut>> {
    let after = last_swept(&cut.after);
    let page = GRANTS.page(ctx.txn, &Name::from(role.to_owned()), after.as_ref(), scaled(GRANTS_AT_ONCE))?;
    for (key, row) in &page {
        if row.written < cut.before {
            grant::remove(ctx, key, row, &GrantStatus::Cut)?;
        }
    }
    Ok(match page.last() {
        Some((last, _)) if page.len() == scaled(GRANTS_AT_ONCE) => {
            cut.after = encoded(last);
            Some(cut)
        }
        _ => (cut.users_before > 0).then(|| store::RoleCut { before: 0, after: Vec::new(), ..cut }),
    })
}

/// Returns the remaining cut, or `None` if nothing is left.
fn sweep_users(
    ctx: &mut CommandContext<'_, '_>,
    role: &str,
    mut cut: store::RoleCut,
) -> io::Result<Option<store::RoleCut>> {
    let of = Name::from(role.to_owned());
    let after = (!cut.after_user.is_empty()).then(|| (of.clone(), cut.after_user.clone()));
    let page = ROLE_USERS.page(ctx.txn, &of, after.as_ref(), scaled(BINDINGS_AT_ONCE))?;
    for ((_, user), row) in &page {
        if row.written < cut.users_before {
            role::unbind(ctx, user, role);
        }
    }
    Ok(match page.last() {
        Some(((_, user), _)) if page.len() == scaled(BINDINGS_AT_ONCE) => {
            cut.after_user.clone_from(user);
            Some(cut)
        }
        _ => None,
    })
}

fn sweep_object(
    ctx: &mut CommandContext<'_, '_>,
    place: &ObjectName,
    number: u64,
    mut shift: store::GrantShift,
) -> io::Result<()> {
    let mut shifts = ShiftCache::read(ctx.txn)?;
    let after = last_swept(&shift.after).map(|key| (place.name(), key));
    let page = OBJECT_GRANTS.page(ctx.txn, &place.name(), after.as_ref(), scaled(GRANTS_AT_ONCE))?;
    let mut left = page.len() == scaled(GRANTS_AT_ONCE);
    let (mut last, mut placed) = (None, 0);
    for ((_, key), _) in page {
        // `placed` also counts rows that had to make way for others.
        if placed > scaled(GRANTS_AT_ONCE) {
            left = true;
            break;
        }
        let row = GRANTS.get(ctx.txn, &key)?.ok_or_else(|| GRANTS.missing(&key))?;
        match shifts.status(ctx.txn, &key, &row)? {
            status @ (GrantStatus::Gone { .. } | GrantStatus::Cut) => grant::remove(ctx, &key, &row, &status)?,
            GrantStatus::Moved { to, by } if by == number => {
                grant::remove(ctx, &key, &row, &GrantStatus::Current)?;
                placed += grant::place(ctx, &mut shifts, &key.on(&to), row, by)?;
            }
            GrantStatus::Moved { .. } | GrantStatus::Current => {}
        }
        last = Some(key);
    }
    let key = (place.name(), number);
    match last {
        Some(last) if left => {
            shift.after = encoded(&last);
            GRANT_SHIFTS.put(ctx.txn, &key, &shift);
            Ok(())
        }
        _ => {
            GRANT_SHIFTS.delete(ctx.txn, &key);
            if let Some(to) = shift.to {
                GRANT_SOURCES.delete(ctx.txn, &(ObjectName::from(to).name(), number));
            }
            swept(ctx)
        }
    }
}

/// Counts a finished sweep.
fn swept(ctx: &mut CommandContext<'_, '_>) -> io::Result<()> {
    count(ctx.txn, |totals| {
        totals.sweeps = totals.sweeps.checked_sub(1)?;
        Some(())
    })
}

fn encoded(key: &GrantKey) -> Vec<u8> {
    let mut bytes = Vec::new();
    key.write(&mut bytes);
    bytes
}

/// Returns the key after which the sweep continues. Returns `None` before the first step; an undecodable key restarts
/// the sweep.
fn last_swept(mut bytes: &[u8]) -> Option<GrantKey> {
    GrantKey::read(&mut bytes)
}

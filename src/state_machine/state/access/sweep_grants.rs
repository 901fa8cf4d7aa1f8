//! Background cleanup after lazy drops and renames, which leave a marker: a *shift* on an object or a *cut* on a
//! role (see shift.rs). A marker covers the rows whose `written` is below its sequence number (a cut's `before`). Each
//! step deletes or moves one batch of them. The visible grants do not change, so no event is emitted.

use std::fmt;
use std::io;

use serde::{Deserialize, Serialize};

use super::grant_key::GrantKey;
use super::names::ANY;
use super::shift::{GrantStatus, ObjectName, ShiftCache};
use super::{cascade, grant_rows, role, totals};
use crate::pb::store;
use crate::state::engine::limits::{BINDING_BATCH, GRANT_BATCH, test_scaled};
use crate::state::engine::reply::AccessChanged;
use crate::state::engine::table::{Key, KeyName};
use crate::state::engine::tables::{GRANT_SHIFTS, GRANT_SOURCES, GRANTS, OBJECT_GRANTS, ROLE_CUTS, ROLE_USERS};
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Proposed by the leader: sweeps one batch of the first pending cut or shift.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SweepGrants;

impl Apply for SweepGrants {
    const NAME: &'static str = "sweep_grants";
    type Reply = AccessChanged;

    fn flags(&self) -> Flags {
        Flags::FREES_SPACE | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<AccessChanged, ApplyError> {
        role::seed_built_in_roles(ctx)?;
        if let Some((role, cut)) = ROLE_CUTS.page(ctx.txn, &(), None, 1)?.pop() {
            sweep_role(ctx, &role, cut)?;
        } else if let Some(((object, seq), shift)) = GRANT_SHIFTS.page(ctx.txn, &(), None, 1)?.pop() {
            let object = ObjectName { database: object.0.into(), object: object.1.into() };
            sweep_object(ctx, &object, seq, shift)?;
        }
        Ok(AccessChanged)
    }
}

impl fmt::Display for SweepGrants {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("sweep grants")
    }
}

/// Sweeps the grants of a role, then its users.
fn sweep_role(ctx: &mut CommandContext<'_, '_>, role: &String, cut: store::RoleCut) -> io::Result<()> {
    let remaining = if cut.before > 0 { sweep_grants(ctx, role, cut)? } else { sweep_users(ctx, role, cut)? };
    match remaining {
        Some(cut) => {
            ROLE_CUTS.put(ctx.txn, role, &cut);
            Ok(())
        }
        None => {
            ROLE_CUTS.delete(ctx.txn, role);
            finish_sweep(ctx)
        }
    }
}

/// Returns the remaining cut, or `None` if nothing is left.
fn sweep_grants(
    ctx: &mut CommandContext<'_, '_>,
    role: &str,
    mut cut: store::RoleCut,
) -> io::Result<Option<store::RoleCut>> {
    let after = decode_cursor(&cut.after);
    let page = GRANTS.page(ctx.txn, &KeyName::from(role.to_owned()), after.as_ref(), test_scaled(GRANT_BATCH))?;
    for (key, row) in &page {
        if row.written < cut.before {
            grant_rows::remove(ctx, key, row, &GrantStatus::RoleDropped)?;
        }
    }
    Ok(match page.last() {
        Some((last, _)) if page.len() == test_scaled(GRANT_BATCH) => {
            cut.after = encode_cursor(last);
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
    let prefix = KeyName::from(role.to_owned());
    let after = (!cut.after_user.is_empty()).then(|| (prefix.clone(), cut.after_user.clone()));
    let page = ROLE_USERS.page(ctx.txn, &prefix, after.as_ref(), test_scaled(BINDING_BATCH))?;
    for ((_, user), row) in &page {
        if row.written < cut.users_before {
            role::unbind(ctx, user, role);
        }
    }
    Ok(match page.last() {
        Some(((_, user), _)) if page.len() == test_scaled(BINDING_BATCH) => {
            cut.after_user.clone_from(user);
            Some(cut)
        }
        _ => None,
    })
}

fn sweep_object(
    ctx: &mut CommandContext<'_, '_>,
    object: &ObjectName,
    seq: u64,
    mut shift: store::GrantShift,
) -> io::Result<()> {
    let mut shifts = ShiftCache::read(ctx.txn)?;
    let page = next_keys(ctx, object, decode_cursor(&shift.after))?;
    let mut has_more = page.len() == test_scaled(GRANT_BATCH);
    let mut last = None;
    let mut rows_written = 0;
    for key in page {
        // `rows_written` also counts displaced rows, so it can exceed the page size.
        if rows_written > test_scaled(GRANT_BATCH) {
            has_more = true;
            break;
        }
        let row = GRANTS.require(ctx.txn, &key)?;
        match shifts.status(ctx.txn, &key, &row)? {
            status @ (GrantStatus::Deleted { .. } | GrantStatus::RoleDropped) => {
                grant_rows::remove(ctx, &key, &row, &status)?
            }
            GrantStatus::Moved { to, seq: moved_by } if moved_by == seq => {
                grant_rows::remove(ctx, &key, &row, &GrantStatus::Current)?;
                rows_written += grant_rows::put_ranked(ctx, &mut shifts, &key.with_object(&to), row, moved_by)?;
            }
            GrantStatus::Moved { .. } | GrantStatus::Current => {}
        }
        last = Some(key);
    }
    let key = (object.key_prefix(), seq);
    match last {
        Some(last) if has_more => {
            shift.after = encode_cursor(&last);
            GRANT_SHIFTS.put(ctx.txn, &key, &shift);
            Ok(())
        }
        _ => {
            GRANT_SHIFTS.delete(ctx.txn, &key);
            if let Some(to) = shift.to {
                GRANT_SOURCES.delete(ctx.txn, &(ObjectName::from(to).key_prefix(), seq));
            }
            finish_sweep(ctx)
        }
    }
}

/// Returns the next batch of stored grants that a shift on this object may cover.
fn next_keys(ctx: &CommandContext<'_, '_>, object: &ObjectName, after: Option<GrantKey>) -> io::Result<Vec<GrantKey>> {
    let limit = test_scaled(GRANT_BATCH);
    if object.object == ANY {
        let page = cascade::database_grants(ctx.txn, &object.database, after.as_ref(), limit)?;
        return Ok(page.into_iter().map(|(key, _)| key).collect());
    }
    let after = after.map(|key| (object.key_prefix(), key));
    let page = OBJECT_GRANTS.page(ctx.txn, &object.key_prefix(), after.as_ref(), limit)?;
    Ok(page.into_iter().map(|((_, key), _)| key).collect())
}

fn finish_sweep(ctx: &mut CommandContext<'_, '_>) -> io::Result<()> {
    totals::update(ctx.txn, |totals| {
        totals.sweeps = totals.sweeps.checked_sub(1)?;
        Some(())
    })
}

fn encode_cursor(key: &GrantKey) -> Vec<u8> {
    let mut bytes = Vec::new();
    key.write(&mut bytes);
    bytes
}

/// Returns the key after which the sweep continues. Returns `None` before the first step; an undecodable key restarts
/// the sweep.
fn decode_cursor(mut bytes: &[u8]) -> Option<GrantKey> {
    GrantKey::read(&mut bytes)
}

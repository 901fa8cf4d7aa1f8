//! The rows of grants, with their indexes and counts. Reads go through `ShiftCache`, because a *shift* (a lazy bulk
//! delete or move, see shift.rs) may cover a stored grant.

use std::io;

use roost_machine::kv::Read;

use super::event::AccessEvent;
use super::grant_key::GrantKey;
use super::names::ANY;
use super::shift::{GrantStatus, ShiftCache, sweep_pending_error};
use super::totals;
use crate::pb::store;
use crate::state::engine::limits::{GRANT_BATCH, test_scaled};
use crate::state::engine::table::KeyName;
use crate::state::engine::tables::{GRANTS, GROUP_GRANTS, OBJECT_GRANTS, ROLES};
use crate::state::{ApplyError, CommandContext, Event};

/// Writes a grant at `key`, unless a visible grant there has a higher rank. `rank` is the sequence number of the shift
/// that moved the grant, or 0. If the overwritten row was itself waiting to be moved, it is moved now. Returns the
/// number of rows written.
pub(super) fn put_ranked(
    ctx: &mut CommandContext<'_, '_>,
    shifts: &mut ShiftCache,
    key: &GrantKey,
    row: store::Grant,
    rank: u64,
) -> io::Result<usize> {
    let mut next = Some((key.clone(), row, rank));
    let mut rows_written = 0;
    while let Some((key, row, rank)) = next.take() {
        if shifts.is_outranked(ctx.txn, &key, rank)? {
            break;
        }
        if let Some(existing) = GRANTS.get(ctx.txn, &key)? {
            let status = shifts.status(ctx.txn, &key, &existing)?;
            remove(ctx, &key, &existing, &status)?;
            if let GrantStatus::Moved { to, seq: rank } = status {
                next = Some((key.with_object(&to), existing, rank));
            }
        }
        insert(ctx, &key, row)?;
        rows_written += 1;
    }
    Ok(rows_written)
}

/// Writes a grant and its index entries, and updates the counts.
fn insert(ctx: &mut CommandContext<'_, '_>, key: &GrantKey, mut row: store::Grant) -> io::Result<()> {
    totals::update(ctx.txn, |totals| {
        totals.grants = totals.grants.checked_add(1)?;
        row.written = totals.shifts;
        Some(())
    })?;
    let mut role = ROLES.require(ctx.txn, &key.role)?;
    role.grants = role.grants.checked_add(1).ok_or_else(|| ROLES.corrupt(&ROLES.key(&key.role), "too many grants"))?;
    ROLES.put(ctx.txn, &key.role, &role);
    if key.object != ANY {
        OBJECT_GRANTS.put(ctx.txn, &object_index_key(key), &store::Present {});
    }
    if row.of_group {
        GROUP_GRANTS.put(ctx.txn, &group_index_key(key), &store::Present {});
    }
    GRANTS.put(ctx.txn, key, &row);
    Ok(())
}

/// Deletes a grant and its index entries. A role's count excludes the grants of a dropped role of the same name.
pub(super) fn remove(
    ctx: &mut CommandContext<'_, '_>,
    key: &GrantKey,
    row: &store::Grant,
    status: &GrantStatus,
) -> io::Result<()> {
    GRANTS.delete(ctx.txn, key);
    if key.object != ANY {
        OBJECT_GRANTS.delete(ctx.txn, &object_index_key(key));
    }
    if row.of_group {
        GROUP_GRANTS.delete(ctx.txn, &group_index_key(key));
    }
    if *status != GrantStatus::RoleDropped {
        let mut role = ROLES.require(ctx.txn, &key.role)?;
        role.grants = role.grants.checked_sub(1).ok_or_else(|| GRANTS.missing(key))?;
        ROLES.put(ctx.txn, &key.role, &role);
    }
    totals::update(ctx.txn, |totals| {
        totals.grants = totals.grants.checked_sub(1)?;
        Some(())
    })
}

/// Database and object, then the grant's whole key.
type ObjectIndexKey = ((KeyName, KeyName), GrantKey);

fn object_index_key(key: &GrantKey) -> ObjectIndexKey {
    ((key.database.clone().into(), key.object.clone().into()), key.clone())
}

fn group_index_key(key: &GrantKey) -> (KeyName, GrantKey) {
    (key.privilege.clone().into(), key.clone())
}

/// Returns the visible grants of a role, in the order of their keys.
pub(super) fn list_by_role(read: &dyn Read, role: &str) -> io::Result<Vec<(GrantKey, store::Grant)>> {
    let rows = GRANTS.page(read, &KeyName::from(role.to_owned()), None, usize::MAX)?;
    ShiftCache::read(read)?.resolve_visible(read, rows)
}

/// Returns a role that was granted the group, if any.
pub(super) fn find_role_with_group(read: &dyn Read, group: &str) -> Result<Option<String>, ApplyError> {
    let mut shifts = ShiftCache::read(read)?;
    let page = GROUP_GRANTS.page(read, &KeyName::from(group.to_owned()), None, test_scaled(GRANT_BATCH))?;
    let is_full = page.len() == test_scaled(GRANT_BATCH);
    for ((_, key), _) in page {
        let row = GRANTS.require(read, &key)?;
        if !shifts.status(read, &key, &row)?.is_deleted() {
            return Ok(Some(key.role));
        }
    }
    if is_full { Err(sweep_pending_error().into()) } else { Ok(None) }
}

/// Returns the visible grant with this key.
pub(super) fn find(read: &dyn Read, key: &GrantKey) -> io::Result<Option<store::Grant>> {
    Ok(ShiftCache::read(read)?.lookup(read, key)?.into_iter().next().map(|grant| grant.row))
}

pub(super) fn emit_changed(ctx: &mut CommandContext<'_, '_>, key: &GrantKey) {
    ctx.events.push(Event::Access(AccessEvent::Grant(Box::new(key.clone()))));
}

//! The old names of imported grants. An import stores a grant on the object to which Milvus applied it, which is not
//! always the one that its grantor named. The grant remembers these names, and ends when the last of them is revoked.

use std::io;

use roost_raft::kv::Read;

use super::shift::{GrantStatus, ShiftCache, StoredGrant};
use super::{ANY, GrantKey, ObjectType, grant, role};
use crate::pb::store::GrantOrigin;
use crate::state::context::CommandContext;
use crate::state::migration;
use crate::state::tables::{GRANTS, ROLES};

/// The first apply version that stores origins.
const SINCE: u32 = 11;

impl GrantKey {
    pub fn origin(&self) -> GrantOrigin {
        GrantOrigin { object_type: self.object_type as i32, object: self.object.clone() }
    }
}

/// Records the origins of a grant that an import has just written.
pub(in crate::state) fn record(
    ctx: &mut CommandContext<'_, '_>,
    key: &GrantKey,
    origins: Vec<GrantOrigin>,
) -> io::Result<()> {
    if ctx.apply_version >= SINCE && !origins.is_empty() {
        let mut row = GRANTS.get(ctx.txn, key)?.ok_or_else(|| GRANTS.missing(key))?;
        row.origins = origins;
        GRANTS.put(ctx.txn, key, &row);
    }
    Ok(())
}

/// Lets an imported grant outlast its old names, because it was granted under its own.
pub(super) fn confirm(ctx: &mut CommandContext<'_, '_>, key: &GrantKey) -> io::Result<()> {
    for mut found in ShiftCache::read(ctx.txn)?.seen_as(ctx.txn, key)? {
        if !found.row.origins.is_empty() && !found.row.origins.contains(&key.origin()) {
            found.row.origins.push(key.origin());
            GRANTS.put(ctx.txn, &found.key, &found.row);
        }
    }
    Ok(())
}

/// Returns the grant that has `old` among its origins, with the key under which it is listed.
fn renamed(read: &dyn Read, old: &GrantKey) -> io::Result<Option<(GrantKey, StoredGrant)>> {
    let mut shifts = ShiftCache::read(read)?;
    for object_type in ObjectType::ALL {
        for object in [old.object.as_str(), ANY] {
            let key = GrantKey { object_type, object: object.to_owned(), ..old.clone() };
            let mut stored = shifts.seen_as(read, &key)?.into_iter();
            if let Some(found) = stored.find(|found| found.row.origins.contains(&old.origin())) {
                return Ok(Some((key, found)));
            }
        }
    }
    Ok(None)
}

/// Whether a grant has this key, or had it in Milvus.
pub(super) fn is_known(read: &dyn Read, key: &GrantKey) -> io::Result<bool> {
    Ok(!ShiftCache::read(read)?.seen_as(read, key)?.is_empty() || renamed(read, key)?.is_some())
}

/// Takes an old name from its grant. Returns the grant's key if that was its last one.
pub(super) fn forget(ctx: &mut CommandContext<'_, '_>, old: &GrantKey) -> io::Result<Option<GrantKey>> {
    let Some((key, mut found)) = renamed(ctx.txn, old)? else { return Ok(None) };
    found.row.origins.retain(|origin| *origin != old.origin());
    GRANTS.put(ctx.txn, &found.key, &found.row);
    Ok(found.row.origins.is_empty().then_some(key))
}

/// Lets an imported `*` on a collection end with it, or take its new name in the same database. The grant is stored on
/// the database, so the index of objects does not lead to it.
pub(super) fn follow_collection(
    ctx: &mut CommandContext<'_, '_>,
    (database, name): (&str, &str),
    new_name: Option<&str>,
) -> io::Result<()> {
    if ctx.apply_version < SINCE || !migration::is_imported(ctx.txn)? {
        return Ok(());
    }
    let origin = |name: &str| GrantOrigin { object_type: ObjectType::Collection as i32, object: name.to_owned() };
    let (old, mut shifts) = (origin(name), ShiftCache::read(ctx.txn)?);
    for (role, _) in ROLES.page(ctx.txn, &(), None, usize::MAX)? {
        let (database, object, privilege) = (database.to_owned(), ANY.to_owned(), ANY.to_owned());
        let key = GrantKey { role, object_type: ObjectType::Global, database, object, privilege };
        let mut stored = shifts.seen_as(ctx.txn, &key)?.into_iter();
        let Some(mut found) = stored.find(|found| found.row.origins.contains(&old)) else { continue };
        let new = new_name.map(origin);
        found.row.origins.retain(|origin| *origin != old && Some(origin) != new.as_ref());
        found.row.origins.extend(new);
        if found.row.origins.is_empty() {
            grant::remove(ctx, &found.key, &found.row, &GrantStatus::Current)?;
            role::changed(ctx, &key.role);
        } else {
            GRANTS.put(ctx.txn, &found.key, &found.row);
        }
    }
    Ok(())
}

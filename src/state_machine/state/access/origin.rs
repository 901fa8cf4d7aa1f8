//! Origins of grants migrated from Milvus. The migration stores a grant on the object that Milvus enforced it on, which
//! may differ from the object that the grantor named (its origin). Revoking the last origin deletes the grant.

use std::io;

use roost_machine::kv::Read;

use super::grant_key::{GrantKey, ObjectType};
use super::grant_rows;
use super::names::ANY;
use super::shift::{GrantStatus, ShiftCache, StoredGrant};
use crate::pb::store::GrantOrigin;
use crate::state::CommandContext;
use crate::state::cluster::migration;
use crate::state::engine::tables::{GRANTS, ROLES};

impl GrantKey {
    pub fn origin(&self) -> GrantOrigin {
        GrantOrigin { object_type: self.object_type as i32, object: self.object.clone() }
    }
}

/// Records the origins of a grant that the migration has just written.
pub(crate) fn record(ctx: &mut CommandContext<'_, '_>, key: &GrantKey, origins: Vec<GrantOrigin>) -> io::Result<()> {
    if ctx.rules.stores_grant_origins() && !origins.is_empty() {
        let mut row = GRANTS.require(ctx.txn, key)?;
        row.origins = origins;
        GRANTS.put(ctx.txn, key, &row);
    }
    Ok(())
}

/// Records a direct grant as one more origin of a migrated grant, so that revoking the other origins keeps it.
pub(super) fn add_direct(ctx: &mut CommandContext<'_, '_>, key: &GrantKey) -> io::Result<()> {
    for mut grant in ShiftCache::read(ctx.txn)?.lookup(ctx.txn, key)? {
        if !grant.row.origins.is_empty() && !grant.row.origins.contains(&key.origin()) {
            grant.row.origins.push(key.origin());
            GRANTS.put(ctx.txn, &grant.key, &grant.row);
        }
    }
    Ok(())
}

/// Returns the grant that has `old` among its origins, with the key under which it is listed.
fn find_by_origin(read: &dyn Read, old: &GrantKey) -> io::Result<Option<(GrantKey, StoredGrant)>> {
    let mut shifts = ShiftCache::read(read)?;
    for object_type in ObjectType::ALL {
        for object in [old.object.as_str(), ANY] {
            let key = GrantKey { object_type, object: object.to_owned(), ..old.clone() };
            let mut stored = shifts.lookup(read, &key)?.into_iter();
            if let Some(grant) = stored.find(|grant| grant.row.origins.contains(&old.origin())) {
                return Ok(Some((key, grant)));
            }
        }
    }
    Ok(None)
}

/// Whether a grant has this key, or had it in Milvus.
pub(super) fn grant_exists(read: &dyn Read, key: &GrantKey) -> io::Result<bool> {
    Ok(!ShiftCache::read(read)?.lookup(read, key)?.is_empty() || find_by_origin(read, key)?.is_some())
}

/// Removes the origin `old` from its grant. Returns the grant's key if no origin remains.
pub(super) fn remove(ctx: &mut CommandContext<'_, '_>, old: &GrantKey) -> io::Result<Option<GrantKey>> {
    let Some((key, mut grant)) = find_by_origin(ctx.txn, old)? else { return Ok(None) };
    grant.row.origins.retain(|origin| *origin != old.origin());
    GRANTS.put(ctx.txn, &grant.key, &grant.row);
    Ok(grant.row.origins.is_empty().then_some(key))
}

/// Updates migrated `*` grants when their origin collection is dropped, or renamed within its database. These grants
/// are stored on the database, so the object index does not find them.
pub(super) fn on_collection_change(
    ctx: &mut CommandContext<'_, '_>,
    (database, name): (&str, &str),
    new_name: Option<&str>,
) -> io::Result<()> {
    if !ctx.rules.stores_grant_origins() || !migration::is_imported(ctx.txn)? {
        return Ok(());
    }
    let origin = |name: &str| GrantOrigin { object_type: ObjectType::Collection as i32, object: name.to_owned() };
    let old = origin(name);
    let mut shifts = ShiftCache::read(ctx.txn)?;
    for (role, _) in ROLES.page(ctx.txn, &(), None, usize::MAX)? {
        let database = database.to_owned();
        let object = ANY.to_owned();
        let privilege = ANY.to_owned();
        let key = GrantKey { role, object_type: ObjectType::Global, database, object, privilege };
        let mut stored = shifts.lookup(ctx.txn, &key)?.into_iter();
        let Some(mut grant) = stored.find(|grant| grant.row.origins.contains(&old)) else { continue };
        let new = new_name.map(origin);
        grant.row.origins.retain(|origin| *origin != old && Some(origin) != new.as_ref());
        grant.row.origins.extend(new);
        if grant.row.origins.is_empty() {
            grant_rows::remove(ctx, &grant.key, &grant.row, &GrantStatus::Current)?;
            grant_rows::emit_changed(ctx, &key);
        } else {
            GRANTS.put(ctx.txn, &grant.key, &grant.row);
        }
    }
    Ok(())
}

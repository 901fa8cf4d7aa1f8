//! The old names of imported grants. An import stores a grant on the object to which Milvus applied it, which is not
//! always the one that its grantor named. The grant remembers these names, and ends when the last of them is revoked.

use std::io;

use roost_raft::kv::Read;

use super::shift::{ShiftCache, StoredGrant};
use super::{ANY, GrantKey, ObjectType};
use crate::pb::store::GrantOrigin;
use crate::state::context::CommandContext;
use crate::state::tables::GRANTS;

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

//! The size of the files of a database's segments, and its ceiling.

use std::io;

use roost_machine::kv::Read;

use super::Ceiling;
use crate::error::Rejection;
use crate::pb::store;
use crate::state::engine::tables::{DATABASE_COLLECTIONS, SEGMENT_TOTALS};

pub(crate) fn collection_bytes(read: &dyn Read, collection_id: i64) -> io::Result<u64> {
    let totals = SEGMENT_TOTALS.rows(read, &collection_id, None, usize::MAX)?;
    Ok(totals.iter().map(|totals| u64::try_from(totals.disk_bytes).unwrap_or(0)).fold(0, u64::saturating_add))
}

pub fn database_bytes(read: &dyn Read, database_id: i64) -> io::Result<u64> {
    let mut bytes = 0_u64;
    for ((_, id), _) in DATABASE_COLLECTIONS.page(read, &database_id, None, usize::MAX)? {
        bytes = bytes.saturating_add(collection_bytes(read, id)?);
    }
    Ok(bytes)
}

/// Returns the error for files that are to be added at once, if the database's ceiling leaves no room for them.
pub fn find_excess(read: &dyn Read, database: &store::Database, added: u64) -> io::Result<Option<Rejection>> {
    let Some(ceiling) = database.ceiling(Ceiling::Disk).filter(|_| added > 0) else { return Ok(None) };
    let used = database_bytes(read, database.id)?;
    let name = &database.name;
    let detail = format!(
        "database {name} has {used} bytes of files, and {added} more would exceed its disk ceiling of {ceiling} bytes"
    );
    Ok((used.saturating_add(added) > ceiling).then_some(Rejection::QuotaExceeded { detail }))
}

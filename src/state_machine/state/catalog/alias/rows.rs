//! Reads and writes the rows of aliases. The collection row stores its alias count.

use std::io;

use roost_machine::kv::Read;

use crate::error::Rejection;
use crate::pb::store;
use crate::state::catalog::{collection, database, name};
use crate::state::engine::limits::{MAX_ALIASES, test_scaled};
use crate::state::engine::reply::AliasSet;
use crate::state::engine::tables::{ALIASES, COLLECTION_ALIASES, COLLECTIONS};
use crate::state::{ApplyError, CommandContext, Event};

/// Returns the database and the collection, and checks that the alias is not the name of a collection.
pub(super) fn validate_target(
    ctx: &CommandContext<'_, '_>,
    database: &str,
    alias: &str,
    collection: &str,
) -> Result<(store::Database, store::Collection), ApplyError> {
    name::check_alias(alias)?;
    let database = database::find(ctx, database)?;
    if collection::lookup(ctx.txn, database.id, alias)?.is_some() {
        return Err(Rejection::AliasIsCollection { database: database.name, alias: alias.to_owned() }.into());
    }
    match collection::lookup(ctx.txn, database.id, collection)? {
        Some(row) => Ok((database, row)),
        None => {
            let collection = ctx.name_for_error(collection);
            Err(Rejection::CollectionNotFound { database: database.name, collection }.into())
        }
    }
}

pub(super) fn set(
    ctx: &mut CommandContext<'_, '_>,
    mut row: store::Collection,
    alias: &str,
) -> Result<AliasSet, ApplyError> {
    put(ctx, &mut row, alias)?;
    let name = alias.to_owned();
    ctx.events.push(Event::AliasSet { database_id: row.database_id, collection_id: row.id, name });
    Ok(AliasSet { collection_id: row.id, changed: true })
}

/// Points the alias at the collection, and increments the collection's alias count.
pub(crate) fn put(
    ctx: &mut CommandContext<'_, '_>,
    row: &mut store::Collection,
    alias: &str,
) -> Result<(), ApplyError> {
    if row.aliases >= test_scaled(MAX_ALIASES) {
        let detail = format!("collection {} has {MAX_ALIASES} aliases, more are not possible", row.name);
        return Err(Rejection::QuotaExceeded { detail }.into());
    }
    row.aliases += 1;
    collection::revision::save(ctx, row);
    ALIASES.put(ctx.txn, &(row.database_id, alias.to_owned()), &store::Reference { id: row.id });
    COLLECTION_ALIASES.put(ctx.txn, &(row.id, alias.to_owned()), &store::Present {});
    Ok(())
}

/// Removes the alias from its collection's list and count.
pub(super) fn detach(ctx: &mut CommandContext<'_, '_>, collection_id: i64, alias: &str) -> io::Result<()> {
    let mut row = COLLECTIONS.require(ctx.txn, &collection_id)?;
    row.aliases = row.aliases.checked_sub(1).ok_or_else(|| count_mismatch(collection_id))?;
    collection::revision::save(ctx, &mut row);
    COLLECTION_ALIASES.delete(ctx.txn, &(collection_id, alias.to_owned()));
    Ok(())
}

pub(crate) fn resolve(read: &dyn Read, database_id: i64, alias: &str) -> io::Result<Option<i64>> {
    Ok(ALIASES.get(read, &(database_id, alias.to_owned()))?.map(|reference| reference.id))
}

/// Returns a collection's aliases in name order.
pub(crate) fn list(read: &dyn Read, row: &store::Collection) -> io::Result<Vec<String>> {
    let count = row.aliases.min(test_scaled(MAX_ALIASES)) as usize;
    if count == 0 {
        return Ok(Vec::new());
    }
    let page = COLLECTION_ALIASES.page(read, &row.id, None, count + 1)?;
    if page.len() != row.aliases as usize {
        return Err(count_mismatch(row.id));
    }
    Ok(page.into_iter().map(|((_, alias), _)| alias).collect())
}

fn count_mismatch(collection_id: i64) -> io::Error {
    COLLECTIONS.corrupt(&COLLECTIONS.key(&collection_id), "the count of aliases is wrong")
}

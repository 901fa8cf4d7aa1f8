//! Aliases: additional names for a collection. A database's collections and aliases share one namespace, so a name
//! identifies one collection. The collection row stores its alias count.

use std::fmt;
use std::io;

use roost_machine::kv::Read;
use serde::{Deserialize, Serialize};

use super::{collection, database, name};
use crate::error::Rejection;
use crate::pb::store;
use crate::state::engine::context::{ApplyError, CommandContext, CommandResult};
use crate::state::engine::event::Event;
use crate::state::engine::limits::{MAX_ALIASES, MAX_NAME_BYTES, test_scaled};
use crate::state::engine::reply::Reply;
use crate::state::engine::tables::{ALIASES, COLLECTION_ALIASES, COLLECTIONS};

/// The Raft log stores variants by index: only append variants, never reorder, change or remove them. An empty
/// `database` means the default database. `collection` is always a real name, never an alias.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AliasCommand {
    /// Idempotent: creating an existing alias of the collection succeeds.
    Create { database: String, alias: String, collection: String },
    /// Idempotent: dropping a missing alias succeeds. The database must exist.
    Drop { database: String, alias: String },
    /// Moves an existing alias to this collection.
    Alter { database: String, alias: String, collection: String },
}

impl AliasCommand {
    pub(crate) fn name(&self) -> &'static str {
        match self {
            AliasCommand::Create { .. } => "create_alias",
            AliasCommand::Drop { .. } => "drop_alias",
            AliasCommand::Alter { .. } => "alter_alias",
        }
    }

    pub(crate) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> CommandResult {
        match self {
            AliasCommand::Create { database, alias, collection } => create(ctx, database, alias, collection),
            AliasCommand::Drop { database, alias } => drop(ctx, database, alias),
            AliasCommand::Alter { database, alias, collection } => alter(ctx, database, alias, collection),
        }
    }
}

impl fmt::Display for AliasCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (verb, database, alias, collection) = match self {
            AliasCommand::Create { database, alias, collection } => ("create", database, alias, Some(collection)),
            AliasCommand::Drop { database, alias } => ("drop", database, alias, None),
            AliasCommand::Alter { database, alias, collection } => ("alter", database, alias, Some(collection)),
        };
        let database = name::database_or_default(database).escape_debug();
        write!(f, "{verb} alias {database}.{}", alias.escape_debug())?;
        match collection {
            Some(collection) => write!(f, " collection={}", collection.escape_debug()),
            None => Ok(()),
        }
    }
}

fn create(ctx: &mut CommandContext<'_, '_>, database: &str, alias: &str, collection: &str) -> CommandResult {
    let (database, row) = validate_target(ctx, database, alias, collection)?;
    match resolve(ctx.txn, database.id, alias)? {
        None => {
            database::add_alias(ctx.txn, &database)?;
            set(ctx, row, alias)
        }
        Some(id) if id == row.id => Ok(Reply::AliasSet { collection_id: id, changed: false }),
        Some(id) => {
            let other = COLLECTIONS.get(ctx.txn, &id)?.ok_or_else(|| COLLECTIONS.missing(&id))?;
            let database = database.name;
            let alias = alias.to_owned();
            Err(Rejection::AliasExists { database, alias, collection: other.name }.into())
        }
    }
}

fn alter(ctx: &mut CommandContext<'_, '_>, database: &str, alias: &str, collection: &str) -> CommandResult {
    let (database, row) = validate_target(ctx, database, alias, collection)?;
    match resolve(ctx.txn, database.id, alias)? {
        None => Err(Rejection::AliasNotFound { database: database.name, alias: alias.to_owned() }.into()),
        Some(id) if id == row.id => Ok(Reply::AliasSet { collection_id: id, changed: false }),
        Some(id) => {
            detach(ctx, id, alias)?;
            // The previous collection changes too, so it needs its own event.
            let name = alias.to_owned();
            ctx.events.push(Event::AliasDropped { database_id: database.id, collection_id: id, name });
            set(ctx, row, alias)
        }
    }
}

fn drop(ctx: &mut CommandContext<'_, '_>, database: &str, alias: &str) -> CommandResult {
    let database = database::find(ctx, database)?;
    let target_id = if alias.len() > MAX_NAME_BYTES { None } else { resolve(ctx.txn, database.id, alias)? };
    let Some(collection_id) = target_id else { return Ok(Reply::AliasDropped { collection_id: None }) };
    detach(ctx, collection_id, alias)?;
    database::remove_alias(ctx.txn, database.id)?;
    ALIASES.delete(ctx.txn, &(database.id, alias.to_owned()));
    let name = alias.to_owned();
    ctx.events.push(Event::AliasDropped { database_id: database.id, collection_id, name });
    Ok(Reply::AliasDropped { collection_id: Some(collection_id) })
}

/// Returns the database and the collection, and checks that the alias is not the name of a collection.
fn validate_target(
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

fn set(ctx: &mut CommandContext<'_, '_>, mut row: store::Collection, alias: &str) -> CommandResult {
    put(ctx, &mut row, alias)?;
    let name = alias.to_owned();
    ctx.events.push(Event::AliasSet { database_id: row.database_id, collection_id: row.id, name });
    Ok(Reply::AliasSet { collection_id: row.id, changed: true })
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
fn detach(ctx: &mut CommandContext<'_, '_>, collection_id: i64, alias: &str) -> io::Result<()> {
    let Some(mut row) = COLLECTIONS.get(ctx.txn, &collection_id)? else {
        return Err(COLLECTIONS.missing(&collection_id));
    };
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

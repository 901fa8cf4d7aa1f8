//! Databases: name spaces of collections, with properties. The first apply creates `default`, which cannot be dropped.

use std::fmt;
use std::io;
use std::str::FromStr;

use roost_raft::kv::{Read, Txn};
use serde::{Deserialize, Serialize};

use super::context::{CommandContext, Outcome, Refusal};
use super::event::Event;
use super::limits::{Limits, MAX_ALIASES_OF_DATABASE, scaled};
use super::property::{self, Properties};
use super::reply::Reply;
use super::tables::{DATABASE_NAMES, DATABASE_USE, DATABASES};
use super::{DEFAULT_DATABASE_ID, id, name, totals};
use crate::error::Rejection;
use crate::pb::store;

/// Overrides the maximum number of collections in one database.
const MAX_COLLECTIONS_PROPERTY: &str = "database.max.collections";
/// The first apply version in which this maximum may be negative, as in Milvus. Before it, such a value was an error.
const ANY_MAXIMUM_SINCE: u32 = 9;

/// Not idempotent, as in Milvus: an existing name is rejected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateDatabase {
    pub name: String,
    pub properties: Properties,
    /// Hybrid timestamp of the creation.
    pub ts: u64,
    pub limits: Limits,
}

/// Drops a database, which must be empty.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DropDatabase {
    pub name: String,
}

/// Sets or deletes properties of a database, not both at once.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlterDatabase {
    pub name: String,
    pub set: Properties,
    pub delete: Vec<String>,
}

impl CreateDatabase {
    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Outcome {
        name::database_name(&self.name)?;
        let properties = property::stored(&self.properties, ctx.apply_version)?;
        if DATABASE_NAMES.get(ctx.txn, &self.name)?.is_some() {
            return Err(Rejection::invalid(format!("database already exist: {}", self.name)).into());
        }
        totals::add_database(ctx.txn, &self.limits)?;
        let id = id::take(ctx, 1)?;
        let row = store::Database { id, name: self.name.clone(), properties, created_ts: self.ts };
        DATABASES.put(ctx.txn, &id, &row);
        DATABASE_NAMES.put(ctx.txn, &row.name, &store::Reference { id });
        ctx.events.push(Event::DatabaseCreated { database_id: id, name: row.name });
        Ok(Reply::DatabaseCreated { database_id: id })
    }
}

impl DropDatabase {
    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Outcome {
        let row = find(ctx, &self.name)?;
        if row.id == DEFAULT_DATABASE_ID {
            return Err(Rejection::invalid("can not drop default database").into());
        }
        if DATABASE_USE.get_or_default(ctx.txn, &row.id)?.collections > 0 {
            let detail = format!("database:{} not empty, must drop all collections before drop database", row.name);
            return Err(Rejection::invalid(detail).into());
        }
        totals::remove_database(ctx.txn)?;
        DATABASES.delete(ctx.txn, &row.id);
        DATABASE_NAMES.delete(ctx.txn, &row.name);
        DATABASE_USE.delete(ctx.txn, &row.id);
        ctx.events.push(Event::DatabaseDropped { database_id: row.id, name: row.name });
        Ok(Reply::DatabaseDropped { database_id: row.id })
    }
}

impl AlterDatabase {
    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Outcome {
        let detail = match (self.set.is_empty(), self.delete.is_empty()) {
            (true, true) => {
                "alter database with empty properties and delete keys, expected to set either properties or delete keys"
            }
            (false, false) => "alter database cannot modify properties and delete keys at the same time",
            _ => "",
        };
        if !detail.is_empty() {
            return Err(Rejection::invalid(detail).into());
        }
        let mut row = find(ctx, &self.name)?;
        let properties = property::changed(&row.properties, &self.set, &self.delete, ctx.apply_version)?;
        let changed = properties != row.properties;
        if changed {
            row.properties = properties;
            DATABASES.put(ctx.txn, &row.id, &row);
            ctx.events.push(Event::DatabaseAltered { database_id: row.id, name: row.name });
        }
        Ok(Reply::DatabaseAltered { database_id: row.id, changed })
    }
}

impl fmt::Display for CreateDatabase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "create database {}", self.name.escape_debug())
    }
}

impl fmt::Display for DropDatabase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "drop database {}", self.name.escape_debug())
    }
}

/// Omits the values: some of them are secrets.
impl fmt::Display for AlterDatabase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "alter database {}", name::database_or_default(&self.name).escape_debug())?;
        property::fmt_keys(&self.set, &self.delete, f)
    }
}

/// Finds a database by name. An empty name means the default database.
pub(super) fn lookup(read: &dyn Read, database: &str) -> io::Result<Option<store::Database>> {
    let database = name::database_or_default(database).to_owned();
    let Some(reference) = DATABASE_NAMES.get(read, &database)? else { return Ok(None) };
    match DATABASES.get(read, &reference.id)? {
        Some(row) => Ok(Some(row)),
        None => Err(DATABASES.missing(&reference.id)),
    }
}

/// Like [`lookup`], but rejects a missing database.
pub(super) fn find(ctx: &CommandContext<'_, '_>, database: &str) -> Result<store::Database, Refusal> {
    lookup(ctx.txn, database)?.ok_or_else(|| {
        let database = ctx.quoted(name::database_or_default(database));
        Refusal::from(Rejection::DatabaseNotFound { database, detail: String::new() })
    })
}

/// Counts one more collection in the database, unless the limit is reached.
pub(super) fn add_collection(
    ctx: &mut CommandContext<'_, '_>,
    row: &store::Database,
    limits: &Limits,
) -> Result<(), Refusal> {
    let mut used = collections_below_limit(ctx, row, limits)?;
    used.collections += 1;
    DATABASE_USE.put(ctx.txn, &row.id, &used);
    Ok(())
}

/// Returns the counts of the database, unless it has its maximum number of collections.
pub(super) fn collections_below_limit(
    ctx: &CommandContext<'_, '_>,
    row: &store::Database,
    limits: &Limits,
) -> Result<store::DatabaseUse, Refusal> {
    if ctx.apply_version < ANY_MAXIMUM_SINCE {
        own_maximum::<u64>(row)?;
    }
    let (used, limit) = (DATABASE_USE.get_or_default(ctx.txn, &row.id)?, max_collections(row, limits)?);
    if i128::from(used.collections) < limit {
        return Ok(used);
    }
    let limit = u64::try_from(limit).unwrap_or_else(|_| i64::try_from(limit).unwrap_or(i64::MIN).cast_unsigned());
    Err(Rejection::CollectionLimit { database: row.name.clone(), limit }.into())
}

/// Counts one collection less.
pub(super) fn remove_collection(txn: &mut Txn<'_>, database_id: i64) -> io::Result<()> {
    let mut used = DATABASE_USE.get_or_default(txn, &database_id)?;
    used.collections = used.collections.checked_sub(1).ok_or_else(|| DATABASE_USE.missing(&database_id))?;
    DATABASE_USE.put(txn, &database_id, &used);
    Ok(())
}

/// Counts one more alias in the database, unless the limit is reached.
pub(super) fn add_alias(txn: &mut Txn<'_>, row: &store::Database) -> Result<(), Refusal> {
    let mut used = DATABASE_USE.get_or_default(txn, &row.id)?;
    if used.aliases >= scaled(MAX_ALIASES_OF_DATABASE) {
        let detail = format!("database {} has {MAX_ALIASES_OF_DATABASE} aliases, more are not possible", row.name);
        return Err(Rejection::QuotaExceeded { detail }.into());
    }
    used.aliases += 1;
    DATABASE_USE.put(txn, &row.id, &used);
    Ok(())
}

/// Counts one alias less.
pub(super) fn remove_alias(txn: &mut Txn<'_>, database_id: i64) -> io::Result<()> {
    let mut used = DATABASE_USE.get_or_default(txn, &database_id)?;
    used.aliases = used.aliases.checked_sub(1).ok_or_else(|| DATABASE_USE.missing(&database_id))?;
    DATABASE_USE.put(txn, &database_id, &used);
    Ok(())
}

/// Returns the maximum number of collections in the database: its own property, which may be any number, or else the
/// cluster's limit.
pub fn max_collections(row: &store::Database, limits: &Limits) -> Result<i128, Rejection> {
    let is_empty = row.properties.iter().any(|own| own.key == MAX_COLLECTIONS_PROPERTY && own.value.is_empty());
    let own = if is_empty { None } else { own_maximum::<i128>(row)? };
    Ok(own.unwrap_or(i128::from(limits.max_collections_per_database)))
}

fn own_maximum<N: FromStr>(row: &store::Database) -> Result<Option<N>, Rejection> {
    let Some(own) = row.properties.iter().find(|property| property.key == MAX_COLLECTIONS_PROPERTY) else {
        return Ok(None);
    };
    own.value.parse::<N>().map(Some).map_err(|_| Rejection::Internal {
        detail: format!("parse value of property fail, key:{}, value:{}", own.key, own.value),
    })
}

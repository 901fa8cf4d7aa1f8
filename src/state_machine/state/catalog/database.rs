//! Databases: namespaces for collections, with properties. The first apply creates `default`, which cannot be dropped.

use std::fmt;
use std::io;
use std::str::FromStr;

use roost_machine::kv::{Read, Txn};
use serde::{Deserialize, Serialize};

use super::property::{self, Properties};
use super::{name, totals};
use crate::error::Rejection;
use crate::pb::store;
use crate::state::cluster::id;
use crate::state::engine::context::{ApplyError, CommandContext, CommandResult};
use crate::state::engine::event::Event;
use crate::state::engine::limits::{DdlLimits, MAX_DATABASE_ALIASES, test_scaled};
use crate::state::engine::reply::Reply;
use crate::state::engine::tables::{DATABASE_NAMES, DATABASE_USAGE, DATABASES};
use crate::state::{DEFAULT_DATABASE_ID, access};

/// Overrides the maximum number of collections in one database.
const MAX_COLLECTIONS_PROPERTY: &str = "database.max.collections";
/// The first apply version in which that property may be negative, as in Milvus. Earlier versions return an error.
const NEGATIVE_LIMIT_SINCE: u32 = 9;

/// Creates a database. As in Milvus, an existing name is rejected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateDatabase {
    pub name: String,
    pub properties: Properties,
    /// Hybrid timestamp of the creation.
    pub ts: u64,
    pub limits: DdlLimits,
}

/// Drops a database, which must be empty, and the grants in it.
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
    pub(crate) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> CommandResult {
        name::check_database(&self.name)?;
        let properties = property::to_stored(&self.properties, ctx.apply_version)?;
        if DATABASE_NAMES.get(ctx.txn, &self.name)?.is_some() {
            return Err(Rejection::invalid(format!("database already exist: {}", self.name)).into());
        }
        totals::add_database(ctx.txn, &self.limits)?;
        let id = id::alloc(ctx, 1)?;
        let row = store::Database { id, name: self.name.clone(), properties, created_ts: self.ts };
        DATABASES.put(ctx.txn, &id, &row);
        DATABASE_NAMES.put(ctx.txn, &row.name, &store::Reference { id });
        ctx.events.push(Event::DatabaseCreated { database_id: id, name: row.name });
        Ok(Reply::DatabaseCreated { database_id: id })
    }
}

impl DropDatabase {
    pub(crate) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> CommandResult {
        let row = find(ctx, &self.name)?;
        if row.id == DEFAULT_DATABASE_ID {
            return Err(Rejection::invalid("can not drop default database").into());
        }
        if DATABASE_USAGE.get_or_default(ctx.txn, &row.id)?.collections > 0 {
            let detail = format!("database:{} not empty, must drop all collections before drop database", row.name);
            return Err(Rejection::invalid(detail).into());
        }
        totals::remove_database(ctx.txn)?;
        DATABASES.delete(ctx.txn, &row.id);
        DATABASE_NAMES.delete(ctx.txn, &row.name);
        DATABASE_USAGE.delete(ctx.txn, &row.id);
        access::delete_database_grants(ctx, &row.name)?;
        ctx.events.push(Event::DatabaseDropped { database_id: row.id, name: row.name });
        Ok(Reply::DatabaseDropped { database_id: row.id })
    }
}

impl AlterDatabase {
    pub(crate) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> CommandResult {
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
        let properties = property::apply_changes(&row.properties, &self.set, &self.delete, ctx.apply_version)?;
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
pub(crate) fn lookup(read: &dyn Read, database: &str) -> io::Result<Option<store::Database>> {
    let database = name::database_or_default(database).to_owned();
    let Some(reference) = DATABASE_NAMES.get(read, &database)? else { return Ok(None) };
    match DATABASES.get(read, &reference.id)? {
        Some(row) => Ok(Some(row)),
        None => Err(DATABASES.missing(&reference.id)),
    }
}

/// Like [`lookup`], but rejects a missing database.
pub(crate) fn find(ctx: &CommandContext<'_, '_>, database: &str) -> Result<store::Database, ApplyError> {
    lookup(ctx.txn, database)?.ok_or_else(|| {
        let database = ctx.name_for_error(name::database_or_default(database));
        ApplyError::from(Rejection::DatabaseNotFound { database, detail: String::new() })
    })
}

/// Increments the database's collection count. Fails if the limit is reached.
pub(crate) fn add_collection(
    ctx: &mut CommandContext<'_, '_>,
    row: &store::Database,
    limits: &DdlLimits,
) -> Result<(), ApplyError> {
    let mut usage = check_collection_limit(ctx, row, limits)?;
    usage.collections += 1;
    DATABASE_USAGE.put(ctx.txn, &row.id, &usage);
    Ok(())
}

/// Fails if the database has reached its collection limit. Otherwise returns its usage counters.
pub(crate) fn check_collection_limit(
    ctx: &CommandContext<'_, '_>,
    row: &store::Database,
    limits: &DdlLimits,
) -> Result<store::DatabaseUse, ApplyError> {
    if ctx.apply_version < NEGATIVE_LIMIT_SINCE {
        parse_limit::<u64>(row)?;
    }
    let usage = DATABASE_USAGE.get_or_default(ctx.txn, &row.id)?;
    let limit = max_collections(row, limits)?;
    if i128::from(usage.collections) < limit {
        return Ok(usage);
    }
    let limit = u64::try_from(limit).unwrap_or_else(|_| i64::try_from(limit).unwrap_or(i64::MIN).cast_unsigned());
    Err(Rejection::CollectionLimit { database: row.name.clone(), limit }.into())
}

/// Decrements the database's collection count.
pub(crate) fn remove_collection(txn: &mut Txn<'_>, database_id: i64) -> io::Result<()> {
    let mut usage = DATABASE_USAGE.get_or_default(txn, &database_id)?;
    usage.collections = usage.collections.checked_sub(1).ok_or_else(|| DATABASE_USAGE.missing(&database_id))?;
    DATABASE_USAGE.put(txn, &database_id, &usage);
    Ok(())
}

/// Increments the database's alias count. Fails if the limit is reached.
pub(crate) fn add_alias(txn: &mut Txn<'_>, row: &store::Database) -> Result<(), ApplyError> {
    let mut usage = DATABASE_USAGE.get_or_default(txn, &row.id)?;
    if usage.aliases >= test_scaled(MAX_DATABASE_ALIASES) {
        let detail = format!("database {} has {MAX_DATABASE_ALIASES} aliases, more are not possible", row.name);
        return Err(Rejection::QuotaExceeded { detail }.into());
    }
    usage.aliases += 1;
    DATABASE_USAGE.put(txn, &row.id, &usage);
    Ok(())
}

/// Decrements the database's alias count.
pub(crate) fn remove_alias(txn: &mut Txn<'_>, database_id: i64) -> io::Result<()> {
    let mut usage = DATABASE_USAGE.get_or_default(txn, &database_id)?;
    usage.aliases = usage.aliases.checked_sub(1).ok_or_else(|| DATABASE_USAGE.missing(&database_id))?;
    DATABASE_USAGE.put(txn, &database_id, &usage);
    Ok(())
}

/// Returns the maximum number of collections in the database: its own property, which may be any number, or else the
/// cluster's limit.
pub fn max_collections(row: &store::Database, limits: &DdlLimits) -> Result<i128, Rejection> {
    let is_empty = row.properties.iter().any(|prop| prop.key == MAX_COLLECTIONS_PROPERTY && prop.value.is_empty());
    let prop = if is_empty { None } else { parse_limit::<i128>(row)? };
    Ok(prop.unwrap_or(i128::from(limits.max_collections_per_database)))
}

fn parse_limit<N: FromStr>(row: &store::Database) -> Result<Option<N>, Rejection> {
    let Some(prop) = row.properties.iter().find(|property| property.key == MAX_COLLECTIONS_PROPERTY) else {
        return Ok(None);
    };
    prop.value.parse::<N>().map(Some).map_err(|_| Rejection::Internal {
        detail: format!("parse value of property fail, key:{}, value:{}", prop.key, prop.value),
    })
}

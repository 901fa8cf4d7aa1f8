//! Counts the collections and aliases of each database, and enforces their limits.

use std::io;
use std::str::FromStr;

use roost_machine::kv::Txn;

use super::Ceiling;
use crate::error::Rejection;
use crate::pb::store;
use crate::state::catalog::property_key::MAX_COLLECTIONS;
use crate::state::engine::limits::{DdlLimits, MAX_DATABASE_ALIASES, test_scaled};
use crate::state::engine::tables::DATABASE_USAGE;
use crate::state::{ApplyError, CommandContext, Rules};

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
    if !ctx.rules.collection_limits_may_be_negative() {
        parse_limit::<u64>(row)?;
    }
    let usage = DATABASE_USAGE.get_or_default(ctx.txn, &row.id)?;
    let limit = max_collections(row, limits, ctx.rules)?;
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

/// Returns the maximum number of collections in the database: its ceiling or else the cluster's limit, unless its
/// property, which may be any number, is lower.
pub fn max_collections(row: &store::Database, limits: &DdlLimits, rules: Rules) -> Result<i128, Rejection> {
    let is_empty = row.properties.iter().any(|prop| prop.key == MAX_COLLECTIONS && prop.value.is_empty());
    let prop = if is_empty { None } else { parse_limit::<i128>(row)? };
    let allowed = i128::from(row.ceiling(Ceiling::Collections).unwrap_or(limits.max_collections_per_database));
    Ok(prop.filter(|own| *own < allowed || !rules.properties_only_lower_limits()).unwrap_or(allowed))
}

fn parse_limit<N: FromStr>(row: &store::Database) -> Result<Option<N>, Rejection> {
    let Some(prop) = row.properties.iter().find(|property| property.key == MAX_COLLECTIONS) else {
        return Ok(None);
    };
    prop.value.parse::<N>().map(Some).map_err(|_| Rejection::Internal {
        detail: format!("parse value of property fail, key:{}, value:{}", prop.key, prop.value),
    })
}

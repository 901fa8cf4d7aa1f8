//! Cluster-wide counts, updated with every change so that limits are checked without a scan.

use std::io;

use roost_machine::kv::{Read, Txn};

use crate::error::Rejection;
use crate::pb::store;
use crate::state::ApplyError;
use crate::state::engine::limits::DdlLimits;
use crate::state::engine::tables::TOTALS;

pub(crate) fn add_database(txn: &mut Txn<'_>, limits: &DdlLimits) -> Result<(), ApplyError> {
    let mut totals = TOTALS.get_or_default(txn, &())?;
    if totals.databases >= limits.max_databases {
        return Err(Rejection::DatabaseLimit { limit: limits.max_databases }.into());
    }
    totals.databases += 1;
    TOTALS.put(txn, &(), &totals);
    Ok(())
}

pub(crate) fn remove_database(txn: &mut Txn<'_>) -> io::Result<()> {
    update(txn, |totals| {
        totals.databases = totals.databases.checked_sub(1)?;
        Some(())
    })
}

pub(crate) fn add_collection(txn: &mut Txn<'_>, database: &str, limits: &DdlLimits) -> Result<(), ApplyError> {
    let mut totals = check_collection_limit(txn, database, limits)?;
    totals.collections += 1;
    TOTALS.put(txn, &(), &totals);
    Ok(())
}

/// Returns the totals, unless the cluster has its maximum number of collections.
pub(crate) fn check_collection_limit(
    read: &dyn Read,
    database: &str,
    limits: &DdlLimits,
) -> Result<store::Totals, ApplyError> {
    let totals = TOTALS.get_or_default(read, &())?;
    if totals.collections < limits.max_collections {
        return Ok(totals);
    }
    let database = database.to_owned();
    let limit = limits.max_collections;
    Err(Rejection::CollectionLimit { database, limit }.into())
}

pub(crate) fn remove_collection(txn: &mut Txn<'_>) -> io::Result<()> {
    update(txn, |totals| {
        totals.collections = totals.collections.checked_sub(1)?;
        Some(())
    })
}

/// Adds `partitions` x `shards` to the total that Milvus' `rootCoord.maxGeneralCapacity` limits.
pub(crate) fn add_capacity(
    txn: &mut Txn<'_>,
    partitions: u64,
    shards: u32,
    limits: &DdlLimits,
) -> Result<(), ApplyError> {
    let totals = check_capacity(txn, partitions, shards, limits)?;
    TOTALS.put(txn, &(), &totals);
    Ok(())
}

/// Returns the totals with `partitions` x `shards` added to the used general capacity, unless it would be exceeded.
pub(crate) fn check_capacity(
    read: &dyn Read,
    partitions: u64,
    shards: u32,
    limits: &DdlLimits,
) -> Result<store::Totals, ApplyError> {
    let totals = TOTALS.get_or_default(read, &())?;
    let capacity = partitions.saturating_mul(shards.into()).saturating_add(totals.general_capacity);
    if capacity > limits.max_general_capacity {
        return Err(Rejection::CapacityExceeded { limit: limits.max_general_capacity }.into());
    }
    Ok(store::Totals { general_capacity: capacity, ..totals })
}

/// Subtracts `partitions` x `shards` from the used general capacity.
pub(crate) fn remove_capacity(txn: &mut Txn<'_>, partitions: u64, shards: u32) -> io::Result<()> {
    update(txn, |totals| {
        let freed = partitions.checked_mul(shards.into())?;
        totals.general_capacity = totals.general_capacity.checked_sub(freed)?;
        Some(())
    })
}

fn update(txn: &mut Txn<'_>, edit: impl FnOnce(&mut store::Totals) -> Option<()>) -> io::Result<()> {
    let mut totals = TOTALS.get_or_default(txn, &())?;
    edit(&mut totals).ok_or_else(|| TOTALS.corrupt(&TOTALS.key(&()), "a count would fall below zero"))?;
    TOTALS.put(txn, &(), &totals);
    Ok(())
}

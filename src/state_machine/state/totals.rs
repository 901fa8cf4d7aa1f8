//! Cluster-wide counts, updated with every change so that limits are checked without a scan.

use std::io;

use roost_raft::kv::{Read, Txn};

use super::context::Refusal;
use super::limits::Limits;
use super::tables::TOTALS;
use crate::error::Rejection;
use crate::pb::store;

pub(super) fn add_database(txn: &mut Txn<'_>, limits: &Limits) -> Result<(), Refusal> {
    let mut totals = TOTALS.get_or_default(txn, &())?;
    if totals.databases >= limits.max_databases {
        return Err(Rejection::DatabaseLimit { limit: limits.max_databases }.into());
    }
    totals.databases += 1;
    TOTALS.put(txn, &(), &totals);
    Ok(())
}

pub(super) fn remove_database(txn: &mut Txn<'_>) -> io::Result<()> {
    change(txn, |totals| {
        totals.databases = totals.databases.checked_sub(1)?;
        Some(())
    })
}

pub(super) fn add_collection(txn: &mut Txn<'_>, database: &str, limits: &Limits) -> Result<(), Refusal> {
    let mut totals = collections_below_limit(txn, database, limits)?;
    totals.collections += 1;
    TOTALS.put(txn, &(), &totals);
    Ok(())
}

/// Returns the totals, unless the cluster has its maximum number of collections.
pub(super) fn collections_below_limit(
    read: &dyn Read,
    database: &str,
    limits: &Limits,
) -> Result<store::Totals, Refusal> {
    let totals = TOTALS.get_or_default(read, &())?;
    if totals.collections < limits.max_collections {
        return Ok(totals);
    }
    let (database, limit) = (database.to_owned(), limits.max_collections);
    Err(Rejection::CollectionLimit { database, limit }.into())
}

pub(super) fn remove_collection(txn: &mut Txn<'_>) -> io::Result<()> {
    change(txn, |totals| {
        totals.collections = totals.collections.checked_sub(1)?;
        Some(())
    })
}

/// Adds `partitions` x `shards` to the used general capacity.
pub(super) fn add_capacity(txn: &mut Txn<'_>, partitions: u64, shards: u32, limits: &Limits) -> Result<(), Refusal> {
    let totals = capacity_below_limit(txn, partitions, shards, limits)?;
    TOTALS.put(txn, &(), &totals);
    Ok(())
}

/// Returns the totals with `partitions` x `shards` added to the used general capacity, unless it would be exceeded.
pub(super) fn capacity_below_limit(
    read: &dyn Read,
    partitions: u64,
    shards: u32,
    limits: &Limits,
) -> Result<store::Totals, Refusal> {
    let totals = TOTALS.get_or_default(read, &())?;
    let wanted = partitions.saturating_mul(shards.into()).saturating_add(totals.general_capacity);
    if wanted > limits.max_general_capacity {
        return Err(Rejection::CapacityExceeded { limit: limits.max_general_capacity }.into());
    }
    Ok(store::Totals { general_capacity: wanted, ..totals })
}

/// Subtracts `partitions` x `shards` from the used general capacity.
pub(super) fn remove_capacity(txn: &mut Txn<'_>, partitions: u64, shards: u32) -> io::Result<()> {
    change(txn, |totals| {
        let freed = partitions.checked_mul(shards.into())?;
        totals.general_capacity = totals.general_capacity.checked_sub(freed)?;
        Some(())
    })
}

fn change(txn: &mut Txn<'_>, with: impl FnOnce(&mut store::Totals) -> Option<()>) -> io::Result<()> {
    let mut totals = TOTALS.get_or_default(txn, &())?;
    with(&mut totals).ok_or_else(|| TOTALS.corrupt(&TOTALS.key(&()), "a count would fall below zero"))?;
    TOTALS.put(txn, &(), &totals);
    Ok(())
}

//! The row of a load, and how it follows the collection's partitions.

use std::collections::BTreeSet;
use std::io;

use roost_machine::kv::Txn;

use crate::error::Rejection;
use crate::pb::store;
use crate::pb::store::LoadType;
use crate::state::engine::limits::MAX_LOADED_PARTITIONS;
use crate::state::engine::tables::{LOADS, PARTITIONS, SERVINGS};
use crate::state::{ApplyError, CommandContext, Event};

impl store::Load {
    pub fn includes(&self, partition_id: i64) -> bool {
        let listed = self.partitions.binary_search(&partition_id).is_ok();
        match self.r#type() {
            LoadType::Collection => !listed,
            _ => listed,
        }
    }

    pub fn includes_any(&self, partition_ids: &[i64]) -> bool {
        partition_ids.iter().any(|id| self.includes(*id))
    }

    /// Returns how many of the collection's `total` partitions are loaded.
    pub fn loaded_count(&self, total: u32) -> u32 {
        let listed = u32::try_from(self.partitions.len()).unwrap_or(u32::MAX);
        match self.r#type() {
            LoadType::Collection => total.saturating_sub(listed),
            _ => listed,
        }
    }
}

/// Whether the load exists and has not changed since `load_ts`.
pub(crate) fn is_load_current(txn: &Txn<'_>, collection_id: i64, load_ts: u64) -> io::Result<bool> {
    Ok(LOADS.get(txn, &collection_id)?.is_some_and(|load| load.updated_ts == load_ts))
}

/// Returns the partitions, all of which must exist.
pub(super) fn validate_partitions(
    txn: &Txn<'_>,
    collection_id: i64,
    partitions: &[i64],
) -> Result<BTreeSet<i64>, ApplyError> {
    if partitions.is_empty() {
        return Err(Rejection::ParameterUnexpected {
            expected: "any partition".to_owned(),
            actual: "empty partition list".to_owned(),
            detail: String::new(),
        }
        .into());
    }
    let partitions = partitions.iter().copied().collect::<BTreeSet<i64>>();
    for &id in &partitions {
        if PARTITIONS.get(txn, &(collection_id, id))?.is_none() {
            return Err(Rejection::PartitionNotFound { partition: id.to_string() }.into());
        }
    }
    Ok(partitions)
}

/// Saves a load after partitions were removed, or ends it if none is left. `count` is the collection's partition count.
pub(super) fn save_or_release(ctx: &mut CommandContext<'_, '_>, row: &store::Load, count: u32) -> io::Result<()> {
    let collection_id = row.collection_id;
    let is_empty = match row.r#type() {
        LoadType::Collection => row.partitions.len() >= count as usize,
        _ => row.partitions.is_empty(),
    };
    if is_empty {
        remove(ctx.txn, collection_id)?;
        ctx.events.push(Event::LoadEnded { collection_id });
    } else {
        LOADS.put(ctx.txn, &collection_id, row);
        ctx.events.push(Event::LoadChanged { collection_id });
    }
    Ok(())
}

/// Adds a new partition to a load of type `Partitions`. A load of the whole collection includes it implicitly.
pub(crate) fn add_partition(txn: &mut Txn<'_>, collection_id: i64, partition_id: i64) -> io::Result<()> {
    let Some(mut row) = LOADS.get(txn, &collection_id)? else { return Ok(()) };
    if !row.includes(partition_id) && row.partitions.len() < MAX_LOADED_PARTITIONS {
        row.partitions.insert(row.partitions.partition_point(|id| *id < partition_id), partition_id);
        LOADS.put(txn, &collection_id, &row);
    }
    Ok(())
}

/// Removes a dropped partition, which was not loaded, from the load. `collection.partitions` already excludes it.
pub(crate) fn remove_partition(
    ctx: &mut CommandContext<'_, '_>,
    collection: &store::Collection,
    partition_id: i64,
) -> io::Result<()> {
    let Some(mut row) = LOADS.get(ctx.txn, &collection.id)? else { return Ok(()) };
    if let Ok(index) = row.partitions.binary_search(&partition_id) {
        row.partitions.remove(index);
        save_or_release(ctx, &row, collection.partitions)?;
    }
    Ok(())
}

/// Deletes the load when the collection is released or dropped.
pub(crate) fn remove(txn: &mut Txn<'_>, collection_id: i64) -> io::Result<()> {
    LOADS.delete(txn, &collection_id);
    SERVINGS.delete_if_exists(txn, &collection_id)
}

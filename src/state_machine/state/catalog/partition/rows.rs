//! Reads and writes the rows of partitions, and limits their number.

use std::io;

use roost_machine::kv::{Read, Txn};

use crate::error::Rejection;
use crate::pb::store;
use crate::state::catalog::collection;
use crate::state::cluster::id;
use crate::state::engine::limits::DdlLimits;
use crate::state::engine::tables::{COLLECTIONS, PARTITION_NAMES, PARTITIONS};
use crate::state::{ApplyError, CommandContext};

/// Rejects a partition count above the per-collection limit.
pub(crate) fn check_count(partitions: u64, collection: &str, limits: &DdlLimits) -> Result<(), Rejection> {
    if partitions <= limits.max_partitions {
        return Ok(());
    }
    Err(limit_error(partitions, collection, limits))
}

pub(super) fn limit_error(partitions: u64, collection: &str, limits: &DdlLimits) -> Rejection {
    let limit = limits.max_partitions;
    let detail =
        format!("partition number ({partitions}) exceeds max configuration ({limit}), collection: {collection}");
    Rejection::invalid(detail)
}

/// Writes the rows of a new partition. The caller updates the partition count.
pub(crate) fn insert(
    ctx: &mut CommandContext<'_, '_>,
    collection_id: i64,
    name: &str,
    ts: u64,
) -> Result<i64, ApplyError> {
    let id = id::alloc(ctx, 1)?;
    let row = store::Partition {
        id,
        collection_id,
        name: name.to_owned(),
        created_ts: ts,
        state: store::PartitionState::Created.into(),
    };
    put(ctx.txn, &row);
    Ok(id)
}

/// Writes a partition and its entry in the name index.
pub(crate) fn put(txn: &mut Txn<'_>, row: &store::Partition) {
    PARTITIONS.put(txn, &(row.collection_id, row.id), row);
    PARTITION_NAMES.put(txn, &(row.collection_id, row.name.clone()), &store::Reference { id: row.id });
}

/// Deletes up to `limit` partitions of a collection that is being dropped, and lowers the partition count in `row`.
pub(crate) fn remove_batch(txn: &mut Txn<'_>, row: &mut store::Collection, limit: usize) -> io::Result<()> {
    let expected = (row.partitions as usize).min(limit);
    let page = PARTITIONS.page(txn, &row.id, None, (row.partitions as usize).saturating_add(1).min(limit))?;
    if page.len() != expected {
        return Err(COLLECTIONS.corrupt(&COLLECTIONS.key(&row.id), "the count of partitions is wrong"));
    }
    for (_, partition) in &page {
        collection::undrop::retain_partition(txn, partition)?;
        remove(txn, partition);
    }
    row.partitions = row.partitions.saturating_sub(u32::try_from(page.len()).unwrap_or(u32::MAX));
    Ok(())
}

pub(super) fn remove(txn: &mut Txn<'_>, partition: &store::Partition) {
    PARTITIONS.delete(txn, &(partition.collection_id, partition.id));
    PARTITION_NAMES.delete(txn, &(partition.collection_id, partition.name.clone()));
}

pub(crate) fn lookup(read: &dyn Read, collection_id: i64, name: &str) -> io::Result<Option<store::Partition>> {
    let Some(reference) = PARTITION_NAMES.get(read, &(collection_id, name.to_owned()))? else { return Ok(None) };
    let key = (collection_id, reference.id);
    PARTITIONS.require(read, &key).map(Some)
}

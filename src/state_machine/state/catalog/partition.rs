//! Creates and drops partitions, and maintains the partition count in the collection row.

use std::fmt;
use std::io;

use roost_machine::kv::{Read, Txn};
use serde::{Deserialize, Serialize};

use super::{collection, name, schema, totals};
use crate::error::Rejection;
use crate::pb::store;
use crate::state::DEFAULT_PARTITION;
use crate::state::cluster::id;
use crate::state::data::segment;
use crate::state::engine::context::{ApplyError, CommandContext, CommandResult};
use crate::state::engine::event::Event;
use crate::state::engine::limits::DdlLimits;
use crate::state::engine::reply::Reply;
use crate::state::engine::tables::{COLLECTIONS, LOADS, PARTITION_NAMES, PARTITIONS};
use crate::state::serving::load;

/// The first apply version whose partition limit error reports the existing count, as Milvus does, not that plus one.
const EXACT_COUNT_SINCE: u32 = 8;
/// The first apply version in which a name may have leading or trailing whitespace, as in Milvus.
const PADDED_NAME_SINCE: u32 = 9;
/// The first apply version that loads a new partition even if its collection is only partially loaded, as in Milvus.
const AUTO_LOAD_SINCE: u32 = 9;

/// Idempotent: creating an existing partition succeeds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreatePartition {
    pub database: String,
    pub collection: String,
    pub name: String,
    /// Hybrid timestamp of the creation.
    pub ts: u64,
    pub limits: DdlLimits,
}

/// Idempotent: dropping a missing partition succeeds. The collection must exist.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DropPartition {
    pub database: String,
    pub collection: String,
    pub name: String,
}

impl CreatePartition {
    pub(crate) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> CommandResult {
        if ctx.apply_version < PADDED_NAME_SINCE {
            name::check_partition(&self.name)?
        } else {
            name::check_padded_partition(&self.name)?
        }
        let mut row = collection::find(ctx, &self.database, &self.collection)?;
        if schema::has_partition_key(&row.decoded_schema()?) {
            return Err(Rejection::invalid("disable create partition if partition key mode is used").into());
        }
        if let Some(partition) = lookup(ctx.txn, row.id, &self.name)? {
            return Ok(Reply::PartitionCreated { partition_id: partition.id, existed: true });
        }
        let old_count = u64::from(row.partitions);
        row.partitions = row.partitions.saturating_add(1);
        if u64::from(row.partitions) > self.limits.max_partitions {
            let count = if ctx.apply_version < EXACT_COUNT_SINCE { row.partitions.into() } else { old_count };
            return Err(limit_error(count, &row.name, &self.limits).into());
        }
        totals::add_capacity(ctx.txn, 1, row.shards, &self.limits)?;
        let partition_id = insert(ctx, row.id, &self.name, self.ts)?;
        if ctx.apply_version >= AUTO_LOAD_SINCE {
            load::add_partition(ctx.txn, row.id, partition_id)?;
        }
        collection::revision::save(ctx, &mut row);
        ctx.events.push(Event::PartitionCreated { collection_id: row.id, partition_id, name: self.name.clone() });
        Ok(Reply::PartitionCreated { partition_id, existed: false })
    }
}

impl DropPartition {
    pub(crate) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> CommandResult {
        let mut row = collection::find(ctx, &self.database, &self.collection)?;
        if self.name == DEFAULT_PARTITION {
            return Err(Rejection::invalid("default partition cannot be deleted").into());
        }
        if schema::has_partition_key(&row.decoded_schema()?) {
            return Err(Rejection::invalid("disable drop partition if partition key mode is used").into());
        }
        let Some(partition) = lookup(ctx.txn, row.id, &self.name)? else {
            return Ok(Reply::PartitionDropped { partition_id: None });
        };
        if LOADS.get(ctx.txn, &row.id)?.is_some_and(|load| load.includes(partition.id)) {
            let detail = "partition cannot be dropped, partition is loaded, please release it first";
            return Err(Rejection::invalid(detail).into());
        }
        crate::state::serving::unserved::check_released(ctx, &partition)?;
        row.partitions = row.partitions.checked_sub(1).ok_or_else(|| COLLECTIONS.missing(&row.id))?;
        totals::remove_capacity(ctx.txn, 1, row.shards)?;
        remove(ctx.txn, &partition);
        collection::revision::save(ctx, &mut row);
        load::remove_partition(ctx, &row, partition.id)?;
        if ctx.apply_version >= segment::SINCE {
            segment::on_partition_dropped(ctx, row.id, partition.id)?;
        }
        ctx.events.push(Event::PartitionDropped {
            collection_id: row.id,
            partition_id: partition.id,
            name: partition.name,
        });
        Ok(Reply::PartitionDropped { partition_id: Some(partition.id) })
    }
}

impl fmt::Display for CreatePartition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "create partition {}", full_name(&self.database, &self.collection, &self.name))
    }
}

impl fmt::Display for DropPartition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "drop partition {}", full_name(&self.database, &self.collection, &self.name))
    }
}

fn full_name(database: &str, collection: &str, partition: &str) -> String {
    let database = name::database_or_default(database).escape_debug();
    format!("{database}.{}.{}", collection.escape_debug(), partition.escape_debug())
}

/// Rejects a partition count above the per-collection limit.
pub(crate) fn check_count(partitions: u64, collection: &str, limits: &DdlLimits) -> Result<(), Rejection> {
    if partitions <= limits.max_partitions {
        return Ok(());
    }
    Err(limit_error(partitions, collection, limits))
}

fn limit_error(partitions: u64, collection: &str, limits: &DdlLimits) -> Rejection {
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

fn remove(txn: &mut Txn<'_>, partition: &store::Partition) {
    PARTITIONS.delete(txn, &(partition.collection_id, partition.id));
    PARTITION_NAMES.delete(txn, &(partition.collection_id, partition.name.clone()));
}

pub(crate) fn lookup(read: &dyn Read, collection_id: i64, name: &str) -> io::Result<Option<store::Partition>> {
    let Some(reference) = PARTITION_NAMES.get(read, &(collection_id, name.to_owned()))? else { return Ok(None) };
    let key = (collection_id, reference.id);
    match PARTITIONS.get(read, &key)? {
        Some(row) => Ok(Some(row)),
        None => Err(PARTITIONS.missing(&key)),
    }
}

//! Drops a partition that is not loaded.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::full_name;
use super::rows::{lookup, remove};
use crate::error::Rejection;
use crate::state::catalog::{collection, schema, totals};
use crate::state::data::history;
use crate::state::data::segment;
use crate::state::engine::reply::PartitionDropped;
use crate::state::engine::tables::{COLLECTIONS, LOADS};
use crate::state::serving::load;
use crate::state::{Apply, ApplyError, CommandContext, DEFAULT_PARTITION, Event, Flags};

/// Idempotent: dropping a missing partition succeeds. The collection must exist.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DropPartition {
    pub database: String,
    pub collection: String,
    pub name: String,
}

impl Apply for DropPartition {
    const NAME: &'static str = "drop_partition";
    type Reply = PartitionDropped;

    fn flags(&self) -> Flags {
        Flags::CATALOG | Flags::FREES_SPACE | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<PartitionDropped, ApplyError> {
        let mut row = collection::find(ctx, &self.database, &self.collection)?;
        if self.name == DEFAULT_PARTITION {
            return Err(Rejection::invalid("default partition cannot be deleted").into());
        }
        if schema::has_partition_key(&row.decoded_schema()?) {
            return Err(Rejection::invalid("disable drop partition if partition key mode is used").into());
        }
        let Some(partition) = lookup(ctx.txn, row.id, &self.name)? else {
            return Ok(PartitionDropped { partition_id: None });
        };
        if LOADS.get(ctx.txn, &row.id)?.is_some_and(|load| load.includes(partition.id)) {
            let detail = "partition cannot be dropped, partition is loaded, please release it first";
            return Err(Rejection::invalid(detail).into());
        }
        crate::state::serving::unserved::check_released(ctx, &partition)?;
        row.partitions = row.partitions.checked_sub(1).ok_or_else(|| COLLECTIONS.missing(&row.id))?;
        totals::remove_capacity(ctx.txn, 1, row.shards)?;
        history::on_partition_dropped(ctx, &row, &partition)?;
        remove(ctx.txn, &partition);
        collection::revision::save(ctx, &mut row);
        load::remove_partition(ctx, &row, partition.id)?;
        if ctx.rules.has_segments() {
            segment::on_partition_dropped(ctx, row.id, partition.id)?;
        }
        ctx.events.push(Event::PartitionDropped {
            collection_id: row.id,
            partition_id: partition.id,
            name: partition.name,
        });
        Ok(PartitionDropped { partition_id: Some(partition.id) })
    }
}

impl fmt::Display for DropPartition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "drop partition {}", full_name(&self.database, &self.collection, &self.name))
    }
}

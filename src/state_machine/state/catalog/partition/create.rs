//! Creates a partition.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::full_name;
use super::rows::{insert, limit_error, lookup};
use crate::error::Rejection;
use crate::state::catalog::{collection, name, schema, totals};
use crate::state::engine::limits::DdlLimits;
use crate::state::engine::reply::PartitionCreated;
use crate::state::serving::load;
use crate::state::{Apply, ApplyError, CommandContext, Event, Flags};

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

impl Apply for CreatePartition {
    const NAME: &'static str = "create_partition";
    type Reply = PartitionCreated;

    fn flags(&self) -> Flags {
        Flags::CATALOG
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<PartitionCreated, ApplyError> {
        if ctx.rules.partition_names_may_be_padded() {
            name::check_padded_partition(&self.name)?
        } else {
            name::check_partition(&self.name)?
        }
        let mut row = collection::find(ctx, &self.database, &self.collection)?;
        if schema::has_partition_key(&row.decoded_schema()?) {
            return Err(Rejection::invalid("disable create partition if partition key mode is used").into());
        }
        if let Some(partition) = lookup(ctx.txn, row.id, &self.name)? {
            return Ok(PartitionCreated { partition_id: partition.id, existed: true });
        }
        let old_count = u64::from(row.partitions);
        row.partitions = row.partitions.saturating_add(1);
        if u64::from(row.partitions) > self.limits.max_partitions {
            // Milvus reports the existing count.
            return Err(limit_error(old_count, &row.name, &self.limits).into());
        }
        totals::add_capacity(ctx.txn, 1, row.shards, &self.limits)?;
        let partition_id = insert(ctx, row.id, &self.name, self.ts)?;
        if ctx.rules.loads_new_partitions() {
            load::add_partition(ctx.txn, row.id, partition_id)?;
        }
        collection::revision::save(ctx, &mut row);
        ctx.events.push(Event::PartitionCreated { collection_id: row.id, partition_id, name: self.name.clone() });
        Ok(PartitionCreated { partition_id, existed: false })
    }
}

impl fmt::Display for CreatePartition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "create partition {}", full_name(&self.database, &self.collection, &self.name))
    }
}

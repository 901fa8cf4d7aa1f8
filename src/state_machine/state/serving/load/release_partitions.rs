//! Releases partitions of a collection.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::row::{save_or_release, validate_partitions};
use super::{Released, awaited};
use crate::pb::store::LoadType;
use crate::state::catalog::collection;
use crate::state::engine::tables::LOADS;
use crate::state::serving::unserved;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Idempotent. Releasing the last partition releases the collection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleasePartitions {
    pub collection_id: i64,
    pub partitions: Vec<i64>,
    /// Hybrid timestamp of the change.
    pub ts: u64,
}

impl Apply for ReleasePartitions {
    const NAME: &'static str = "release_partitions";
    type Reply = Released;

    fn flags(&self) -> Flags {
        // A loaded partition can only be dropped after a release.
        Flags::CATALOG | Flags::FREES_SPACE | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Released, ApplyError> {
        awaited::clear_failure(ctx.txn, self.collection_id)?;
        self.release(ctx)
    }
}

impl fmt::Display for ReleasePartitions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "release collection={} partitions={:?}", self.collection_id, self.partitions)
    }
}

impl ReleasePartitions {
    pub(super) fn release(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Released, ApplyError> {
        let collection = collection::find_by_id(ctx.txn, self.collection_id)?;
        let released = validate_partitions(ctx.txn, collection.id, &self.partitions)?;
        let Some(mut row) = LOADS.get(ctx.txn, &collection.id)? else {
            return Ok(Released { changed: false });
        };
        let listed = row.partitions.iter().copied().collect::<BTreeSet<i64>>();
        let partitions: Vec<i64> = match row.r#type() {
            LoadType::Collection => listed.union(&released).copied().collect(),
            _ => listed.difference(&released).copied().collect(),
        };
        let changed = partitions != row.partitions;
        if changed {
            let loaded = released.into_iter().filter(|id| row.includes(*id));
            unserved::on_release(ctx, collection.id, loaded.collect())?;
            row.partitions = partitions;
            row.updated_ts = row.updated_ts.max(self.ts);
            save_or_release(ctx, &row, collection.partitions)?;
        }
        Ok(Released { changed })
    }
}

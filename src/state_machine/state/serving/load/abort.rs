//! Aborts a stalled load. Only partitions that a load request added, and that are not served yet, can be aborted.
//! Partitions loaded implicitly, on creation or by migration from Milvus, stay: no caller would see their failure.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::Released;
use super::release_collection::ReleaseCollection;
use super::release_partitions::ReleasePartitions;
use crate::pb::store;
use crate::state::cluster::journal;
use crate::state::engine::tables::{LOADS, PARTITIONS, SERVINGS};
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Proposed by the leader when a load stalls. A collection never served (`target_version` 0) is released entirely.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AbortLoad {
    pub collection_id: i64,
    /// The expected `updated_ts` of the load. If the load has changed since, the command does nothing.
    pub load_ts: u64,
    /// The partitions to release. Any that were not requested, or are already served, stay loaded.
    pub partitions: Vec<i64>,
    pub reason: String,
}

impl Apply for AbortLoad {
    const NAME: &'static str = "give_up_load";
    type Reply = Released;

    fn flags(&self) -> Flags {
        Flags::CATALOG | Flags::FREES_SPACE | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Released, ApplyError> {
        let collection_id = self.collection_id;
        let unchanged = Released { changed: false };
        let Some(load) = LOADS.get(ctx.txn, &collection_id)?.filter(|load| load.updated_ts == self.load_ts) else {
            return Ok(unchanged);
        };
        let serving = SERVINGS.get_or_default(ctx.txn, &collection_id)?;
        let mut partitions = Vec::new();
        for id in serving.pending_partitions().filter(|id| self.partitions.contains(id) && load.includes(*id)) {
            partitions.extend(PARTITIONS.get(ctx.txn, &(collection_id, id))?.map(|row| row.id));
        }
        if serving.target_version != 0 && partitions.is_empty() {
            return Ok(unchanged);
        }
        let event = journal::event(journal::LOAD, "failed", collection_id).collection(collection_id);
        event.detail(self.reason.clone()).write(ctx)?;
        if serving.target_version == 0 {
            return ReleaseCollection { collection_id }.apply(ctx);
        }
        let reply = ReleasePartitions { collection_id, partitions, ts: self.load_ts.saturating_add(1) }.release(ctx)?;
        // Record the failure, or callers waiting for the whole collection would see the remainder as a success.
        if let Some(row) = SERVINGS.get(ctx.txn, &collection_id)?.filter(|row| row.is_whole_awaited) {
            SERVINGS.put(ctx.txn, &collection_id, &store::Serving { failure: self.reason.clone(), ..row });
        }
        Ok(reply)
    }
}

impl fmt::Display for AbortLoad {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "give up load collection={} partitions={:?}", self.collection_id, self.partitions)
    }
}

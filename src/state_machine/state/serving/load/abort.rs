//! Aborts a stalled load. Only partitions that a load request added, and that are not served yet, can be aborted.
//! Partitions loaded implicitly, on creation or by migration from Milvus, stay: no caller would see their failure.

use std::io;

use roost_machine::kv::Txn;
use serde::{Deserialize, Serialize};

use super::{LoadReply, ReleaseCollection, ReleasePartitions};
use crate::pb::store;
use crate::state::cluster::journal;
use crate::state::engine::context::{ApplyError, CommandContext};
use crate::state::engine::tables::{LOADS, PARTITIONS, SERVINGS};

/// The first apply version that records the partitions which a request adds.
pub const LOAD_ABORT_SINCE: u32 = 12;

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

impl AbortLoad {
    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<LoadReply, ApplyError> {
        let collection_id = self.collection_id;
        let unchanged = LoadReply::Released { changed: false };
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
        let reply = ReleasePartitions { collection_id, partitions, ts: self.load_ts.saturating_add(1) }.apply(ctx)?;
        // Record the failure, or callers waiting for the whole collection would see the remainder as a success.
        if let Some(row) = SERVINGS.get(ctx.txn, &collection_id)?.filter(|row| row.is_whole_awaited) {
            SERVINGS.put(ctx.txn, &collection_id, &store::Serving { failure: self.reason.clone(), ..row });
        }
        Ok(reply)
    }
}

impl store::Serving {
    /// Returns the partitions that were requested but are not served yet.
    pub fn pending_partitions(&self) -> impl Iterator<Item = i64> {
        self.requested_partitions.iter().copied().filter(|id| self.partitions.binary_search(id).is_err())
    }
}

/// Records the partitions that a request adds to a collection that is already being served.
pub(super) fn record_requested(txn: &mut Txn<'_>, old: &store::Load, new: &store::Load, total: u32) -> io::Result<()> {
    let collection_id = new.collection_id;
    let Some(mut row) = SERVINGS.get(txn, &collection_id)?.filter(|row| row.target_version != 0) else {
        return Ok(());
    };
    let ids = PARTITIONS.page(txn, &collection_id, None, total as usize)?.into_iter().map(|((_, id), _)| id);
    row.requested_partitions.extend(ids.filter(|id| new.includes(*id) && !old.includes(*id)));
    row.requested_partitions.sort_unstable();
    row.requested_partitions.dedup();
    SERVINGS.put(txn, &collection_id, &row);
    Ok(())
}

/// Clears the recorded failure, because a new load or release request supersedes the failed request.
pub(super) fn clear_failure(txn: &mut Txn<'_>, collection_id: i64) -> io::Result<()> {
    if let Some(row) = SERVINGS.get(txn, &collection_id)?.filter(|row| !row.failure.is_empty()) {
        SERVINGS.put(txn, &collection_id, &store::Serving { failure: String::new(), ..row });
    }
    Ok(())
}

//! What load requests wait for. A partition also joins a load by its creation or by an import from Milvus. Nobody would
//! learn that such a partition was given up, so only requested ones can be, and only while they are not searched.

use std::io;

use roost_raft::kv::Txn;
use serde::{Deserialize, Serialize};

use super::{LoadReply, ReleaseCollection, ReleasePartitions};
use crate::pb::store;
use crate::state::context::{CommandContext, Refusal};
use crate::state::journal;
use crate::state::tables::{LOADS, PARTITIONS, SERVINGS};

/// The first apply version that records the partitions which a request adds.
pub const GIVE_UP_SINCE: u32 = 12;

/// Proposed by the leader when a load makes no progress. A first load is released as a whole.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GiveUpLoad {
    pub collection_id: i64,
    /// The time of the load's last change. If it differs, the command changes nothing.
    pub load_ts: u64,
    /// Those that were not requested, or that are searched, stay loaded.
    pub partitions: Vec<i64>,
    pub reason: String,
}

impl GiveUpLoad {
    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<LoadReply, Refusal> {
        let (collection_id, unchanged) = (self.collection_id, LoadReply::Released { changed: false });
        let Some(load) = LOADS.get(ctx.txn, &collection_id)?.filter(|load| load.updated_ts == self.load_ts) else {
            return Ok(unchanged);
        };
        let served = SERVINGS.get_or_default(ctx.txn, &collection_id)?;
        let mut partitions = Vec::new();
        for id in served.unsearched_requests().filter(|id| self.partitions.contains(id) && load.holds(*id)) {
            partitions.extend(PARTITIONS.get(ctx.txn, &(collection_id, id))?.map(|row| row.id));
        }
        if served.target_version != 0 && partitions.is_empty() {
            return Ok(unchanged);
        }
        let event = journal::event(journal::LOAD, "failed", collection_id).of(collection_id);
        event.detail(self.reason.clone()).write(ctx)?;
        if served.target_version == 0 {
            return ReleaseCollection { collection_id }.apply(ctx);
        }
        let reply = ReleasePartitions { collection_id, partitions, ts: self.load_ts.saturating_add(1) }.apply(ctx)?;
        // The rest would count as the whole collection, and the callers would succeed.
        if let Some(row) = SERVINGS.get(ctx.txn, &collection_id)?.filter(|row| row.is_whole_awaited) {
            SERVINGS.put(ctx.txn, &collection_id, &store::Serving { failure: self.reason.clone(), ..row });
        }
        Ok(reply)
    }
}

impl store::Serving {
    /// Returns the partitions that may be given up.
    pub fn unsearched_requests(&self) -> impl Iterator<Item = i64> {
        self.requested_partitions.iter().copied().filter(|id| self.partitions.binary_search(id).is_err())
    }
}

/// Records the partitions that a request adds to a collection that is searched.
pub(super) fn record(txn: &mut Txn<'_>, old: &store::Load, new: &store::Load, all: u32) -> io::Result<()> {
    let collection_id = new.collection_id;
    let Some(mut row) = SERVINGS.get(txn, &collection_id)?.filter(|row| row.target_version != 0) else {
        return Ok(());
    };
    let ids = PARTITIONS.page(txn, &collection_id, None, all as usize)?.into_iter().map(|((_, id), _)| id);
    row.requested_partitions.extend(ids.filter(|id| new.holds(*id) && !old.holds(*id)));
    row.requested_partitions.sort_unstable();
    row.requested_partitions.dedup();
    SERVINGS.put(txn, &collection_id, &row);
    Ok(())
}

/// A later request says anew what is wanted.
pub(super) fn forget_failure(txn: &mut Txn<'_>, collection_id: i64) -> io::Result<()> {
    if let Some(row) = SERVINGS.get(txn, &collection_id)?.filter(|row| !row.failure.is_empty()) {
        SERVINGS.put(txn, &collection_id, &store::Serving { failure: String::new(), ..row });
    }
    Ok(())
}

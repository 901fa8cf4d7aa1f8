//! Records in a collection's serving row what load requests are waiting for, and why the last one failed.

use std::io;

use roost_machine::kv::Txn;

use crate::pb::store;
use crate::state::engine::tables::{PARTITIONS, SERVINGS};

/// Records that more partitions of a loaded collection are to be loaded.
pub(super) fn wait_for_partitions(txn: &mut Txn<'_>, collection_id: i64, partitions: u32) -> io::Result<()> {
    if partitions > 0
        && let Some(mut row) = SERVINGS.get(txn, &collection_id)?
    {
        row.waiting = row.waiting.saturating_add(partitions);
        row.percent = 0;
        SERVINGS.put(txn, &collection_id, &row);
    }
    Ok(())
}

/// Records that a load of the whole collection waits for the partitions that are being loaded, if there are any.
pub(super) fn wait_for_collection(txn: &mut Txn<'_>, collection_id: i64) -> io::Result<()> {
    if let Some(row) = SERVINGS.get(txn, &collection_id)?.filter(|row| row.waiting > 0) {
        SERVINGS.put(txn, &collection_id, &store::Serving { is_whole_awaited: true, ..row });
    }
    Ok(())
}

/// Records the replicas that a load adds to an already serving collection. A first load waits for all replicas anyway.
pub(super) fn wait_for_replicas(txn: &mut Txn<'_>, old: &store::Load, new: &store::Load) -> io::Result<()> {
    let Some(mut row) = SERVINGS.get(txn, &new.collection_id)?.filter(|row| row.target_version != 0) else {
        return Ok(());
    };
    let is_awaited = |r: &&store::Replica| !old.replicas.contains(r) || row.awaited_replicas.contains(&r.id);
    row.awaited_replicas = new.replicas.iter().filter(is_awaited).map(|replica| replica.id).collect();
    SERVINGS.put(txn, &new.collection_id, &row);
    Ok(())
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

impl store::Serving {
    /// Returns the partitions that were requested but are not served yet.
    pub fn pending_partitions(&self) -> impl Iterator<Item = i64> {
        self.requested_partitions.iter().copied().filter(|id| self.partitions.binary_search(id).is_err())
    }
}

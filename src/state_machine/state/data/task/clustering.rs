//! Partition statistics from clustering compactions. A data node writes them with the ids of its unsorted output
//! segments. Once those are sorted, the leader rewrites the ids in the file, and only then tells delegators to read it.

use std::io;

use roost_machine::kv::Txn;

use crate::pb::store;
use crate::state::CommandContext;
use crate::state::engine::table::KeyName;
use crate::state::engine::tables::{CLUSTERINGS, COLLECTIONS, PARTITION_STATS};

/// Records the output of a clustering compaction, replacing any unfinished earlier clustering of the partition.
pub(super) fn record_output(ctx: &mut CommandContext<'_, '_>, task: &store::Task, segments: &[i64]) {
    if !ctx.rules.records_clusterings() {
        return;
    }
    let clustering = store::Clustering {
        collection_id: task.collection_id,
        partition_id: task.partition_id,
        vchannel: task.vchannel.clone(),
        version: task.task_id(),
        segments: segments.to_vec(),
        request: task.request,
    };
    CLUSTERINGS.put(ctx.txn, &(KeyName::from(task.vchannel.clone()), task.partition_id), &clustering);
}

pub(crate) fn on_partition_dropped(txn: &mut Txn<'_>, collection_id: i64, partition_id: i64) -> io::Result<()> {
    for vchannel in COLLECTIONS.get_or_default(txn, &collection_id)?.vchannels {
        let key = (KeyName::from(vchannel), partition_id);
        CLUSTERINGS.delete_if_exists(txn, &key)?;
        PARTITION_STATS.delete_if_exists(txn, &key)?;
    }
    Ok(())
}

pub(crate) fn on_channel_deleted(txn: &mut Txn<'_>, vchannel: &str) -> io::Result<()> {
    let name = KeyName::from(vchannel.to_owned());
    for (key, _) in CLUSTERINGS.page(txn, &name, None, usize::MAX)? {
        CLUSTERINGS.delete(txn, &key);
    }
    for (key, _) in PARTITION_STATS.page(txn, &name, None, usize::MAX)? {
        PARTITION_STATS.delete(txn, &key);
    }
    Ok(())
}

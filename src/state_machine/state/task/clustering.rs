//! The statistics of clustered partitions. A data node writes them with the ids of its unsorted segments. The leader
//! renames these in the file once they are sorted, and only then are delegators told to read it.

use std::io;

use roost_raft::kv::Txn;
use serde::{Deserialize, Serialize};

use super::command::TaskReply;
use crate::pb::store;
use crate::state::context::{CommandContext, Refusal};
use crate::state::event::Event;
use crate::state::table::Name;
use crate::state::tables::{CLUSTERINGS, COLLECTIONS, PARTITION_STATS};

/// The first apply version that records clusterings.
const SINCE: u32 = 10;

/// The segments of a clustering are sorted and indexed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndClustering {
    pub vchannel: String,
    pub partition_id: i64,
    pub version: i64,
    /// Whether the file with the statistics exists, and names the sorted segments.
    pub has_statistics: bool,
}

impl EndClustering {
    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<TaskReply, Refusal> {
        let key = (Name::from(self.vchannel.clone()), self.partition_id);
        let Some(clustering) = CLUSTERINGS.get(ctx.txn, &key)?.filter(|row| row.version == self.version) else {
            return Ok(TaskReply::Gone);
        };
        CLUSTERINGS.delete(ctx.txn, &key);
        if self.has_statistics {
            let previous = PARTITION_STATS.get_or_default(ctx.txn, &key)?.version;
            PARTITION_STATS.put(ctx.txn, &key, &store::PartitionStats { version: self.version, previous });
            ctx.events.push(Event::SegmentsChanged { collection_id: clustering.collection_id });
        }
        Ok(TaskReply::Done)
    }
}

/// Records the result of a clustering. It replaces an earlier one of the partition that has not ended.
pub(super) fn written(ctx: &mut CommandContext<'_, '_>, task: &store::Task, segments: &[i64]) {
    if ctx.apply_version < SINCE {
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
    CLUSTERINGS.put(ctx.txn, &(Name::from(task.vchannel.clone()), task.partition_id), &clustering);
}

pub(in crate::state) fn partition_dropped(txn: &mut Txn<'_>, collection_id: i64, partition_id: i64) -> io::Result<()> {
    for vchannel in COLLECTIONS.get_or_default(txn, &collection_id)?.vchannels {
        let key = (Name::from(vchannel), partition_id);
        CLUSTERINGS.delete_if_there(txn, &key)?;
        PARTITION_STATS.delete_if_there(txn, &key)?;
    }
    Ok(())
}

pub(in crate::state) fn channel_deleted(txn: &mut Txn<'_>, vchannel: &str) -> io::Result<()> {
    let name = Name::from(vchannel.to_owned());
    for (key, _) in CLUSTERINGS.page(txn, &name, None, usize::MAX)? {
        CLUSTERINGS.delete(txn, &key);
    }
    for (key, _) in PARTITION_STATS.page(txn, &name, None, usize::MAX)? {
        PARTITION_STATS.delete(txn, &key);
    }
    Ok(())
}

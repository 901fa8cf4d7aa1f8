//! Begins a manual compaction that must wait until its segments are sorted and indexed.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{Begun, manual};
use crate::pb::store;
use crate::state::cluster::id;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Records a manual compaction whose segments are not ready yet; the leader queues its tasks later. `segment_bytes_max`
/// is the largest segment that nodes can handle, and `query_nodes` their number per shard of a replica.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeferCompaction {
    pub collection_id: i64,
    pub partition_id: i64,
    pub vchannel: String,
    pub target_mib: i64,
    pub is_clustering: bool,
    pub segment_bytes_max: u64,
    pub query_nodes: u64,
}

impl Apply for DeferCompaction {
    const NAME: &'static str = "defer_compaction";
    type Reply = Begun;

    fn flags(&self) -> Flags {
        Flags::empty()
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Begun, ApplyError> {
        let DeferCompaction { collection_id, partition_id, target_mib, is_clustering, .. } = *self;
        let deferred = Some(store::DeferredCompaction {
            partition_id,
            vchannel: self.vchannel.clone(),
            target_mib,
            is_clustering,
            segment_bytes_max: self.segment_bytes_max,
            query_nodes: self.query_nodes,
        });
        let id = id::alloc(ctx, 1)?;
        manual::begin(
            ctx,
            store::Compaction { id, collection_id, started_ms: ctx.now_ms, plans: Vec::new(), deferred },
        )?;
        Ok(Begun { id, tasks: Vec::new() })
    }
}

impl fmt::Display for DeferCompaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "defer compaction collection={}", self.collection_id)
    }
}

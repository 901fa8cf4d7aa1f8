//! Publishes the partition statistics of a clustering compaction.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::TaskOutcome;
use crate::pb::store;
use crate::state::catalog::name;
use crate::state::engine::table::KeyName;
use crate::state::engine::tables::{CLUSTERINGS, PARTITION_STATS};
use crate::state::{Apply, ApplyError, CommandContext, Event, Flags};

/// Completes a clustering compaction whose output segments are sorted and indexed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndClustering {
    pub vchannel: String,
    pub partition_id: i64,
    pub version: i64,
    /// Whether the statistics file exists and refers to the sorted segments.
    pub has_statistics: bool,
}

impl Apply for EndClustering {
    const NAME: &'static str = "end_clustering";
    type Reply = TaskOutcome;

    fn flags(&self) -> Flags {
        Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<TaskOutcome, ApplyError> {
        let key = (KeyName::from(self.vchannel.clone()), self.partition_id);
        let Some(clustering) = CLUSTERINGS.get(ctx.txn, &key)?.filter(|row| row.version == self.version) else {
            return Ok(TaskOutcome::Gone);
        };
        CLUSTERINGS.delete(ctx.txn, &key);
        if self.has_statistics {
            let previous = PARTITION_STATS.get_or_default(ctx.txn, &key)?.version;
            PARTITION_STATS.put(ctx.txn, &key, &store::PartitionStats { version: self.version, previous });
            ctx.events.push(Event::SegmentsChanged { collection_id: clustering.collection_id });
        }
        Ok(TaskOutcome::Done)
    }
}

impl fmt::Display for EndClustering {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let EndClustering { vchannel, partition_id, version, .. } = self;
        write!(f, "end clustering {version} {} partition={partition_id}", name::escape(vchannel))
    }
}

//! Deletes discarded records, after the leader has deleted their files.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::discard::check_batch_size;
use super::unused::is_channel_unused;
use super::{COLLECTION_DISCARDED, DISCARDED_INDEXES, DISCARDED_SEGMENTS, Done};
use crate::pb::store;
use crate::state::data::collection_snapshot::SnapshotView;
use crate::state::data::segment;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Deletes discarded records whose files are gone, and the checkpoints of vchannels without a collection. Skips records
/// that a collection snapshot references.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PurgeRecords {
    pub segments: Vec<i64>,
    pub indexes: Vec<(i64, i64)>,
    pub vchannels: Vec<String>,
}

impl Apply for PurgeRecords {
    const NAME: &'static str = "forget_records";
    type Reply = Done;

    fn flags(&self) -> Flags {
        Flags::FREES_SPACE | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Done, ApplyError> {
        check_batch_size(self.segments.len(), self.indexes.len().max(self.vchannels.len()))?;
        for id in &self.segments {
            let Some(row) = DISCARDED_SEGMENTS.get(ctx.txn, id)? else { continue };
            if SnapshotView::new(ctx.txn).is_referenced(*id)? {
                continue;
            }
            let store::Segment { collection_id, partition_id, .. } = row.segment.unwrap_or_default();
            COLLECTION_DISCARDED.delete(ctx.txn, &(collection_id, partition_id, *id));
            DISCARDED_SEGMENTS.delete(ctx.txn, id);
        }
        for key in &self.indexes {
            let Some(row) = DISCARDED_INDEXES.get(ctx.txn, key)? else { continue };
            if !SnapshotView::new(ctx.txn).is_referenced(row.index.unwrap_or_default().build_id)? {
                DISCARDED_INDEXES.delete(ctx.txn, key);
            }
        }
        for vchannel in &self.vchannels {
            if is_channel_unused(ctx.txn, vchannel)? {
                segment::delete_channel(ctx.txn, vchannel)?;
            }
        }
        Ok(Done)
    }
}

impl fmt::Display for PurgeRecords {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let PurgeRecords { segments, indexes, vchannels } = self;
        write!(f, "forget segments={segments:?} indexes={indexes:?} vchannels={}", vchannels.len())
    }
}

//! Drops the segments of a dropped partition, a bounded batch for each command. A table row records the remaining work,
//! which the leader resumes with further commands.

use std::fmt;
use std::io;

use serde::{Deserialize, Serialize};

use super::{BatchOutcome, DROP_BATCH_SIZE, rows};
use crate::pb::store;
use crate::state::data::{collection_snapshot, task};
use crate::state::engine::limits::test_scaled;
use crate::state::engine::tables::{COLLECTION_SEGMENTS, SEGMENT_SWEEPS, SEGMENTS};
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Drops the next batch of a dropped partition's segments.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SweepPartition {
    pub collection_id: i64,
    pub partition_id: i64,
}

impl Apply for SweepPartition {
    const NAME: &'static str = "sweep_partition";
    type Reply = BatchOutcome;

    fn flags(&self) -> Flags {
        Flags::IDEMPOTENT | Flags::FREES_SPACE | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<BatchOutcome, ApplyError> {
        let key = (self.collection_id, self.partition_id);
        match SEGMENT_SWEEPS.get(ctx.txn, &key)? {
            Some(sweep) => sweep_partition(ctx, key, &sweep),
            None => Ok(BatchOutcome::Done),
        }
    }
}

impl fmt::Display for SweepPartition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "sweep partition collection={} id={}", self.collection_id, self.partition_id)
    }
}

/// Drops the segments of a dropped partition. L0 segments that apply to all partitions are kept.
pub(crate) fn on_partition_dropped(
    ctx: &mut CommandContext<'_, '_>,
    collection_id: i64,
    partition_id: i64,
) -> Result<(), ApplyError> {
    task::on_partition_dropped(ctx.txn, collection_id, partition_id)?;
    collection_snapshot::on_rows_changed(ctx.txn, collection_id, None)?;
    sweep_partition(ctx, (collection_id, partition_id), &store::SegmentSweep::default())?;
    Ok(())
}

fn sweep_partition(
    ctx: &mut CommandContext<'_, '_>,
    key: (i64, i64),
    sweep: &store::SegmentSweep,
) -> Result<BatchOutcome, ApplyError> {
    let (collection_id, partition_id) = key;
    let after = (sweep.after != 0).then_some((collection_id, partition_id, sweep.after));
    let page = COLLECTION_SEGMENTS.page(ctx.txn, &key, after.as_ref(), test_scaled(DROP_BATCH_SIZE))?;
    for ((_, _, id), _) in &page {
        drop_by_id(ctx, *id)?;
    }
    match page.last() {
        Some(((_, _, after), _)) if page.len() == test_scaled(DROP_BATCH_SIZE) => {
            SEGMENT_SWEEPS.put(ctx.txn, &key, &store::SegmentSweep { after: *after });
            Ok(BatchOutcome::More)
        }
        _ => {
            if sweep.after != 0 {
                SEGMENT_SWEEPS.delete(ctx.txn, &key);
            }
            Ok(BatchOutcome::Done)
        }
    }
}

fn drop_by_id(ctx: &mut CommandContext<'_, '_>, id: i64) -> io::Result<()> {
    let row = SEGMENTS.require(ctx.txn, &id)?;
    rows::drop_segment(ctx, row)
}

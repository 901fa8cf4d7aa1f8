//! The leader's step for a snapshot, a restore or an export that is due.

use std::fmt;
use std::io;

use serde::{Deserialize, Serialize};

use super::{Done, EXPORTS, JOBS, SNAPSHOTS, capture, export_job, lifecycle, moment, restore_job};
use crate::pb::store::{self, CollectionSnapshotState};
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Advances a snapshot or job by one step. Succeeds if no step is due.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdvanceSnapshot {
    pub id: i64,
}

impl Apply for AdvanceSnapshot {
    const NAME: &'static str = "tend_collection_snapshot";
    type Reply = Done;

    fn flags(&self) -> Flags {
        Flags::FREES_SPACE | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Done, ApplyError> {
        if let Some(row) = SNAPSHOTS.get(ctx.txn, &self.id)? {
            advance_snapshot(ctx, row)?;
        } else if let Some(job) = JOBS.get(ctx.txn, &self.id)? {
            restore_job::advance(ctx, job)?;
        } else if let Some(job) = EXPORTS.get(ctx.txn, &self.id)? {
            export_job::advance(ctx, job)?;
        }
        Ok(Done)
    }
}

impl fmt::Display for AdvanceSnapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "tend snapshot or restore id={}", self.id)
    }
}

fn advance_snapshot(ctx: &mut CommandContext<'_, '_>, row: store::CollectionSnapshot) -> io::Result<()> {
    match row.state() {
        CollectionSnapshotState::Flushing => expire_flush(ctx, row),
        CollectionSnapshotState::Taking => match row.moment {
            Some(progress) => moment::copy_batch(ctx, row, progress),
            None => capture::copy_batch(ctx, row),
        },
        CollectionSnapshotState::Reading | CollectionSnapshotState::Ready => lifecycle::save_or_drop(ctx, row),
        CollectionSnapshotState::Dropping | CollectionSnapshotState::Unspecified => lifecycle::purge_batch(ctx, &row),
    }
}

fn expire_flush(ctx: &mut CommandContext<'_, '_>, row: store::CollectionSnapshot) -> io::Result<()> {
    if row.due_ms().is_some_and(|due_ms| due_ms <= ctx.now_ms) {
        lifecycle::give_up(ctx, row, "the streaming nodes have not flushed its collection in time")?;
    }
    Ok(())
}

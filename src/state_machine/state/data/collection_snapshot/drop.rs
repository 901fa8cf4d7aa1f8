//! Drops snapshots: one by its name, or all of a dropped collection.

use std::fmt;
use std::io;

use serde::{Deserialize, Serialize};

use super::create::MAX_SNAPSHOTS;
use super::{NAMES, SNAPSHOTS, SnapshotOutcome, SnapshotView, lifecycle, restore_job};
use crate::error::Rejection;
use crate::pb::store;
use crate::state::catalog::name;
use crate::state::engine::limits::test_scaled;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Dropping a missing snapshot succeeds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DropSnapshot {
    pub collection_id: i64,
    pub name: String,
}

impl Apply for DropSnapshot {
    const NAME: &'static str = "drop_collection_snapshot";
    type Reply = SnapshotOutcome;

    fn flags(&self) -> Flags {
        Flags::FREES_SPACE | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<SnapshotOutcome, ApplyError> {
        let Some(mut row) = SnapshotView::new(ctx.txn).get_by_name(self.collection_id, &self.name)? else {
            return Ok(SnapshotOutcome::Gone);
        };
        lifecycle::clear_expired(&mut row, ctx.now_ms);
        if !row.pins.is_empty() {
            return Err(Rejection::SnapshotPinned { snapshot: row.name }.into());
        }
        lifecycle::begin_drop(ctx, row, "")?;
        Ok(SnapshotOutcome::Done)
    }
}

impl fmt::Display for DropSnapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "drop snapshot {} collection={}", name::escape(&self.name), self.collection_id)
    }
}

/// Drops a dropped collection's unpinned snapshots, and fails any restore into that collection.
pub(crate) fn on_collection_dropped(ctx: &mut CommandContext<'_, '_>, collection_id: i64) -> io::Result<()> {
    for (_, store::Reference { id }) in NAMES.page(ctx.txn, &collection_id, None, test_scaled(MAX_SNAPSHOTS))? {
        let row = SNAPSHOTS.require(ctx.txn, &id)?;
        // The leader removes expired pins later, with `AdvanceSnapshot`.
        if row.pins.is_empty() {
            lifecycle::begin_drop(ctx, row, "with its collection")?;
        }
    }
    restore_job::on_target_dropped(ctx, collection_id)
}

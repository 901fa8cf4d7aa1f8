//! A client's pin, which keeps a snapshot from being dropped.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{Created, PINS, SNAPSHOTS, SnapshotOutcome, lifecycle};
use crate::pb::store;
use crate::state::catalog::collection;
use crate::state::catalog::name;
use crate::state::cluster::{id, journal};
use crate::state::{Apply, ApplyError, CommandContext, Flags};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PinSnapshot {
    pub collection_id: i64,
    pub name: String,
    /// The pin's TTL. 0 means that it never expires.
    pub for_ms: u64,
}

impl Apply for PinSnapshot {
    const NAME: &'static str = "pin_collection_snapshot";
    type Reply = Created;

    fn flags(&self) -> Flags {
        Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Created, ApplyError> {
        collection::find_by_id(ctx.txn, self.collection_id)?;
        let row = lifecycle::find_ready(ctx, self.collection_id, &self.name)?;
        let id = id::alloc(ctx, 1)?;
        let expires_ms = if self.for_ms == 0 { 0 } else { ctx.now_ms.saturating_add(self.for_ms) };
        lifecycle::add_pin(ctx, row, store::SnapshotPin { id, expires_ms, of_restore: false })?;
        journal::event(journal::COLLECTION_SNAPSHOT, "pinned", &self.name)
            .collection(self.collection_id)
            .detail(format!("pin {id}"))
            .write(ctx)?;
        Ok(Created { id })
    }
}

impl fmt::Display for PinSnapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "pin snapshot {} collection={} ms={}", name::escape(&self.name), self.collection_id, self.for_ms)
    }
}

/// Removing a missing pin succeeds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnpinSnapshot {
    pub pin: i64,
}

impl Apply for UnpinSnapshot {
    const NAME: &'static str = "unpin_collection_snapshot";
    type Reply = SnapshotOutcome;

    fn flags(&self) -> Flags {
        Flags::FREES_SPACE | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<SnapshotOutcome, ApplyError> {
        let pin = self.pin;
        let Some(store::Reference { id }) = PINS.get(ctx.txn, &pin)? else { return Ok(SnapshotOutcome::Gone) };
        let row = SNAPSHOTS.require(ctx.txn, &id)?;
        let event = journal::event(journal::COLLECTION_SNAPSHOT, "unpinned", &row.name).collection(row.collection_id);
        event.detail(format!("pin {pin}")).write(ctx)?;
        lifecycle::remove_pin(ctx, row, pin)?;
        Ok(SnapshotOutcome::Done)
    }
}

impl fmt::Display for UnpinSnapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "unpin snapshot pin={}", self.pin)
    }
}

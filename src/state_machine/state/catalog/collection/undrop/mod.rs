//! Undrop: restores dropped collections. The collection, partition, index and segment ids stay the same, because file
//! paths contain them. The collection gets new vchannels, because Milvus nodes never reopen a dropped vchannel.
//!
//! - `retain`: saves metadata during a drop, until garbage collection expires it;
//! - `begin`: the operator's command; `advance`: the leader's batches; `publish`: makes the collection visible;
//! - `view`: queries for the leader and for operators.

mod advance;
mod begin;
mod publish;
mod retain;
#[cfg(test)]
mod tests;
mod view;

use std::io;

use roost_machine::kv::{Read, Txn};

use crate::pb::store::{self, DroppedState};
use crate::state::engine::table::Table;
use crate::state::engine::wording;
use crate::state::{View, closing};

pub use advance::AdvanceDropped;
pub use begin::UndropCollection;
pub(crate) use retain::{
    expire, is_index_retained, on_late_save, record_last_writes, release_to_gc, retain_collection, retain_index,
    retain_partition, retain_segment,
};
pub use view::UndropView;

/// Keyed by collection. A row starts as `Kept`. An undrop makes it `Returning`, then `Returned`, or `Leaving` while a
/// failed undrop is rolled back. An `Expired` collection can no longer be undropped.
pub(crate) const DROPPED: Table<i64, store::DroppedCollection> = Table::new(0x37, "dropped collection");
/// Each collection's catalog row, as saved by the drop. Keyed by collection.
pub(crate) const DEFINITIONS: Table<i64, store::Collection> = Table::new(0x38, "kept definition");
/// Keyed by collection, partition.
pub(crate) const KEPT_PARTITIONS: Table<(i64, i64), store::Partition> = Table::new(0x39, "kept partition");
/// Keyed by collection, index.
pub(crate) const KEPT_INDEXES: Table<(i64, i64), store::Index> = Table::new(0x3a, "kept index");
/// Keyed by collection, segment.
pub(crate) const KEPT_SEGMENTS: Table<(i64, i64), store::Present> = Table::new(0x3b, "kept segment");
/// The collections that await a step by the leader. Keyed by drop time (or [`DUE_NOW`]), collection.
pub(crate) const DUE: Table<(u64, i64), store::Present> = Table::new(0x3c, "due dropped collection");

/// The time key in [`DUE`] for a step that is due immediately.
const DUE_NOW: u64 = 0;

/// Writes the row in a new state, and schedules the leader's next step.
fn transition(txn: &mut Txn<'_>, row: &mut store::DroppedCollection, state: DroppedState) {
    let since_ms = if state == DroppedState::Kept { row.dropped_ms } else { DUE_NOW };
    row.set_state(state);
    schedule(txn, row, since_ms);
}

/// Writes the row. Its next step is due when the drop tolerance has passed since `since_ms`.
fn schedule(txn: &mut Txn<'_>, row: &mut store::DroppedCollection, since_ms: u64) {
    unschedule(txn, row);
    row.due_since_ms = Some(since_ms);
    DUE.put(txn, &(since_ms, row.id), &store::Present {});
    DROPPED.put(txn, &row.id, row);
}

fn unschedule(txn: &mut Txn<'_>, row: &mut store::DroppedCollection) {
    if let Some(since_ms) = row.due_since_ms.take() {
        DUE.delete(txn, &(since_ms, row.id));
    }
}

fn remove(txn: &mut Txn<'_>, row: &mut store::DroppedCollection) -> io::Result<()> {
    unschedule(txn, row);
    DROPPED.delete(txn, &row.id);
    wording::delete(txn, &DROPPED.key(&row.id))
}

impl store::DroppedCollection {
    /// Whether an undrop is running or being rolled back, so that segments may be live without their collection.
    pub fn is_undropping(&self) -> bool {
        matches!(self.state(), DroppedState::Returning | DroppedState::Leaving)
    }

    /// Returns the timestamp after which the drop may have lost writes, if any. Without a WAL there were none, and a
    /// drop that is still closing may yet save them.
    pub(crate) fn lost_after_ts(&self, read: &dyn Read) -> io::Result<Option<u64>> {
        let may_lack = !self.is_complete && View::new(read).streaming()?.ever_enabled;
        Ok((may_lack && !closing::is_closing(read, self.id)?).then(|| self.saved_until_ts.unwrap_or(0)))
    }
}

//! Brings dropped collections back. A collection keeps its id and those of its partitions, indexes and segments,
//! because they are in the names of its files. It gets new vchannels, because Milvus' nodes never reopen a dropped one.
//!
//! - `keep`: what a drop remembers, and when garbage collection ends it;
//! - `begin`: the operator's command; `step`: the leader's bounded steps; `publish`: the entry that shows the result;
//! - `view`: queries for the leader and for operators.

mod begin;
mod keep;
mod publish;
mod step;
#[cfg(test)]
mod tests;
mod view;

use std::io;

use roost_raft::kv::Txn;

use crate::pb::store::{self, DroppedState};
use crate::state::table::Table;
use crate::state::wording;

pub use begin::UndropCollection;
pub(in crate::state) use keep::{
    expire, is_index_kept, keep_collection, keep_index, keep_partition, keep_segment, release,
};
pub use step::TendDropped;
pub use view::UndropView;

/// The first apply version in which a drop remembers its collection.
pub(in crate::state) const SINCE: u32 = 10;

/// Keyed by collection.
pub(in crate::state) const DROPPED: Table<i64, store::DroppedCollection> = Table::new(0x37, "dropped collection");
/// Keyed by collection.
pub(in crate::state) const DEFINITIONS: Table<i64, store::Collection> = Table::new(0x38, "kept definition");
/// Keyed by collection, partition.
pub(in crate::state) const KEPT_PARTITIONS: Table<(i64, i64), store::Partition> = Table::new(0x39, "kept partition");
/// Keyed by collection, index.
pub(in crate::state) const KEPT_INDEXES: Table<(i64, i64), store::Index> = Table::new(0x3a, "kept index");
/// Keyed by collection, segment.
pub(in crate::state) const KEPT_SEGMENTS: Table<(i64, i64), store::Present> = Table::new(0x3b, "kept segment");
/// Keyed by the time of the drop or [`AT_ONCE`], collection. Contains the collections that the leader must look at.
pub(in crate::state) const DUE: Table<(u64, i64), store::Present> = Table::new(0x3c, "due dropped collection");

/// The time in [`DUE`] of a collection whose next step does not wait.
const AT_ONCE: u64 = 0;

/// Writes the row in a new state, and schedules the leader's next step.
fn enter(txn: &mut Txn<'_>, row: &mut store::DroppedCollection, state: DroppedState) {
    unschedule(txn, row);
    let since_ms = if state == DroppedState::Kept { row.dropped_ms } else { AT_ONCE };
    row.set_state(state);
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
    /// Whether some segments may be live although the collection does not exist.
    pub fn is_moving(&self) -> bool {
        matches!(self.state(), DroppedState::Returning | DroppedState::Leaving)
    }
}

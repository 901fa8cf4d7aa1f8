//! Tracks which collections have changed, so that only those need to be reloaded.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use roost_cluster::raft_node::{ChangeFeed, StateChange};
use roost_state_machine::state::Event;

/// Accumulates changes between calls to `take`.
#[derive(Default)]
pub(crate) struct ChangeTracker(Mutex<ChangeSet>);

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct ChangeSet {
    /// A Raft snapshot has replaced the state, or events were missed.
    pub reload_all: bool,
    pub collections: BTreeSet<i64>,
    /// Collections whose unsorted segments or checkpoints have changed, which only matters while deletes may wait.
    pub l0_collections: BTreeSet<i64>,
}

impl ChangeSet {
    fn record(&mut self, event: &Event) {
        match event {
            Event::SegmentsChanged { collection_id }
            | Event::TasksChanged { collection_id }
            | Event::CollectionSnapshotsChanged { collection_id }
            | Event::CollectionAltered { collection_id, .. }
            | Event::CollectionTruncated { collection_id, .. }
            | Event::CollectionDropped { collection_id, .. }
            | Event::IndexCreated { collection_id, .. }
            | Event::IndexDropped { collection_id, .. } => _ = self.collections.insert(*collection_id),
            Event::UnsortedSegmentsChanged { collection_id } | Event::CheckpointsChanged { collection_id } => {
                self.l0_collections.insert(*collection_id);
            }
            _ => {}
        }
    }
}

impl ChangeTracker {
    /// Records events until cancelled. The event queue is short, so this loop must do no other work.
    pub(crate) async fn listen(&self, mut feed: ChangeFeed) {
        loop {
            match feed.next().await {
                StateChange::Events(events) => {
                    let mut changed = self.0.lock();
                    for event in events.iter() {
                        changed.record(event);
                    }
                }
                StateChange::Reset => self.0.lock().reload_all = true,
            }
        }
    }

    pub(crate) fn take(&self) -> ChangeSet {
        std::mem::take(&mut self.0.lock())
    }
}

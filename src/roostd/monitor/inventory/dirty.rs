//! Derives from state machine events which collections the inventory must reload.

use std::collections::BTreeSet;

use roost_cluster::raft_node::StateChange;
use roost_state_machine::state::Event;

#[derive(Debug, Default)]
pub(super) struct DirtySet {
    pub everything: bool,
    /// Collections that were created, renamed or dropped. A listing must reflect these immediately.
    pub names: BTreeSet<i64>,
    /// Collections whose catalog rows or load state have changed.
    pub catalog: BTreeSet<i64>,
    /// Collections whose segments must be rescanned.
    pub segments: BTreeSet<i64>,
}

impl DirtySet {
    pub fn everything() -> Self {
        DirtySet { everything: true, ..DirtySet::default() }
    }

    /// Removes and returns the part that must be reloaded before a listing is served.
    pub fn take_names(&mut self) -> Self {
        let everything = std::mem::take(&mut self.everything);
        let names = std::mem::take(&mut self.names);
        DirtySet { everything, names, ..DirtySet::default() }
    }

    pub fn record(&mut self, change: &StateChange) {
        match change {
            StateChange::Events(events) => {
                for event in events.iter() {
                    self.record_event(event);
                }
            }
            StateChange::Reset => self.everything = true,
        }
    }

    pub fn record_event(&mut self, event: &Event) {
        let (set, id) = match event {
            Event::CollectionCreated { collection_id, .. } | Event::CollectionRenamed { collection_id, .. } => {
                (&mut self.names, collection_id)
            }
            Event::CollectionDropped { collection_id, .. } => {
                self.segments.insert(*collection_id);
                (&mut self.names, collection_id)
            }
            Event::AliasSet { collection_id, .. }
            | Event::AliasDropped { collection_id, .. }
            | Event::PartitionCreated { collection_id, .. }
            | Event::PartitionDropped { collection_id, .. }
            | Event::IndexCreated { collection_id, .. }
            | Event::LoadChanged { collection_id }
            | Event::LoadEnded { collection_id }
            | Event::ServingChanged { collection_id } => (&mut self.catalog, collection_id),
            Event::CollectionUndropped { collection_id, .. }
            | Event::IndexDropped { collection_id, .. }
            | Event::CollectionSnapshotsChanged { collection_id }
            | Event::SegmentsChanged { collection_id }
            | Event::UnsortedSegmentsChanged { collection_id }
            | Event::TasksChanged { collection_id } => (&mut self.segments, collection_id),
            _ => return,
        };
        set.insert(*id);
    }
}

//! Which collections must be read again, from the events of the log.

use std::collections::BTreeSet;

use roost_core::cluster::replica::Change;
use roost_core::state::Event;

#[derive(Debug, Default)]
pub(super) struct Stale {
    pub everything: bool,
    /// Created, renamed or dropped. A list must not miss that.
    pub names: BTreeSet<i64>,
    /// Their rows in the catalogue or their loads have changed.
    pub definitions: BTreeSet<i64>,
    /// Their segments must be counted again.
    pub segments: BTreeSet<i64>,
}

impl Stale {
    pub fn everything() -> Self {
        Stale { everything: true, ..Stale::default() }
    }

    /// Removes and returns what must be read before a list is made.
    pub fn take_names(&mut self) -> Self {
        let (everything, names) = (std::mem::take(&mut self.everything), std::mem::take(&mut self.names));
        Stale { everything, names, ..Stale::default() }
    }

    pub fn record(&mut self, change: &Change) {
        match change {
            Change::Events(events) => events.iter().for_each(|event| self.record_event(event)),
            Change::Reset => self.everything = true,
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
            | Event::ServingChanged { collection_id } => (&mut self.definitions, collection_id),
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

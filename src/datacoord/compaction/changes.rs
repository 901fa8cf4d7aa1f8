//! Collects which collections have changed, so that only these are read again.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use roost_core::cluster::replica::{Change, ChangeFeed};
use roost_core::state::Event;

/// The changes since they were last taken.
#[derive(Default)]
pub(crate) struct Changes(Mutex<Changed>);

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Changed {
    /// A snapshot has replaced the state, or events were missed.
    pub everything: bool,
    pub collections: BTreeSet<i64>,
    /// Collections whose unsorted segments or checkpoints have changed. Only compactions of level 0 depend on those.
    pub streamed: BTreeSet<i64>,
}

impl Changed {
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
                self.streamed.insert(*collection_id);
            }
            _ => {}
        }
    }
}

impl Changes {
    /// Records events until it is cancelled. The queue of events is short, so this does nothing else.
    pub(crate) async fn listen(&self, mut feed: ChangeFeed) {
        loop {
            match feed.next().await {
                Change::Events(events) => {
                    let mut changed = self.0.lock();
                    events.iter().for_each(|event| changed.record(event));
                }
                Change::Reset => self.0.lock().everything = true,
            }
        }
    }

    pub(crate) fn take(&self) -> Changed {
        std::mem::take(&mut self.0.lock())
    }
}

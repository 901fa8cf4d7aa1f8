//! Collects which collections have changed, so that only these are read again.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use roost_core::cluster::replica::Events;
use roost_core::state::Event;
use tokio::sync::broadcast::error::RecvError;

/// The changes since they were last taken.
#[derive(Default)]
pub(super) struct Changes(Mutex<Changed>);

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Changed {
    /// A snapshot has replaced the state, or events were missed.
    pub everything: bool,
    pub collections: BTreeSet<i64>,
}

impl Changes {
    /// Records events until the node stops. The queue of events is short, so this does nothing else.
    pub(super) async fn listen(&self, mut events: Events) {
        loop {
            match events.recv().await {
                Ok(batch) if !batch.events.is_empty() => {
                    let changed = batch.events.iter().filter_map(concerned).collect::<Vec<_>>();
                    self.0.lock().collections.extend(changed);
                }
                Ok(_) | Err(RecvError::Lagged(_)) => self.0.lock().everything = true,
                Err(RecvError::Closed) => return,
            }
        }
    }

    pub(super) fn take(&self) -> Changed {
        std::mem::take(&mut self.0.lock())
    }
}

/// Returns the collection whose compactions may depend on the event.
fn concerned(event: &Event) -> Option<i64> {
    match event {
        Event::SegmentsChanged { collection_id }
        | Event::BuildsChanged { collection_id }
        | Event::CollectionAltered { collection_id, .. }
        | Event::CollectionTruncated { collection_id, .. }
        | Event::CollectionDropped { collection_id, .. }
        | Event::IndexCreated { collection_id, .. }
        | Event::IndexDropped { collection_id, .. } => Some(*collection_id),
        _ => None,
    }
}

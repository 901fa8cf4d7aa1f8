//! The changes of the replicated state, in the order of the log. A subscriber gets the events of each entry, or is told
//! to read the state again.

use std::ops::Deref;
use std::sync::Arc;

use roost_raft::apply::AppliedEvents;
use tokio::sync::broadcast::Receiver;
use tokio::sync::broadcast::error::{RecvError, TryRecvError};

use crate::state::Event;

/// What has happened to the state.
#[derive(Debug)]
pub enum Change {
    /// An entry was applied.
    Events(Events),
    /// Anything may have changed: a snapshot or an import has replaced the state, or the subscriber has fallen behind.
    Reset,
}

impl Change {
    fn of(batch: Arc<AppliedEvents<Event>>) -> Self {
        // The host announces a snapshot with an empty batch.
        let is_reset = batch.events.is_empty() || batch.events.iter().any(|one| matches!(one, Event::MigrationChanged));
        if is_reset { Change::Reset } else { Change::Events(Events(batch)) }
    }

    /// Whether an event for which `concerns` is true may have occurred.
    pub fn may_include(&self, concerns: impl FnMut(&Event) -> bool) -> bool {
        match self {
            Change::Events(events) => events.iter().any(concerns),
            Change::Reset => true,
        }
    }
}

/// The events of one entry, at least one. All subscribers share them.
#[derive(Debug)]
pub struct Events(Arc<AppliedEvents<Event>>);

impl Deref for Events {
    type Target = [Event];

    fn deref(&self) -> &[Event] {
        &self.0.events
    }
}

/// One subscription.
pub struct ChangeFeed(Receiver<Arc<AppliedEvents<Event>>>);

impl ChangeFeed {
    pub(crate) fn new(batches: Receiver<Arc<AppliedEvents<Event>>>) -> Self {
        ChangeFeed(batches)
    }

    /// Waits for the next change. None is lost if the wait is cancelled.
    pub async fn next(&mut self) -> Change {
        match self.0.recv().await {
            Ok(batch) => Change::of(batch),
            Err(RecvError::Lagged(_)) => Change::Reset,
            // The replica was dropped, so nothing changes any more.
            Err(RecvError::Closed) => std::future::pending().await,
        }
    }

    /// Returns the next change if it has already arrived.
    pub fn try_next(&mut self) -> Option<Change> {
        match self.0.try_recv() {
            Ok(batch) => Some(Change::of(batch)),
            Err(TryRecvError::Lagged(_)) => Some(Change::Reset),
            Err(TryRecvError::Empty | TryRecvError::Closed) => None,
        }
    }

    /// Returns the number of entries that the subscriber is behind.
    pub fn backlog(&self) -> usize {
        self.0.len()
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tokio::sync::broadcast;

    use super::*;

    fn batch(workers: &[i64]) -> Arc<AppliedEvents<Event>> {
        let events = workers.iter().map(|id| Event::WorkerChanged { id: *id }).collect();
        Arc::new(AppliedEvents { index: 1, events })
    }

    fn is_of(change: Option<Change>, id: i64) -> bool {
        matches!(change, Some(Change::Events(events)) if *events == [Event::WorkerChanged { id }])
    }

    #[test]
    fn a_snapshot_and_a_lag_are_resets_after_which_events_go_on() {
        let takes: [fn(&mut ChangeFeed) -> Option<Change>; 2] =
            [ChangeFeed::try_next, |feed| feed.next().now_or_never()];
        for take in takes {
            let (sender, receiver) = broadcast::channel(2);
            let mut feed = ChangeFeed::new(receiver);
            sender.send(batch(&[])).unwrap();
            assert!(matches!(take(&mut feed), Some(Change::Reset)));
            for id in 1..=3 {
                sender.send(batch(&[id])).unwrap();
            }
            assert!(matches!(take(&mut feed), Some(Change::Reset)));
            assert!(is_of(take(&mut feed), 2));
            assert!(is_of(take(&mut feed), 3));
            assert!(take(&mut feed).is_none());
            drop(sender);
            assert!(take(&mut feed).is_none());
        }
    }
}

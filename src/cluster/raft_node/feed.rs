//! A feed of changes to the replicated state, in Raft log order. A subscriber receives the events of each entry, or a
//! reset that requires it to reread the state.

use std::ops::Deref;
use std::sync::Arc;

use roost_raft::apply::AppliedEvents;
use roost_state_machine::state::Event;
use tokio::sync::broadcast::Receiver;
use tokio::sync::broadcast::error::{RecvError, TryRecvError};

#[derive(Debug)]
pub enum StateChange {
    /// An entry was applied.
    Events(EventBatch),
    /// Anything may have changed: a Raft snapshot or a migration replaced the state, or the subscriber fell behind.
    Reset,
}

impl StateChange {
    fn from_batch(batch: Arc<AppliedEvents<Event>>) -> Self {
        // The host announces a snapshot with an empty batch.
        let is_reset = batch.events.is_empty() || batch.events.iter().any(|e| matches!(e, Event::MigrationChanged));
        if is_reset { StateChange::Reset } else { StateChange::Events(EventBatch(batch)) }
    }

    /// Returns whether an event that matches `predicate` may have occurred.
    pub fn may_include(&self, predicate: impl FnMut(&Event) -> bool) -> bool {
        match self {
            StateChange::Events(events) => events.iter().any(predicate),
            StateChange::Reset => true,
        }
    }
}

/// The non-empty list of events from one entry, shared by all subscribers.
#[derive(Debug)]
pub struct EventBatch(Arc<AppliedEvents<Event>>);

impl Deref for EventBatch {
    type Target = [Event];

    fn deref(&self) -> &[Event] {
        &self.0.events
    }
}

pub struct ChangeFeed(Receiver<Arc<AppliedEvents<Event>>>);

impl ChangeFeed {
    pub(crate) fn new(batches: Receiver<Arc<AppliedEvents<Event>>>) -> Self {
        ChangeFeed(batches)
    }

    /// Waits for the next change. This method is cancel safe.
    pub async fn next(&mut self) -> StateChange {
        match self.0.recv().await {
            Ok(batch) => StateChange::from_batch(batch),
            Err(RecvError::Lagged(_)) => StateChange::Reset,
            // The Raft node was dropped, so there will be no more changes.
            Err(RecvError::Closed) => std::future::pending().await,
        }
    }

    /// Returns the next change if it has already arrived.
    pub fn try_next(&mut self) -> Option<StateChange> {
        match self.0.try_recv() {
            Ok(batch) => Some(StateChange::from_batch(batch)),
            Err(TryRecvError::Lagged(_)) => Some(StateChange::Reset),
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

    fn is_worker_change(change: Option<StateChange>, id: i64) -> bool {
        matches!(change, Some(StateChange::Events(events)) if *events == [Event::WorkerChanged { id }])
    }

    #[test]
    fn a_snapshot_and_a_lag_are_resets_after_which_events_go_on() {
        let receivers: [fn(&mut ChangeFeed) -> Option<StateChange>; 2] =
            [ChangeFeed::try_next, |feed| feed.next().now_or_never()];
        for recv in receivers {
            let (sender, receiver) = broadcast::channel(2);
            let mut feed = ChangeFeed::new(receiver);
            sender.send(batch(&[])).unwrap();
            assert!(matches!(recv(&mut feed), Some(StateChange::Reset)));
            for id in 1..=3 {
                sender.send(batch(&[id])).unwrap();
            }
            assert!(matches!(recv(&mut feed), Some(StateChange::Reset)));
            assert!(is_worker_change(recv(&mut feed), 2));
            assert!(is_worker_change(recv(&mut feed), 3));
            assert!(recv(&mut feed).is_none());
            drop(sender);
            assert!(recv(&mut feed).is_none());
        }
    }
}

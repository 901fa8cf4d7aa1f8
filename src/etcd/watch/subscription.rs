//! A subscription to the changes of a key or range, for use within this process.

use std::collections::VecDeque;
use std::sync::Arc;

use roost_state_machine::pb::etcd::kv;

use super::history::HistoryError;
use super::hub::{WatchHub, WatchRegistration};
use super::queue::{Dequeued, EventMatches, WatchItem};
use super::selector::KeySelector;

/// Why there will be no more changes.
#[derive(Debug, thiserror::Error)]
pub enum SubscriptionError {
    #[error("the range is empty")]
    EmptyRange,
    /// The requested changes are no longer in history.
    #[error("the changes were compacted")]
    Compacted,
    /// The node is shutting down, cannot read its tables, or has too many watchers.
    #[error("this node does not follow changes")]
    Closed,
}

/// Returns every change exactly once and in order, however slowly it is read.
pub struct KeySubscription {
    registration: WatchRegistration,
    selector: KeySelector,
    next_rev: i64,
    unsynced: bool,
    ready: VecDeque<(i64, Vec<kv::Event>)>,
}

impl KeySubscription {
    pub(super) fn new(
        hub: &Arc<WatchHub>,
        selector: KeySelector,
        start_revision: i64,
    ) -> Result<Self, SubscriptionError> {
        let mut registration = hub.register().ok_or(SubscriptionError::Closed)?;
        registration.add(selector.clone());
        // Read the revision after registering the selector, so that every later change is queued.
        let current = hub.revisions().map_err(|_| SubscriptionError::Closed)?.current;
        let next_rev = if start_revision == 0 { current + 1 } else { start_revision };
        Ok(KeySubscription { registration, selector, next_rev, unsynced: next_rev <= current, ready: VecDeque::new() })
    }

    /// Returns the next revision that changed something, and its events with previous values.
    pub async fn next(&mut self) -> Result<(i64, Vec<kv::Event>), SubscriptionError> {
        loop {
            if let Some(changes) = self.ready.pop_front() {
                return Ok(changes);
            }
            if self.unsynced {
                self.catch_up().await?;
                continue;
            }
            match self.registration.queue.take() {
                Dequeued::Items(items) => {
                    for item in items.iter() {
                        self.buffer(item);
                    }
                }
                Dequeued::Lost(gap) => {
                    let lost = gap.interests.into_values().chain(gap.all).min();
                    self.next_rev = self.next_rev.max(lost.unwrap_or(0));
                    self.unsynced = true;
                }
                Dequeued::Empty => self.registration.queue.changed().await,
                Dequeued::Closed => return Err(SubscriptionError::Closed),
            }
        }
    }

    fn buffer(&mut self, item: &WatchItem) {
        let revision = item.change.revision();
        let events = item.change.events();
        if revision < self.next_rev || self.unsynced {
            return;
        }
        if !item.change.has_prev() {
            self.next_rev = revision;
            self.unsynced = true;
            return;
        }
        let events = match &item.hits {
            EventMatches::All => events.to_vec(),
            EventMatches::Some(indexes) => indexes.iter().filter_map(|index| events.get(*index).cloned()).collect(),
        };
        self.next_rev = revision + 1;
        self.ready.push_back((revision, events));
    }

    async fn catch_up(&mut self) -> Result<(), SubscriptionError> {
        let chunk = match self.registration.hub().read(&self.selector, self.next_rev, true).await {
            Ok(chunk) => chunk,
            Err(HistoryError::Compacted(_)) => return Err(SubscriptionError::Compacted),
            Err(HistoryError::Failed(error)) => {
                tracing::error!(%error, "cannot read the key space's history");
                return Err(SubscriptionError::Closed);
            }
        };
        for change in chunk.changes {
            self.ready.push_back((change.revision, change.events.clone().unwrap_or_default()));
        }
        self.next_rev = self.next_rev.max(chunk.next);
        self.unsynced = chunk.next <= chunk.current;
        Ok(())
    }
}

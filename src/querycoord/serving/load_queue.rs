//! The loads of one query node: which of them runs next. The most urgent one does, but a collection with many or
//! endless loads cannot take all places.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Instant;

use super::order::{OrderKey, Purpose};

/// The number of segments and vchannels that one query node loads at the same time.
const PLACES: usize = 32;
/// Further places, one for each collection that has none.
const RESERVE: usize = 8;

/// A collection, and the subject of its order.
pub type Key = (i64, OrderKey);
/// A position in a queue.
pub type Ticket = (Purpose, u64);

#[derive(Default)]
pub struct LoadQueue {
    waiting: BTreeMap<Ticket, Key>,
    running: usize,
    /// By collection.
    shares: BTreeMap<i64, Share>,
    /// The first load of each collection that has none running.
    unserved: BTreeSet<Ticket>,
    /// Executed orders that need the node's report, oldest first.
    pub unconfirmed: VecDeque<(Instant, Key)>,
}

/// The loads of one collection.
#[derive(Default)]
struct Share {
    waiting: BTreeSet<Ticket>,
    running: usize,
}

impl Share {
    fn unserved(&self) -> Option<Ticket> {
        self.waiting.first().copied().filter(|(purpose, _)| self.running == 0 && *purpose != Purpose::Balance)
    }
}

impl LoadQueue {
    /// Returns the number of running and waiting loads.
    pub fn len(&self) -> usize {
        self.running + self.waiting.len()
    }

    pub fn add(&mut self, ticket: Ticket, key: Key) {
        self.change(key.0, |share| _ = share.waiting.insert(ticket));
        self.waiting.insert(ticket, key);
    }

    /// Returns the load that may start now.
    pub fn first(&self) -> Option<Ticket> {
        match self.running {
            ..PLACES => self.waiting.keys().next().copied(),
            running => self.unserved.first().copied().filter(|_| running < PLACES + RESERVE),
        }
    }

    /// Gives a waiting load a place, until [`Self::end`].
    pub fn start(&mut self, ticket: Ticket) -> Option<Key> {
        let key = self.remove(ticket)?;
        self.change(key.0, |share| share.running += 1);
        self.running += 1;
        Some(key)
    }

    /// Removes a waiting load.
    pub fn remove(&mut self, ticket: Ticket) -> Option<Key> {
        let key = self.waiting.remove(&ticket)?;
        self.change(key.0, |share| _ = share.waiting.remove(&ticket));
        Some(key)
    }

    pub fn end(&mut self, collection: i64) {
        self.change(collection, |share| share.running = share.running.saturating_sub(1));
        self.running = self.running.saturating_sub(1);
    }

    fn change(&mut self, collection: i64, change: impl FnOnce(&mut Share)) {
        let share = self.shares.entry(collection).or_default();
        if let Some(ticket) = share.unserved() {
            self.unserved.remove(&ticket);
        }
        change(share);
        self.unserved.extend(share.unserved());
        if share.running == 0 && share.waiting.is_empty() {
            self.shares.remove(&collection);
        }
    }
}

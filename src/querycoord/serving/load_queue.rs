//! The priority queue of loads for one query node. The most urgent load runs next, but reserved slots keep a collection
//! with many or hung loads from starving the others.
//!
//! A node reserves memory for each running load, even for files that it only maps. So if it refuses one of several
//! loads, it gets fewer at once. Only the refusal of a load that ran alone shows that the node is full.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeBounds;
use std::time::{Duration, Instant};

use super::action::{ActionKey, LoadCause};

/// The number of segments and vchannels that one query node loads at the same time.
const SLOTS: usize = 32;
/// Extra slots for collections that have no running load, at most one each.
const RESERVED_SLOTS: usize = 8;
/// How long a node gets fewer loads after a refusal.
const THROTTLE_TTL: Duration = Duration::from_secs(30);

/// A collection id and an action key.
pub type TrackerKey = (i64, ActionKey);

/// A position in the queue. The smallest runs first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct QueueTicket {
    pub cause: LoadCause,
    pub rank: SearchRank,
    pub sequence: u64,
    /// Whether the load waits during the head start of the collections in use.
    pub may_be_held: bool,
}

impl QueueTicket {
    /// Precedes the loads of all other causes, which have no rank.
    const AFTER_MISSING: Self =
        QueueTicket { cause: LoadCause::Fresh, rank: SearchRank::Unknown, sequence: 0, may_be_held: false };
}

/// Orders the loads without which searches fail.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum SearchRank {
    /// Searches have kept arriving since this time. It does not advance, or busy collections would overtake each other.
    Current(Instant),
    /// The time of the last search.
    Past(Reverse<Instant>),
    #[default]
    Unknown,
}

#[derive(Default)]
pub struct LoadQueue {
    waiting: BTreeMap<QueueTicket, TrackerKey>,
    running: usize,
    /// The last load that was started, if no other one ran then.
    solo: Option<TrackerKey>,
    /// The reduced number of slots, and until when it applies.
    throttle: Option<(usize, Instant)>,
    collections: BTreeMap<i64, CollectionLoads>,
    /// The first load of each collection that has none running.
    starved: BTreeSet<QueueTicket>,
    /// Executed actions that the node has not confirmed in a report yet, oldest first.
    pub unconfirmed: VecDeque<(Instant, TrackerKey)>,
}

/// The loads of one collection.
#[derive(Default)]
struct CollectionLoads {
    waiting: BTreeSet<QueueTicket>,
    running: usize,
}

impl CollectionLoads {
    fn starved(&self) -> Option<QueueTicket> {
        self.waiting.first().copied().filter(|ticket| self.running == 0 && ticket.cause != LoadCause::Balance)
    }
}

impl LoadQueue {
    /// Returns the number of running and waiting loads.
    pub fn len(&self) -> usize {
        self.running + self.waiting.len()
    }

    pub fn add(&mut self, ticket: QueueTicket, key: TrackerKey) {
        self.update(key.0, |loads| _ = loads.waiting.insert(ticket));
        self.waiting.insert(ticket, key);
    }

    /// Returns the load that may start now.
    pub fn peek(&self, has_head_start: bool) -> Option<QueueTicket> {
        let first = self.first_ready(..)?;
        if has_head_start && first.may_be_held { self.first_ready(QueueTicket::AFTER_MISSING..) } else { Some(first) }
    }

    fn first_ready(&self, range: impl RangeBounds<QueueTicket>) -> Option<QueueTicket> {
        if self.throttle.is_some_and(|(slots, until)| self.running >= slots && Instant::now() < until) {
            return None;
        }
        match self.running {
            ..SLOTS => self.waiting.range(range).next().map(|(ticket, _)| *ticket),
            running => self.starved.range(range).next().copied().filter(|_| running < SLOTS + RESERVED_SLOTS),
        }
    }

    /// Gives a waiting load a slot, which it holds until [`Self::finish`].
    pub fn start(&mut self, ticket: QueueTicket) -> Option<TrackerKey> {
        let key = self.remove(ticket)?;
        self.update(key.0, |loads| loads.running += 1);
        self.solo = (self.running == 0).then(|| key.clone());
        self.running += 1;
        Some(key)
    }

    /// Leaves only the slots of the other running loads, unless the refused one ran alone. Returns whether it did not.
    pub fn throttle(&mut self, refused: &TrackerKey) -> bool {
        let slots = self.running.saturating_sub(1).max(1);
        self.throttle = (self.solo.as_ref() != Some(refused)).then(|| (slots, Instant::now() + THROTTLE_TTL));
        self.throttle.is_some()
    }

    pub fn remove(&mut self, ticket: QueueTicket) -> Option<TrackerKey> {
        let key = self.waiting.remove(&ticket)?;
        self.update(key.0, |loads| _ = loads.waiting.remove(&ticket));
        Some(key)
    }

    pub fn finish(&mut self, collection: i64) {
        self.update(collection, |loads| loads.running = loads.running.saturating_sub(1));
        self.running = self.running.saturating_sub(1);
    }

    fn update(&mut self, collection: i64, change: impl FnOnce(&mut CollectionLoads)) {
        let loads = self.collections.entry(collection).or_default();
        if let Some(ticket) = loads.starved() {
            self.starved.remove(&ticket);
        }
        change(loads);
        self.starved.extend(loads.starved());
        if loads.running == 0 && loads.waiting.is_empty() {
            self.collections.remove(&collection);
        }
    }
}

//! Pending invalidations for a proxy. Duplicates are merged, and too many become a single one for everything.

use std::collections::BTreeSet;

use crate::limits;
use crate::pb::common::MsgType;

/// A stale entry of the catalogue. Empty fields and 0 mean that the field does not apply.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StaleMeta {
    /// The kind of change, which determines what the proxy evicts.
    pub why: MsgType,
    pub database: String,
    pub collection: String,
    pub collection_id: i64,
    pub partition: String,
}

/// An invalidation, which is one call to the proxy. They are sent in this order: the others may wait for a lock there.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Invalidation {
    /// Roles and grants.
    Policy,
    /// The user's cached password.
    User(String),
    Meta(StaleMeta),
    /// The locations of this collection's shards.
    Leaders(i64),
    /// The same for several collections.
    ManyLeaders(Vec<i64>),
    /// The whole cache.
    Everything,
}

/// Invalidations that were not sent yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pending {
    things: BTreeSet<Invalidation>,
}

impl Pending {
    pub fn add(&mut self, thing: Invalidation) {
        if self.things.contains(&Invalidation::Everything) {
            return;
        }
        self.things.insert(thing);
        if self.things.len() > limits::PROXY_STALE_MAX || self.things.contains(&Invalidation::Everything) {
            self.things = BTreeSet::from([Invalidation::Everything]);
        }
    }

    pub fn take(&mut self) -> BTreeSet<Invalidation> {
        std::mem::take(&mut self.things)
    }

    pub fn len(&self) -> usize {
        self.things.len()
    }
}

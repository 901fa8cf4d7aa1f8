//! A proxy's pending cache invalidations. Duplicates are merged, and an overflow collapses into a full invalidation.

use std::collections::BTreeSet;

use roost_state_machine::limits;
use roost_state_machine::pb::common::MsgType;

/// A stale entry in a proxy's metadata cache. An empty string or 0 means that the field does not apply.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StaleMeta {
    /// The kind of change, which determines what the proxy evicts.
    pub msg_type: MsgType,
    pub database: String,
    pub collection: String,
    pub collection_id: i64,
    pub partition: String,
}

/// One invalidation RPC. They are sent in variant order, because the later variants may block on a lock in the proxy.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Invalidation {
    /// Roles and grants.
    Policy,
    /// The user's cached password.
    User(String),
    Meta(StaleMeta),
    /// The shard leaders of one collection.
    ShardLeaders(i64),
    /// The shard leaders of several collections.
    ShardLeadersBatch(Vec<i64>),
    /// The whole cache.
    Everything,
}

/// What happens to a proxy that does not confirm an invalidation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Urgency {
    /// Callers stop waiting for it.
    Routine,
    /// It is evicted.
    Removal,
}

/// Invalidations that were not sent yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PendingInvalidations {
    items: BTreeSet<Invalidation>,
}

impl PendingInvalidations {
    pub fn add(&mut self, item: Invalidation) {
        if self.items.contains(&Invalidation::Everything) {
            return;
        }
        self.items.insert(item);
        if self.items.len() > limits::PROXY_INVALIDATIONS_MAX || self.items.contains(&Invalidation::Everything) {
            self.items = BTreeSet::from([Invalidation::Everything]);
        }
    }

    pub fn take(&mut self) -> BTreeSet<Invalidation> {
        std::mem::take(&mut self.items)
    }

    pub fn len(&self) -> usize {
        self.items.len()
    }
}

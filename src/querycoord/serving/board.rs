//! Data that the leader's task shares with waiting calls: the data on query nodes, and whether collections are settled.
//! It is empty on nodes that do not lead.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use tokio::sync::watch;

use super::node_data::{Distribution, NodeData};
use super::target::Target;

/// Maximum number of collections whose load errors are kept.
const SERVING_TROUBLES: usize = 1024;

/// The shared state of the leader's task.
pub struct ServingStatus {
    picture: Mutex<ServingSnapshot>,
    changes: watch::Sender<u64>,
}

#[derive(Default)]
struct ServingSnapshot {
    /// By collection.
    held: BTreeMap<i64, Arc<Distribution>>,
    /// Collections whose query nodes do not match their target yet.
    unsettled: BTreeSet<i64>,
    /// Why a collection could not be loaded.
    troubles: BTreeMap<i64, String>,
    /// Collections for which a caller waits until all new data is loaded.
    refreshed: BTreeSet<i64>,
    /// The newest targets.
    targets: BTreeMap<i64, Arc<Target>>,
}

impl Default for ServingStatus {
    fn default() -> Self {
        ServingStatus { picture: Mutex::default(), changes: watch::Sender::new(0) }
    }
}

impl ServingStatus {
    /// Returns the data of a collection on all nodes.
    pub fn of(&self, collection: i64) -> Arc<Distribution> {
        self.picture.lock().held.get(&collection).cloned().unwrap_or_default()
    }

    /// Returns the collections that have data on any node.
    pub fn collections(&self) -> Vec<i64> {
        self.picture.lock().held.keys().copied().collect()
    }

    /// Replaces a node's data of one collection.
    pub fn update(&self, collection: i64, node: i64, held: NodeData) {
        let mut picture = self.picture.lock();
        let all = Arc::make_mut(picture.held.entry(collection).or_default());
        all.replace(node, held);
        if all.is_empty() {
            picture.held.remove(&collection);
        }
    }

    pub fn set_settled(&self, collection: i64, settled: bool) {
        let changed = match settled {
            true => self.picture.lock().unsettled.remove(&collection),
            false => self.picture.lock().unsettled.insert(collection),
        };
        if changed {
            self.notify();
        }
    }

    pub fn set_target(&self, collection: i64, target: Option<Arc<Target>>) {
        let mut picture = self.picture.lock();
        match target {
            Some(target) => picture.targets.insert(collection, target),
            None => picture.targets.remove(&collection),
        };
    }

    /// Returns the collection's newest target.
    pub fn target(&self, collection: i64) -> Option<Arc<Target>> {
        self.picture.lock().targets.get(&collection).cloned()
    }

    /// Whether the collection needs no changes, according to the last check.
    pub fn is_settled(&self, collection: i64) -> bool {
        !self.picture.lock().unsettled.contains(&collection)
    }

    /// Records that a caller waits until the collection is settled again.
    pub fn refresh(&self, collection: i64) {
        self.picture.lock().refreshed.insert(collection);
    }

    /// Whether the last refresh of the collection is complete.
    pub fn is_refreshed(&self, collection: i64) -> bool {
        let mut picture = self.picture.lock();
        if !picture.unsettled.contains(&collection) {
            picture.refreshed.remove(&collection);
        }
        !picture.refreshed.contains(&collection)
    }

    pub fn set_trouble(&self, collection: i64, why: Option<String>) {
        let mut picture = self.picture.lock();
        match why {
            Some(why) => picture.troubles.insert(collection, why),
            None => picture.troubles.remove(&collection),
        };
        if picture.troubles.len() > SERVING_TROUBLES {
            picture.troubles.pop_first();
        }
    }

    /// Returns the last load error of the collection, if any.
    pub fn trouble(&self, collection: i64) -> Option<String> {
        self.picture.lock().troubles.get(&collection).cloned()
    }

    /// Returns the segments whose files query nodes need: loaded ones, and those that are to be loaded.
    pub fn segments(&self) -> BTreeSet<i64> {
        let (held, targets) = {
            let picture = self.picture.lock();
            (picture.held.clone(), picture.targets.clone())
        };
        let wanted = targets.values().flat_map(|target| target.channels.values()).flat_map(|one| one.sealed.keys());
        held.values().flat_map(|held| &held.copies).map(|copy| copy.segment).chain(wanted.copied()).collect()
    }

    pub fn clear(&self) {
        *self.picture.lock() = ServingSnapshot::default();
        self.notify();
    }

    /// Wakes all waiting callers.
    pub fn notify(&self) {
        self.changes.send_modify(|count| *count = count.wrapping_add(1));
    }

    /// Waits until `is_so` returns true; it is called after each change. Returns false if `until` passes first.
    pub async fn wait(&self, until: Instant, mut is_so: impl FnMut() -> bool) -> bool {
        let mut changes = self.changes.subscribe();
        loop {
            changes.borrow_and_update();
            if is_so() {
                return true;
            }
            if !matches!(tokio::time::timeout_at(until.into(), changes.changed()).await, Ok(Ok(()))) {
                return false;
            }
        }
    }
}

//! Data that the leader's task shares with waiting calls: the data on query nodes, and whether collections are settled.
//! It is empty on nodes that do not lead.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use super::held::Held;

/// Maximum number of collections whose load errors are kept.
const SERVING_TROUBLES: usize = 1024;

/// The shared state of the leader's task.
pub struct ServingStatus {
    picture: Mutex<ServingSnapshot>,
    changes: watch::Sender<u64>,
    bell: Notify,
}

#[derive(Default)]
struct ServingSnapshot {
    /// By collection, then by node.
    held: BTreeMap<i64, BTreeMap<i64, Arc<Held>>>,
    /// Collections whose query nodes do not match their target yet.
    unsettled: BTreeSet<i64>,
    /// Why a collection could not be loaded.
    troubles: BTreeMap<i64, String>,
    /// Collections for which a caller waits until all new data is loaded.
    refreshed: BTreeSet<i64>,
    /// The segments of the newest targets.
    wanted: BTreeMap<i64, Arc<BTreeSet<i64>>>,
    /// Collections that the task must check again.
    asked: BTreeSet<i64>,
    /// Whether balancing is turned off.
    is_still: bool,
}

impl Default for ServingStatus {
    fn default() -> Self {
        ServingStatus { picture: Mutex::default(), changes: watch::Sender::new(0), bell: Notify::new() }
    }
}

impl ServingStatus {
    /// Returns the data of a collection on each node.
    pub fn of(&self, collection: i64) -> BTreeMap<i64, Arc<Held>> {
        self.picture.lock().held.get(&collection).cloned().unwrap_or_default()
    }

    /// Returns the collections that have data on any node.
    pub fn collections(&self) -> Vec<i64> {
        self.picture.lock().held.keys().copied().collect()
    }

    /// Replaces the data of a node. Returns the collections whose data has changed.
    pub fn update_node(&self, node: i64, mut held: BTreeMap<i64, Held>) -> Vec<i64> {
        let mut changed = Vec::new();
        {
            let mut picture = self.picture.lock();
            for (collection, nodes) in &mut picture.held {
                let new = held.remove(collection);
                if nodes.get(&node).map(|old| &**old) == new.as_ref() {
                    continue;
                }
                changed.push(*collection);
                match new {
                    Some(new) => nodes.insert(node, Arc::new(new)),
                    None => nodes.remove(&node),
                };
            }
            for (collection, new) in held {
                changed.push(collection);
                picture.held.entry(collection).or_default().insert(node, Arc::new(new));
            }
            picture.held.retain(|_, nodes| !nodes.is_empty());
        }
        if !changed.is_empty() {
            self.notify();
        }
        changed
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

    pub fn set_wanted(&self, collection: i64, segments: Option<BTreeSet<i64>>) {
        let mut picture = self.picture.lock();
        match segments {
            Some(segments) => picture.wanted.insert(collection, Arc::new(segments)),
            None => picture.wanted.remove(&collection),
        };
    }

    /// Returns the segments of the collection's newest target.
    pub fn wanted(&self, collection: i64) -> Arc<BTreeSet<i64>> {
        self.picture.lock().wanted.get(&collection).cloned().unwrap_or_default()
    }

    /// Whether the collection needs no changes, according to the last check.
    pub fn is_settled(&self, collection: i64) -> bool {
        !self.picture.lock().unsettled.contains(&collection)
    }

    /// Starts a refresh: a caller waits until all data that exists now is loaded.
    pub fn refresh(&self, collection: i64) {
        {
            let mut picture = self.picture.lock();
            picture.refreshed.insert(collection);
            picture.unsettled.insert(collection);
            picture.asked.insert(collection);
        }
        self.bell.notify_one();
    }

    /// Waits for collections that must be checked again, and returns them. Only the leader's task may call this.
    pub async fn asked(&self) -> BTreeSet<i64> {
        loop {
            let asked = std::mem::take(&mut self.picture.lock().asked);
            if !asked.is_empty() {
                return asked;
            }
            self.bell.notified().await;
        }
    }

    /// Turns balancing of segments and vchannels on or off. The setting is lost with the leader, as in Milvus.
    pub fn set_balancing(&self, is_on: bool) {
        self.picture.lock().is_still = !is_on;
    }

    pub fn is_balancing(&self) -> bool {
        !self.picture.lock().is_still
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
        let picture = self.picture.lock();
        let held = picture.held.values().flat_map(BTreeMap::values);
        let mut all: BTreeSet<i64> = held.flat_map(|held| held.sealed.keys()).copied().collect();
        picture.wanted.values().for_each(|wanted| all.extend(wanted.iter()));
        all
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

//! Data that the leader's task shares with waiting calls: the data on query nodes, and whether collections are settled.
//! It is empty on nodes that do not lead.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use roost_core::pb::common::LoadPriority;
use roost_core::trace::{self, Phase};
use tokio::sync::watch;

use super::node_data::{Distribution, NodeData};
use super::request::Urgency;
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
    distribution: BTreeMap<i64, Arc<Distribution>>,
    /// Collections whose query nodes do not match their target yet.
    unsettled: BTreeSet<i64>,
    /// Why a collection could not be loaded.
    troubles: BTreeMap<i64, String>,
    /// What a load waits for, although no order has failed.
    waits: BTreeMap<i64, String>,
    /// Why a load was given up. It outlasts the release that follows.
    abandoned: BTreeMap<i64, String>,
    /// The version of the target that a refresh waits for.
    refreshes: BTreeMap<i64, i64>,
    /// Collections whose users have asked for a low priority. As in Milvus, the next leader does not know that.
    unhurried: BTreeSet<i64>,
    /// The targets that the nodes work towards.
    targets: BTreeMap<i64, Arc<Target>>,
    /// The version of the oldest target after which no partition was released.
    narrowed: BTreeMap<i64, i64>,
    /// For each vchannel the last target that a delegator has searched.
    searched: BTreeMap<i64, BTreeMap<Arc<str>, Arc<Target>>>,
    /// The nodes that each replica's searches use, as pairs of replica and node.
    workers: BTreeMap<i64, Vec<(i64, i64)>>,
}

impl ServingSnapshot {
    /// Notes how far the delegators have come, after a change of their reports or of the target.
    fn follow(&mut self, collection: i64) {
        let (Some(distribution), Some(target)) = (self.distribution.get(&collection), self.targets.get(&collection))
        else {
            return;
        };
        let answering = || distribution.delegators.iter().filter(|one| one.shard.serviceable);
        for delegator in answering().filter(|one| one.shard.target == target.version) {
            self.searched.entry(collection).or_default().insert(delegator.channel.clone(), target.clone());
        }
        if let Some(&version) = self.refreshes.get(&collection)
            && answering().all(|one| one.shard.target >= version)
            && target.channels.keys().all(|name| answering().any(|one| *one.channel == **name))
        {
            self.refreshes.remove(&collection);
        }
    }
}

/// Sets or removes the text about a collection. Returns whether it has changed.
fn note(texts: &mut BTreeMap<i64, String>, collection: i64, text: Option<String>) -> bool {
    let is_new = texts.get(&collection) != text.as_ref();
    match text {
        Some(text) => texts.insert(collection, text),
        None => texts.remove(&collection),
    };
    if texts.len() > SERVING_TROUBLES {
        texts.pop_first();
    }
    is_new
}

impl Default for ServingStatus {
    fn default() -> Self {
        ServingStatus { picture: Mutex::default(), changes: watch::Sender::new(0) }
    }
}

impl ServingStatus {
    /// Returns the data of a collection on all nodes.
    pub fn of(&self, collection: i64) -> Arc<Distribution> {
        self.picture.lock().distribution.get(&collection).cloned().unwrap_or_default()
    }

    /// Returns the collections that have data on any node.
    pub fn collections(&self) -> Vec<i64> {
        self.picture.lock().distribution.keys().copied().collect()
    }

    /// Replaces a node's data of one collection.
    pub fn update(&self, collection: i64, node: i64, distribution: NodeData) {
        let mut picture = self.picture.lock();
        let all = Arc::make_mut(picture.distribution.entry(collection).or_default());
        all.replace(node, distribution);
        if all.is_empty() {
            picture.distribution.remove(&collection);
        }
        picture.follow(collection);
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
        let Some(target) = target else {
            picture.targets.remove(&collection);
            picture.narrowed.remove(&collection);
            picture.searched.remove(&collection);
            picture.refreshes.remove(&collection);
            picture.workers.remove(&collection);
            return;
        };
        let old = picture.targets.insert(collection, target.clone());
        if old.is_none_or(|old| old.partitions.iter().any(|id| !target.has_partition(*id))) {
            picture.narrowed.insert(collection, target.version);
        }
        picture.follow(collection);
    }

    pub fn set_workers(&self, collection: i64, workers: Vec<(i64, i64)>) {
        self.picture.lock().workers.insert(collection, workers);
    }

    /// Returns the nodes that the searches of a replica use, according to the last check.
    pub fn workers(&self, collection: i64, replica: i64) -> Vec<i64> {
        let picture = self.picture.lock();
        let all = picture.workers.get(&collection).into_iter().flatten();
        all.filter(|(id, _)| *id == replica).map(|(_, node)| *node).collect()
    }

    /// Returns the sealed segments that searches read: the inputs of a compaction until its result replaces them.
    pub fn searched(&self, collection: i64) -> BTreeSet<i64> {
        let picture = self.picture.lock();
        let Some(newest) = picture.targets.get(&collection) else { return BTreeSet::new() };
        let searched = picture.searched.get(&collection);
        let channel = |name: &String| {
            let target = searched.and_then(|searched| searched.get(name.as_str())).unwrap_or(newest);
            target.channels.get(name)
        };
        newest.channels.keys().filter_map(channel).flat_map(|channel| channel.sealed.keys().copied()).collect()
    }

    /// Returns the number of delegators that may still search one of these released partitions.
    pub fn searching(&self, collection: i64, released: &[i64]) -> usize {
        let picture = self.picture.lock();
        let (Some(target), Some(distribution)) =
            (picture.targets.get(&collection), picture.distribution.get(&collection))
        else {
            return 0;
        };
        let is_outdated = released.iter().any(|id| target.has_partition(*id));
        let narrowed = picture.narrowed.get(&collection).copied().filter(|_| !is_outdated).unwrap_or(i64::MAX);
        distribution.delegators.iter().filter(|one| one.shard.serviceable && one.shard.target < narrowed).count()
    }

    /// Returns the target that the collection's nodes work towards.
    pub fn target(&self, collection: i64) -> Option<Arc<Target>> {
        self.picture.lock().targets.get(&collection).cloned()
    }

    /// Whether the collection needs no changes, according to the last check.
    pub fn is_settled(&self, collection: i64) -> bool {
        !self.picture.lock().unsettled.contains(&collection)
    }

    /// Records that a caller waits until searches read this version of the target, or a later one.
    pub fn refresh(&self, collection: i64, version: i64) {
        let mut picture = self.picture.lock();
        picture.refreshes.insert(collection, version);
        picture.follow(collection);
    }

    /// Whether the last refresh of the collection is complete. A leader without a target does not know yet.
    pub fn is_refreshed(&self, collection: i64) -> bool {
        let picture = self.picture.lock();
        picture.targets.contains_key(&collection) && !picture.refreshes.contains_key(&collection)
    }

    pub fn set_priority(&self, collection: i64, priority: LoadPriority) {
        let mut picture = self.picture.lock();
        match priority {
            LoadPriority::Low => picture.unhurried.insert(collection),
            LoadPriority::High => picture.unhurried.remove(&collection),
        };
    }

    pub(super) fn urgency(&self, collection: i64) -> Urgency {
        let picture = self.picture.lock();
        let requested = if picture.unhurried.contains(&collection) { LoadPriority::Low } else { LoadPriority::High };
        Urgency { requested, is_refreshing: picture.refreshes.contains_key(&collection), forced: None }
    }

    pub fn set_trouble(&self, collection: i64, why: Option<String>) {
        note(&mut self.picture.lock().troubles, collection, why);
    }

    /// Returns whether that is news.
    pub fn set_wait(&self, collection: i64, why: Option<String>) -> bool {
        note(&mut self.picture.lock().waits, collection, why)
    }

    /// Returns why the collection's load does not advance, if that is known.
    pub fn obstacle(&self, collection: i64) -> Option<String> {
        let picture = self.picture.lock();
        picture.troubles.get(&collection).or(picture.waits.get(&collection)).cloned()
    }

    pub fn set_abandoned(&self, collection: i64, why: Option<String>) {
        note(&mut self.picture.lock().abandoned, collection, why);
    }

    /// Returns why the last load of the collection or of some partitions was given up.
    pub fn abandoned(&self, collection: i64) -> Option<String> {
        self.picture.lock().abandoned.get(&collection).cloned()
    }

    /// Returns the last load error of the collection, if any.
    pub fn trouble(&self, collection: i64) -> Option<String> {
        self.picture.lock().troubles.get(&collection).cloned()
    }

    /// Returns the segments whose files query nodes need: loaded ones, and those that are to be loaded.
    pub fn segments(&self) -> BTreeSet<i64> {
        let (distribution, targets) = {
            let picture = self.picture.lock();
            (picture.distribution.clone(), picture.targets.clone())
        };
        let wanted = targets.values().flat_map(|target| target.channels.values()).flat_map(|one| one.sealed.keys());
        distribution
            .values()
            .flat_map(|distribution| &distribution.copies)
            .map(|copy| copy.segment)
            .chain(wanted.copied())
            .collect()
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
        let _phase = trace::enter(Phase::QueryNodes);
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

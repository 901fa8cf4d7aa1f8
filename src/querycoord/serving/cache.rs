//! In-memory state that the control loop shares with RPC handlers: the data distribution on query nodes, and each
//! collection's target and progress. It is empty on followers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use roost_platform::trace::{self, CallPhase};
use roost_state_machine::pb::common::LoadPriority;
use tokio::sync::watch;

use super::node_data::{Distribution, NodeDist};
use super::request::LoadPriorities;
use super::target::QueryTarget;

/// Maximum number of collections whose load errors are kept.
const MESSAGES_MAX: usize = 1024;

/// The state that the control loop publishes. Handlers can wait for it to change.
#[derive(Default)]
pub struct ServingCache {
    inner: Mutex<Inner>,
    changes: watch::Sender<u64>,
}

#[derive(Default)]
struct Inner {
    /// Keyed by collection id, like all maps below.
    dist: BTreeMap<i64, Arc<Distribution>>,
    /// Collections whose query nodes do not match their target yet.
    unsettled: BTreeSet<i64>,
    /// Why a collection could not be loaded.
    errors: BTreeMap<i64, String>,
    /// Why a load is waiting even though no action has failed.
    wait_reasons: BTreeMap<i64, String>,
    /// Why a load was aborted. The entry outlives the release that follows.
    abort_reasons: BTreeMap<i64, String>,
    /// Why the data that searches miss cannot fit on the query nodes.
    shortages: BTreeMap<i64, String>,
    /// When a proxy last asked for the delegators. It does so only for a search or a query.
    searched_at: BTreeMap<i64, Instant>,
    /// The version of the target that a refresh waits for.
    refreshes: BTreeMap<i64, i64>,
    /// Collections loaded with low priority. As in Milvus, this is lost when the leader changes.
    low_priority: BTreeSet<i64>,
    /// The targets that the nodes work towards.
    targets: BTreeMap<i64, Arc<QueryTarget>>,
    /// The version of the last target that removed a partition, or else of the first target.
    min_version: BTreeMap<i64, i64>,
    /// The latest target that a delegator has served, by vchannel.
    searched: BTreeMap<i64, BTreeMap<Arc<str>, Arc<QueryTarget>>>,
    /// The nodes that each replica's searches use, as pairs of replica and node.
    workers: BTreeMap<i64, Vec<(i64, i64)>>,
}

impl Inner {
    /// Records which target the delegators serve, and completes a refresh. Called when a report or the target changes.
    fn update_progress(&mut self, collection: i64) {
        let (Some(dist), Some(target)) = (self.dist.get(&collection), self.targets.get(&collection)) else {
            return;
        };
        let serviceable = || dist.delegators.iter().filter(|d| d.shard.serviceable);
        for delegator in serviceable().filter(|d| d.shard.target == target.version) {
            self.searched.entry(collection).or_default().insert(delegator.channel.clone(), target.clone());
        }
        if let Some(&version) = self.refreshes.get(&collection)
            && serviceable().all(|d| d.shard.target >= version)
            && target.channels.keys().all(|name| serviceable().any(|d| *d.channel == **name))
        {
            self.refreshes.remove(&collection);
        }
    }
}

/// Sets or clears a collection's message. Returns whether it changed.
fn set_message(messages: &mut BTreeMap<i64, String>, collection: i64, message: Option<String>) -> bool {
    let changed = messages.get(&collection) != message.as_ref();
    match message {
        Some(message) => messages.insert(collection, message),
        None => messages.remove(&collection),
    };
    if messages.len() > MESSAGES_MAX {
        messages.pop_first();
    }
    changed
}

impl ServingCache {
    /// Returns a collection's data distribution across all nodes.
    pub fn dist(&self, collection: i64) -> Arc<Distribution> {
        self.inner.lock().dist.get(&collection).cloned().unwrap_or_default()
    }

    /// Returns the collections that have data on any node.
    pub fn collections(&self) -> Vec<i64> {
        self.inner.lock().dist.keys().copied().collect()
    }

    /// Replaces a node's data of one collection.
    pub fn update(&self, collection: i64, node: i64, dist: NodeDist) {
        let mut inner = self.inner.lock();
        let merged = Arc::make_mut(inner.dist.entry(collection).or_default());
        merged.replace(node, dist);
        if merged.is_empty() {
            inner.dist.remove(&collection);
        }
        inner.update_progress(collection);
    }

    pub fn set_settled(&self, collection: i64, settled: bool) {
        let changed = if settled {
            self.inner.lock().unsettled.remove(&collection)
        } else {
            self.inner.lock().unsettled.insert(collection)
        };
        if changed {
            self.notify();
        }
    }

    pub fn set_target(&self, collection: i64, target: Option<Arc<QueryTarget>>) {
        let mut inner = self.inner.lock();
        let Some(target) = target else {
            inner.targets.remove(&collection);
            inner.min_version.remove(&collection);
            inner.searched.remove(&collection);
            inner.refreshes.remove(&collection);
            inner.workers.remove(&collection);

            return;
        };
        let old = inner.targets.insert(collection, target.clone());
        if old.is_none_or(|old| old.partitions.iter().any(|id| !target.has_partition(*id))) {
            inner.min_version.insert(collection, target.version);
        }
        inner.update_progress(collection);
    }

    pub fn set_workers(&self, collection: i64, workers: Vec<(i64, i64)>) {
        self.inner.lock().workers.insert(collection, workers);
    }

    /// Returns the nodes that the searches of a replica use, according to the last check.
    pub fn workers(&self, collection: i64, replica: i64) -> Vec<i64> {
        let inner = self.inner.lock();
        let all = inner.workers.get(&collection).into_iter().flatten();
        all.filter(|(id, _)| *id == replica).map(|(_, node)| *node).collect()
    }

    /// Returns the sealed segments that searches read: the inputs of a compaction until its result replaces them.
    pub fn searched_segments(&self, collection: i64) -> BTreeSet<i64> {
        let inner = self.inner.lock();
        let Some(newest) = inner.targets.get(&collection) else { return BTreeSet::new() };
        let searched = inner.searched.get(&collection);
        let channel = |name: &String| {
            let target = searched.and_then(|searched| searched.get(name.as_str())).unwrap_or(newest);
            target.channels.get(name)
        };
        newest.channels.keys().filter_map(channel).flat_map(|channel| channel.sealed.keys().copied()).collect()
    }

    /// Returns the number of delegators that may still search one of these released partitions.
    pub fn count_searchers(&self, collection: i64, released: &[i64]) -> usize {
        let inner = self.inner.lock();
        let (Some(target), Some(dist)) = (inner.targets.get(&collection), inner.dist.get(&collection)) else {
            return 0;
        };
        let is_outdated = released.iter().any(|id| target.has_partition(*id));
        let min_version = inner.min_version.get(&collection).copied().filter(|_| !is_outdated).unwrap_or(i64::MAX);
        dist.delegators.iter().filter(|d| d.shard.serviceable && d.shard.target < min_version).count()
    }

    pub fn target(&self, collection: i64) -> Option<Arc<QueryTarget>> {
        self.inner.lock().targets.get(&collection).cloned()
    }

    /// Whether the collection needs no changes, according to the last check.
    pub fn is_settled(&self, collection: i64) -> bool {
        !self.inner.lock().unsettled.contains(&collection)
    }

    /// Records that a caller waits until searches read this version of the target, or a later one.
    pub fn start_refresh(&self, collection: i64, version: i64) {
        let mut inner = self.inner.lock();
        inner.refreshes.insert(collection, version);
        inner.update_progress(collection);
    }

    /// Whether the collection's last refresh is complete. False until this leader has read a target.
    pub fn is_refreshed(&self, collection: i64) -> bool {
        let inner = self.inner.lock();
        inner.targets.contains_key(&collection) && !inner.refreshes.contains_key(&collection)
    }

    pub fn set_priority(&self, collection: i64, priority: LoadPriority) {
        let mut inner = self.inner.lock();
        match priority {
            LoadPriority::Low => inner.low_priority.insert(collection),
            LoadPriority::High => inner.low_priority.remove(&collection),
        };
    }

    pub(super) fn priorities(&self, collection: i64) -> LoadPriorities {
        let inner = self.inner.lock();
        let requested = if inner.low_priority.contains(&collection) { LoadPriority::Low } else { LoadPriority::High };
        LoadPriorities { requested, is_refreshing: inner.refreshes.contains_key(&collection), forced: None }
    }

    pub fn set_error(&self, collection: i64, reason: Option<String>) {
        set_message(&mut self.inner.lock().errors, collection, reason);
    }

    /// Returns whether the reason changed.
    pub fn set_wait_reason(&self, collection: i64, reason: Option<String>) -> bool {
        set_message(&mut self.inner.lock().wait_reasons, collection, reason)
    }

    /// Returns why the collection's load does not advance, if that is known.
    pub fn stall_reason(&self, collection: i64) -> Option<String> {
        let inner = self.inner.lock();
        [&inner.shortages, &inner.errors, &inner.wait_reasons]
            .iter()
            .find_map(|reasons| reasons.get(&collection))
            .cloned()
    }

    pub fn set_abort_reason(&self, collection: i64, reason: Option<String>) {
        set_message(&mut self.inner.lock().abort_reasons, collection, reason);
    }

    /// Returns why the last load of the collection, or of some of its partitions, was aborted.
    pub fn abort_reason(&self, collection: i64) -> Option<String> {
        self.inner.lock().abort_reasons.get(&collection).cloned()
    }

    pub fn set_shortage(&self, collection: i64, reason: Option<String>) {
        let changed = set_message(&mut self.inner.lock().shortages, collection, reason);
        if changed {
            self.notify();
        }
    }

    pub fn shortage(&self, collection: i64) -> Option<String> {
        self.inner.lock().shortages.get(&collection).cloned()
    }

    pub fn record_search(&self, collection: i64) {
        self.inner.lock().searched_at.insert(collection, Instant::now());
    }

    pub fn forget_searches(&self, collection: i64) {
        self.inner.lock().searched_at.remove(&collection);
    }

    pub fn searched_at(&self, collection: i64) -> Option<Instant> {
        self.inner.lock().searched_at.get(&collection).copied()
    }

    pub fn last_error(&self, collection: i64) -> Option<String> {
        self.inner.lock().errors.get(&collection).cloned()
    }

    /// Returns the segments whose files query nodes need: loaded ones, and those that are to be loaded.
    pub fn segments(&self) -> BTreeSet<i64> {
        let (dist, targets) = {
            let inner = self.inner.lock();
            (inner.dist.clone(), inner.targets.clone())
        };
        let target_ids = targets.values().flat_map(|target| target.channels.values()).flat_map(|ch| ch.sealed.keys());
        dist.values().flat_map(|dist| &dist.copies).map(|copy| copy.segment).chain(target_ids.copied()).collect()
    }

    pub fn clear(&self) {
        *self.inner.lock() = Inner::default();
        self.notify();
    }

    pub fn notify(&self) {
        self.changes.send_modify(|count| *count = count.wrapping_add(1));
    }

    /// Waits until `condition` holds, checking it after each change. Returns false if `deadline` passes first.
    pub async fn wait(&self, deadline: Instant, mut condition: impl FnMut() -> bool) -> bool {
        let _phase = trace::enter(CallPhase::QueryNodes);
        let mut changes = self.changes.subscribe();
        loop {
            changes.borrow_and_update();
            if condition() {
                return true;
            }
            if !matches!(tokio::time::timeout_at(deadline.into(), changes.changed()).await, Ok(Ok(()))) {
                return false;
            }
        }
    }
}

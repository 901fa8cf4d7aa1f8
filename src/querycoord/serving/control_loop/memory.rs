//! Handles query nodes that are full: evicts collections that may become idle, and reports data that cannot fit.

use std::collections::btree_map::Entry;
use std::time::{Duration, Instant};

use super::super::layout::{MIB, ReplicaLayout};
use super::super::plan::LoadPlan;
use super::super::replica_nodes::assign_nodes;
use super::super::target::QueryTarget;
use super::ControlLoop;
use super::idle::IdleTimer;
use super::state::CollectionState;

/// Only a collection that nobody has searched for this long is evicted, so busy ones cannot evict each other.
const EVICTION_AGE_MIN: Duration = Duration::from_secs(30);
/// Long enough for the metrics of a node to show the last evictions.
const MEMORY_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Nodes refuse loads above this share of their memory (Milvus: queryCoord.overloadedMemoryThresholdPercentage).
const USABLE_FRACTION: f64 = 0.9;
/// Nodes do not report the size of a delegator with its growing segments.
const ASSUMED_DELEGATOR_BYTES: i64 = 16 << 20;

/// The memory that a node gets back because a collection was evicted, from this node or from another.
pub(super) struct Eviction {
    node: i64,
    bytes: i64,
    at: Instant,
}

fn bytes_on(state: &CollectionState, node: i64) -> Option<i64> {
    state.usage.iter().find(|(id, _)| *id == node).map(|(_, size)| size.bytes)
}

/// Whether a load, a partition or a replica is incomplete. Otherwise the nodes lack only newer segments.
fn is_loading(state: &CollectionState) -> bool {
    state.health.serving_replicas < state.health.replicas
        || state.meta.as_ref().is_none_or(|meta| meta.recorded.has_pending_load())
}

/// Whether the `refused` segments take the freed memory, so that no number of evictions leaves `wanted` bytes free.
fn are_evictions_futile(mut free: i64, wanted: i64, evictable: impl IntoIterator<Item = i64>, refused: &[i64]) -> bool {
    let load_if_it_fits = |left: i64, bytes: &i64| if *bytes <= left { left.saturating_sub(*bytes) } else { left };
    let mut left = free;
    for bytes in evictable {
        free = free.saturating_add(bytes);
        left = refused.iter().fold(free, load_if_it_fits);
        if left >= wanted {
            return false;
        }
    }
    left < free
}

impl ControlLoop<'_> {
    /// Whether a worker's free memory can help a load. A frozen or leaving one is never asked, so it never refuses.
    fn offers_memory(&self, node: i64) -> bool {
        self.views.get(&node).is_some_and(|view| view.accepts_data() || (view.unreported && !view.leaving))
    }

    /// Evicts collections from the nodes whose memory use throttles writes.
    pub(super) fn relieve_full_nodes(&mut self) {
        if Instant::now() < self.next_memory_check || !self.config.quota.protections.memory.enabled {
            return;
        }
        self.next_memory_check = Instant::now() + MEMORY_CHECK_INTERVAL;
        let limit = self.config.quota.protections.memory.query_node_low;
        for node in Vec::from_iter(self.views.keys().copied().filter(|node| !self.is_evicting(*node))) {
            if self.bytes_below(node, limit).is_none_or(|free| free >= 0) {
                continue;
            }
            // Loads stop at the usable fraction, so evictions help at least down to there.
            let fills_again = self.offers_memory(node) && self.would_fill_again(node, limit) == Some(true);
            let Some(free) = self.bytes_below(node, if fills_again { USABLE_FRACTION } else { limit }) else {
                continue;
            };
            let excess = free.saturating_neg().saturating_sub(self.oversized_bytes(node));
            if excess > 0 {
                self.evict(node, excess);
            }
        }
    }

    /// Returns what a node holds of loads that cannot fit. They would take any memory that was freed because of them.
    fn oversized_bytes(&self, node: i64) -> i64 {
        let is_oversized = |state: &CollectionState| state.faults.too_large_on.contains(&node) && is_loading(state);
        let oversized = self.state.iter().filter(|(_, state)| is_oversized(state));
        oversized.map(|(id, _)| self.loaded_bytes(*id, node)).fold(0, i64::saturating_add)
    }

    /// Whether refused segments of served collections would keep a node beyond `limit`, however much is evicted.
    fn would_fill_again(&self, node: i64, limit: f64) -> Option<bool> {
        let free = self.bytes_below(node, USABLE_FRACTION)?;
        let wanted = free.saturating_sub(self.bytes_below(node, limit)?);
        let is_refused = |state: &CollectionState| state.faults.too_large_on.contains(&node) && !is_loading(state);
        let mut refused = Vec::new();
        for (id, _) in self.state.iter().filter(|(_, state)| is_refused(state)) {
            if let Some((target, workers)) = self.task.cache.target(*id).zip(self.replica_workers(*id, node)) {
                refused.extend(self.missing_sizes(*id, &target, &workers));
            }
        }
        let evictable = self.eviction_candidates(node).into_iter().map(|(_, bytes)| bytes);
        Some(are_evictions_futile(free, wanted, evictable, &refused))
    }

    fn loaded_bytes(&self, id: i64, node: i64) -> i64 {
        let Some(target) = self.task.cache.target(id) else { return 0 };
        let dist = self.task.cache.dist(id);
        let loaded = dist.segments_on(node).filter_map(|segment| target.segment(segment));
        loaded.map(|segment| segment.bytes).fold(0, i64::saturating_add)
    }

    /// Evicts collections from a node that has refused data of this one, unless that cannot help.
    pub(super) fn make_room(&mut self, id: i64, node: i64) {
        let Some((state, target)) = self.state.get_mut(&id).zip(self.task.cache.target(id)) else { return };
        state.faults.evicted_at.retain(|_, at| at.elapsed() < MEMORY_CHECK_INTERVAL / 2);
        let Entry::Vacant(evicted_at) = state.faults.evicted_at.entry(node) else { return };
        evicted_at.insert(Instant::now());
        let missing = bytes_on(state, node).unwrap_or(0).saturating_sub(self.loaded_bytes(id, node));
        let workers = self.replica_workers(id, node).unwrap_or_default();
        let is_too_large = !workers.is_empty() && self.is_too_large(id, &target, &workers);
        let Some(faults) = self.state.get_mut(&id).map(|state| &mut state.faults) else { return };
        if is_too_large {
            faults.too_large_on.extend(workers);
        } else {
            faults.too_large_on.retain(|worker| !workers.contains(worker));
            self.evict(node, missing);
        }
    }

    /// A replica that has all its segments is no longer too large: it has found room, or its load was aborted.
    pub(super) fn forget_too_large(&mut self, id: i64, plan: &LoadPlan) {
        let Some(state) = self.state.get_mut(&id) else { return };
        let lacks_segments = |layout: &ReplicaLayout| layout.assignments.iter().any(|each| each.route.is_none());
        let layout_of = |node: &i64| plan.layouts.iter().find(|layout| layout.position(*node).is_some());
        state.faults.too_large_on.retain(|node| layout_of(node).is_some_and(lacks_segments));
    }

    /// Returns all workers of the replica that this node is a worker of.
    fn replica_workers(&self, id: i64, node: i64) -> Option<Vec<i64>> {
        let load = &self.state.get(&id)?.load;
        let recorded = self.leader.view().ok()?.serving(id).ok()?;
        let is_strict = self.config.query.strict_group_isolation;
        let replicas = assign_nodes(load, &recorded, &self.views, &self.node_groups, is_strict);
        replicas.into_iter().map(|replica| replica.workers).find(|workers| workers.contains(&node))
    }

    /// Returns the bytes of each segment that none of these workers has.
    fn missing_sizes(&self, id: i64, target: &QueryTarget, workers: &[i64]) -> impl Iterator<Item = i64> {
        let dist = self.task.cache.dist(id);
        let is_loaded = move |segment| dist.copies_of(segment).any(|(_, copy)| workers.contains(&copy.node));
        let segments = target.channels.values().flat_map(|channel| channel.sealed.iter());
        segments.filter(move |(segment, _)| !is_loaded(**segment)).map(|(_, segment)| segment.bytes)
    }

    /// Whether the segments that these workers lack exceed all the memory that they can free.
    fn is_too_large(&self, id: i64, target: &QueryTarget, workers: &[i64]) -> bool {
        let mut needed = self.missing_sizes(id, target, workers).fold(0, i64::saturating_add);
        for worker in workers.iter().filter(|worker| self.offers_memory(**worker)) {
            match self.obtainable_bytes(*worker) {
                Some(bytes) if bytes < needed => needed = needed.saturating_sub(bytes),
                _ => return false,
            }
        }
        true
    }

    /// Returns the free memory that a node would have after all possible evictions.
    fn obtainable_bytes(&self, node: i64) -> Option<i64> {
        let free = self.bytes_below(node, USABLE_FRACTION)?.max(0);
        let evicted = self.recent_evictions(node).map(|eviction| eviction.bytes);
        let evictable = self.eviction_candidates(node).into_iter().map(|(_, bytes)| bytes);
        Some(evicted.chain(evictable).fold(free, i64::saturating_add))
    }

    /// Returns the evictions that the metrics of a node may not show yet.
    fn recent_evictions(&self, node: i64) -> impl Iterator<Item = &Eviction> {
        self.evictions.iter().filter(move |each| each.node == node && each.at.elapsed() < MEMORY_CHECK_INTERVAL)
    }

    fn is_evicting(&self, node: i64) -> bool {
        self.recent_evictions(node).next().is_some()
    }

    /// Whether the node may soon have room for the collection.
    pub(super) fn awaits_eviction(&self, id: i64, node: i64) -> bool {
        self.is_evicting(node) && self.state.get(&id).is_some_and(|state| !state.faults.too_large_on.contains(&node))
    }

    /// Returns the collections that a node may give up with their bytes, the least recently searched first.
    fn eviction_candidates(&self, node: i64) -> Vec<(i64, i64)> {
        let candidate = |(id, state): (&i64, &CollectionState)| {
            let IdleTimer::Probed(since) = state.idle_timer.after_search(self.task.cache.searched_at(*id)) else {
                return None;
            };
            let of_delegator = || self.task.cache.dist(*id).channels_on(node).next().map(|_| ASSUMED_DELEGATOR_BYTES);
            (since.elapsed() >= EVICTION_AGE_MIN).then_some((since, *id, bytes_on(state, node).or_else(of_delegator)?))
        };
        let mut candidates: Vec<_> = self.state.iter().filter_map(candidate).collect();
        candidates.sort_unstable();
        candidates.into_iter().map(|(_, id, bytes)| (id, bytes)).collect()
    }

    /// Makes collections of a node idle, until they free `bytes`.
    fn evict(&mut self, node: i64, mut bytes: i64) {
        self.evictions.retain(|eviction| eviction.at.elapsed() < MEMORY_CHECK_INTERVAL);
        for (collection, freed) in self.eviction_candidates(node) {
            let usage = self.state.get(&collection).into_iter().flat_map(|state| &state.usage);
            let elsewhere = usage.filter(|(other, _)| *other != node).map(|(other, size)| (*other, size.bytes));
            let at = Instant::now();
            self.evictions.extend(elsewhere.chain([(node, freed)]).map(|(node, bytes)| Eviction { node, bytes, at }));
            tracing::info!(collection, node, "query node is short of memory; releasing an unused collection");
            self.release_idle(collection);
            bytes = bytes.saturating_sub(freed);
            if bytes <= 0 {
                break;
            }
        }
    }

    /// Publishes whether the collection fits in no replica, so that its callers need not wait.
    pub(super) fn report_shortage(&self, id: i64, plan: &mut LoadPlan) {
        let refused = plan.layouts.iter().rfind(|layout| layout.workers.iter().any(|worker| worker.view.exhausted));
        let fits_nowhere = || plan.layouts.iter().all(|layout| self.shortage(id, layout).is_some());
        let reason = refused.filter(|_| fits_nowhere()).and_then(|layout| self.shortage(id, layout));
        plan.stuck = reason.clone().or(plan.stuck.take());
        self.task.cache.set_shortage(id, reason);
    }

    /// Sizes are estimates, and nodes may map files instead. So they count only if every worker keeps refusing data.
    fn shortage(&self, id: i64, layout: &ReplicaLayout) -> Option<String> {
        let workers = || layout.workers.iter().filter(|worker| self.offers_memory(worker.id));
        let faults = &self.state.get(&id)?.faults;
        let is_full = |node: i64| faults.keeps_refusing(node) && !self.awaits_eviction(id, node);
        if !workers().all(|worker| worker.view.exhausted && is_full(worker.id)) {
            return None;
        }
        let missing =
            layout.assignments.iter().filter(|assignment| assignment.worker.is_none() && assignment.route.is_none());
        let needed = missing.map(|assignment| assignment.bytes).fold(0, i64::saturating_add);
        let mut free = 0_i64;
        for worker in workers() {
            free = free.saturating_add(self.bytes_below(worker.id, USABLE_FRACTION)?.max(0));
        }
        (needed > free)
            .then(|| format!("it needs about {needed} more bytes of memory, and its query nodes have {free} free"))
    }

    /// Returns how many bytes a node can take until it uses this fraction of its memory. Negative above that.
    fn bytes_below(&self, node: i64, fraction: f64) -> Option<i64> {
        let used = self.task.node_loads.latest()?.nodes.iter().find(|load| load.id == node)?.memory_ratio?;
        let total_mb = self.views.get(&node).map(|view| view.memory_mb).filter(|total| *total > 0)?;
        Some(((fraction - used) * f64::from(total_mb) * MIB) as i64)
    }
}

#[cfg(test)]
mod tests {
    use super::are_evictions_futile;

    #[test]
    fn evictions_are_futile_only_if_refused_segments_take_what_they_free() {
        assert!(are_evictions_futile(2, 5, [10, 10], &[1; 40]));
        assert!(!are_evictions_futile(3, 5, [30], &[20, 20]), "only one segment fits, and leaves enough");
        assert!(!are_evictions_futile(2, 5, [4, 4, 4], &[12; 5]), "the first eviction makes room for no segment");
        assert!(!are_evictions_futile(1, 5, [2], &[50]), "too little can be evicted, but it stays free");
    }
}

//! In-memory lock queues that order conflicting broadcasts, by the same rule as `state/streaming/broadcast/lock.rs`.
//! They are updated incrementally, so finding the next ready task costs the same however many tasks are waiting.

use std::collections::{BTreeMap, BTreeSet};

use roost_state_machine::pb::store;

/// The domain and key of a resource.
type ResourceId = (u32, String);

/// A queue of broadcasts for each resource.
#[derive(Debug, Default)]
pub(super) struct ResourceLocks {
    queues: BTreeMap<ResourceId, Queue>,
    tasks: BTreeMap<i64, Task>,
    ready: BTreeSet<i64>,
}

#[derive(Debug)]
struct Task {
    keys: Vec<(ResourceId, bool)>,
    /// The number of locks that the task has not been granted yet.
    locks_needed: usize,
}

/// The holders and waiters of one resource. Both map a task id to whether its lock is shared.
#[derive(Debug, Default)]
struct Queue {
    holders: BTreeMap<i64, bool>,
    waiting: BTreeMap<i64, bool>,
}

impl Queue {
    /// Grants the resource to the next tasks that may hold it now.
    fn admit(&mut self) -> Vec<i64> {
        let mut admitted = Vec::new();
        while let Some(first) = self.waiting.first_entry() {
            let is_free = self.holders.is_empty();
            let can_share = *first.get() && self.holders.values().next().is_some_and(|shared| *shared);
            if !is_free && !can_share {
                break;
            }
            let (id, shared) = first.remove_entry();
            self.holders.insert(id, shared);
            admitted.push(id);
        }
        admitted
    }
}

impl ResourceLocks {
    /// Adds a pending task. Tasks must be added in the order of their ids.
    pub(super) fn insert(&mut self, row: &store::BroadcastTask) {
        let keys: Vec<(ResourceId, bool)> =
            row.locks().iter().map(|key| ((key.domain, key.key.clone()), key.shared)).collect();
        self.tasks.insert(row.id, Task { locks_needed: keys.len(), keys: keys.clone() });
        if keys.is_empty() {
            self.ready.insert(row.id);
        }
        for (resource, shared) in keys {
            let queue = self.queues.entry(resource).or_default();
            queue.waiting.insert(row.id, shared);
            let admitted = queue.admit();
            self.record_grants(admitted);
        }
    }

    /// Removes a task that is finished or abandoned.
    pub(super) fn remove(&mut self, id: i64) {
        self.ready.remove(&id);
        let Some(task) = self.tasks.remove(&id) else { return };
        for (resource, _) in task.keys {
            let Some(queue) = self.queues.get_mut(&resource) else { continue };
            queue.holders.remove(&id);
            queue.waiting.remove(&id);
            let admitted = queue.admit();
            if queue.holders.is_empty() {
                self.queues.remove(&resource);
            }
            self.record_grants(admitted);
        }
    }

    fn record_grants(&mut self, ids: Vec<i64>) {
        for id in ids {
            if let Some(task) = self.tasks.get_mut(&id) {
                task.locks_needed = task.locks_needed.saturating_sub(1);
                if task.locks_needed == 0 {
                    self.ready.insert(id);
                }
            }
        }
    }

    /// Returns the tasks that have become ready since the last call.
    pub(super) fn take_ready(&mut self) -> BTreeSet<i64> {
        std::mem::take(&mut self.ready)
    }

    pub(super) fn contains(&self, id: i64) -> bool {
        self.tasks.contains_key(&id)
    }

    pub(super) fn len(&self) -> usize {
        self.tasks.len()
    }

    pub(super) fn ids(&self) -> BTreeSet<i64> {
        self.tasks.keys().copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::sample::Index;

    use super::*;

    fn row(id: i64, keys: &[(u32, bool)]) -> store::BroadcastTask {
        let keys: BTreeMap<u32, bool> = keys.iter().copied().collect();
        let key = |(domain, shared)| store::ResourceKey { domain, key: "k".into(), shared };
        store::BroadcastTask { id, keys: keys.into_iter().map(key).collect(), ..Default::default() }
    }

    fn conflict(a: &store::BroadcastTask, b: &store::BroadcastTask) -> bool {
        let clash = |x: &store::ResourceKey| {
            b.keys.iter().any(|y| x.domain == y.domain && x.key == y.key && !(x.shared && y.shared))
        };
        a.keys.iter().any(clash)
    }

    proptest! {
        /// A task is ready if no earlier task conflicts with it, regardless of the order of removals.
        #[test]
        fn the_order_matches_the_replicated_state(
            tasks in proptest::collection::vec(proptest::collection::vec((0_u32..3, any::<bool>()), 0..3), 1..12),
            removed in proptest::collection::vec(any::<Index>(), 0..12),
        ) {
            let mut locks = ResourceLocks::default();
            let mut rows: Vec<_> = tasks.iter().zip(1..).map(|(keys, id)| row(id, keys)).collect();
            for row in &rows {
                locks.insert(row);
            }
            let mut ready = locks.take_ready();
            for at in removed {
                if rows.is_empty() {
                    break;
                }
                let gone = rows.remove(at.index(rows.len()));
                locks.remove(gone.id);
                ready.remove(&gone.id);
                ready.extend(locks.take_ready());
                let expected: BTreeSet<i64> = rows
                    .iter()
                    .enumerate()
                    .filter(|(at, row)| rows[..*at].iter().all(|earlier| !conflict(earlier, row)))
                    .map(|(_, row)| row.id)
                    .collect();
                prop_assert_eq!(&ready, &expected);
                prop_assert_eq!(locks.len(), rows.len());
            }
            for row in &rows {
                locks.remove(row.id);
            }
            prop_assert!(locks.queues.is_empty() && locks.tasks.is_empty());
        }
    }
}

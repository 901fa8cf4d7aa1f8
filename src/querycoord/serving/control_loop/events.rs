//! Decides what the loop must read again after each change of the committed state.

use std::time::{Duration, Instant};

use roost_cluster::raft_node::StateChange;
use roost_state_machine::pb::common::LoadPriority;
use roost_state_machine::state::Event;

use super::{Completion, ControlLoop};
use crate::limits;

/// Together they outlast the pauses between the attempts of a proxy.
const EVICTION_PAUSES_MS: [u64; 5] = [100, 400, 1500, 6000, 12_000];

impl ControlLoop<'_> {
    pub(super) fn handle_change(&mut self, change: StateChange) {
        match change {
            StateChange::Events(events) => self.handle_events(&events),
            StateChange::Reset => {
                self.must_scan_imports = true;
                self.invalidate_all();
            }
        }
    }

    /// A 2.6 proxy caches delegators under the name that it has resolved, even if that has moved since. So they are
    /// evicted again after the searches that were under way.
    fn on_name_lost(&mut self, collection: i64) {
        // Searches that wait for an idle collection must fail.
        self.task.cache.notify();
        if !self.state.contains_key(&collection) {
            return;
        }
        let proxies = self.task.proxies.clone();
        self.calls.spawn(async move {
            for pause in EVICTION_PAUSES_MS {
                tokio::time::sleep(Duration::from_millis(pause)).await;
                proxies.invalidate_shard_leaders(collection);
            }
            Completion::Evicted
        });
    }

    fn handle_events(&mut self, events: &[Event]) {
        for event in events {
            match event {
                Event::WorkerChanged { .. } | Event::ServingChanged { collection_id: Event::CLUSTER_WIDE } => {
                    self.sessions_changed = true
                }
                Event::LoadChanged { collection_id } | Event::LoadEnded { collection_id } => {
                    // Queued actions may be for replicas that no longer exist.
                    self.tracker.cancel_waiting(*collection_id);
                    self.invalidate_target(*collection_id);
                }
                Event::IndexDropped { collection_id, .. }
                | Event::PartitionCreated { collection_id, .. }
                | Event::PartitionDropped { collection_id, .. } => self.invalidate_target(*collection_id),
                Event::CollectionDropped { collection_id, .. } => {
                    self.task.cache.set_priority(*collection_id, LoadPriority::default());
                    self.invalidate_target(*collection_id);
                }
                // Streaming nodes trigger these events on every binlog save, even for collections without a target.
                Event::SegmentsChanged { collection_id }
                | Event::UnsortedSegmentsChanged { collection_id }
                | Event::TasksChanged { collection_id }
                | Event::IndexCreated { collection_id, .. }
                    if self.state.contains_key(collection_id) =>
                {
                    self.invalidate_target(*collection_id);
                }
                // Only delegators that start later need the new positions.
                Event::CheckpointsChanged { collection_id } => {
                    let interval = self.scale_interval(limits::CHECKPOINT_SYNC_INTERVAL);
                    if self.state.get(collection_id).is_some_and(|state| state.read_at.elapsed() > interval) {
                        self.invalidate_target(*collection_id);
                    }
                }
                // Delegators should run on the node that owns their WAL, but moving them is not urgent. Nor is the
                // new idle timeout of a database.
                Event::AssignmentsChanged { .. } | Event::DatabaseAltered { .. } => {
                    for state in self.state.values_mut() {
                        state.meta = None;
                    }
                    self.next_round_at = self.next_round_at.min(Instant::now() + limits::SERVING_RETRY_MIN);
                }
                // The idle timeout may have changed.
                Event::CollectionAltered { collection_id, .. } => self.invalidate_meta(*collection_id),
                Event::AliasDropped { collection_id, .. } | Event::CollectionRenamed { collection_id, .. } => {
                    self.on_name_lost(*collection_id)
                }
                Event::ImportsChanged { job } => {
                    self.changed_imports.insert(*job);
                }
                Event::ServingChanged { collection_id } => self.invalidate_meta(*collection_id),
                _ => {}
            }
        }
    }

    /// Drops the collection's cached metadata and queues a check.
    pub(super) fn invalidate_meta(&mut self, collection: i64) {
        if let Some(state) = self.state.get_mut(&collection) {
            state.meta = None;
        }
        self.queue.changed.insert(collection);
        self.task.cache.notify();
    }
}

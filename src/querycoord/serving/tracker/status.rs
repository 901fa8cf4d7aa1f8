//! What the control loop and operators ask about pending and failed actions.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use roost_state_machine::state::streaming::broadcast::message::to_pchannel;

use super::super::action::{Action, ActionKey, LoadCause};
use super::super::load_queue::LoadQueue;
use super::super::target::QueryTarget;
use super::{ActionTracker, FAILURE_THRESHOLD, Failure, Stage, entries};

impl ActionTracker {
    /// Returns the keys of actions that are pending or awaiting a retry. For a load, the value is its worker.
    pub fn busy_keys(&self, collection: i64) -> BTreeMap<ActionKey, Option<i64>> {
        let backing_off = entries(&self.failed, collection).filter(|(_, failure)| failure.retry_at > Instant::now());
        let pending = entries(&self.pending, collection)
            .map(|(key, entry)| (key, entry.action.segment_to_load().and(entry.action.worker())));
        backing_off.map(|(key, _)| (key, None)).chain(pending).map(|(key, worker)| (key.clone(), worker)).collect()
    }

    /// Whether a delegator of one of the pchannel's vchannels is being started.
    pub fn is_watching(&self, pchannel: &str) -> bool {
        let is_watch =
            |action: &Action| matches!(action, Action::Watch { channel, .. } if to_pchannel(channel) == pchannel);
        self.pending.values().any(|entry| is_watch(&entry.action))
    }

    pub fn has_pending(&self, collection: i64) -> bool {
        entries(&self.pending, collection).next().is_some()
    }

    /// Whether a pending action changes which data nodes hold. Maintenance counts only if it delays a segment release.
    pub fn has_blocking(&self, collection: i64, target: &QueryTarget) -> bool {
        let is_obsolete =
            |key: &ActionKey| matches!(key, ActionKey::Segment(segment, _) if !target.has_segment(*segment));
        entries(&self.pending, collection).any(|(key, entry)| !entry.action.is_maintenance() || is_obsolete(key))
    }

    /// Whether pending actions make progress towards this target. Actions that failed before do not count, as they may
    /// never succeed. Always false while a watch is queued, because a new delegator needs the newest target.
    pub fn is_advancing(&self, collection: i64, target: &QueryTarget) -> bool {
        let mut advancing = false;
        for (key, entry) in entries(&self.pending, collection) {
            let is_needed = match &entry.action {
                Action::Watch { .. } if matches!(entry.stage, Stage::Waiting(_)) => return false,
                Action::Load { cause: LoadCause::Drain | LoadCause::Balance, .. } => false,
                Action::Load { segment, .. } | Action::Route { segment, .. } => {
                    !advancing && target.has_segment(*segment)
                }
                Action::Sync { .. } => true,
                _ => false,
            };
            advancing |= is_needed && !self.failed.contains_key(&(collection, key.clone()));
        }
        advancing
    }

    /// Whether a non-maintenance action is awaiting a retry.
    pub fn is_retrying(&self, collection: i64) -> bool {
        entries(&self.failed, collection)
            .any(|(_, failure)| !failure.is_maintenance && failure.retry_at > Instant::now())
    }

    /// Whether any load of the collection is queued.
    pub fn is_waiting(&self, collection: i64) -> bool {
        entries(&self.pending, collection).any(|(_, entry)| matches!(entry.stage, Stage::Waiting(_)))
    }

    /// Whether a non-maintenance action of the collection is running.
    pub fn is_running(&self, collection: i64) -> bool {
        entries(&self.pending, collection)
            .any(|(_, entry)| matches!(entry.stage, Stage::Running(_)) && !entry.action.is_maintenance())
    }

    /// Returns the oldest non-maintenance action, whether it was sent, and its age.
    pub fn oldest(&self, collection: i64) -> Option<(&Action, bool, Duration)> {
        let pending =
            entries(&self.pending, collection).map(|(_, entry)| entry).filter(|entry| !entry.action.is_maintenance());
        let entry = pending.min_by_key(|entry| entry.since)?;
        Some((&entry.action, !matches!(entry.stage, Stage::Waiting(_)), entry.since.elapsed()))
    }

    /// Returns the number of consecutive failures of an action.
    pub fn failure_count(&self, collection: i64, action: &Action) -> u32 {
        self.failed.get(&(collection, action.key())).map_or(0, |failure| failure.count)
    }

    /// Returns the delegators that cannot reach the target because an action keeps failing.
    pub fn failing_delegators(&self, collection: i64) -> BTreeSet<i64> {
        let failures = entries(&self.failed, collection).map(|(_, failure)| failure);
        failures.filter(|failure| failure.count >= FAILURE_THRESHOLD).filter_map(|failure| failure.delegator).collect()
    }

    /// Returns the shard keys of the delegators that have a load or route RPC in flight.
    pub fn loading_shards(&self, collection: i64) -> BTreeSet<ActionKey> {
        let running = entries(&self.pending, collection).filter(|(_, entry)| matches!(entry.stage, Stage::Running(_)));
        let shard = |action: &Action| match action {
            Action::Load { channel, delegator, .. } | Action::Route { channel, delegator, .. } => {
                Some(ActionKey::Shard(channel.clone(), *delegator))
            }
            _ => None,
        };
        running.filter_map(|(_, entry)| shard(&entry.action)).collect()
    }

    /// Whether an action of the collection has failed recently.
    pub fn has_failed(&self, collection: i64) -> bool {
        entries(&self.failed, collection).next().is_some()
    }

    /// Returns the error of an action that keeps failing.
    pub fn persistent_error(&self, collection: i64) -> Option<String> {
        let is_needed = |key: &ActionKey, failure: &Failure| {
            failure.retry_at > Instant::now() || self.pending.contains_key(&(collection, key.clone()))
        };
        let failing =
            entries(&self.failed, collection).find(|(key, f)| f.count >= FAILURE_THRESHOLD && is_needed(key, f));
        failing.map(|(_, failure)| failure.error.clone())
    }

    /// Returns all pending actions as (collection id, action, whether it was sent).
    pub fn all(&self) -> impl ExactSizeIterator<Item = (i64, &Action, bool)> {
        self.pending.iter().map(|((id, _), entry)| (*id, &entry.action, !matches!(entry.stage, Stage::Waiting(_))))
    }

    /// Returns the number of a node's running and waiting loads.
    pub fn backlog(&self, node: i64) -> usize {
        self.queues.get(&node).map_or(0, LoadQueue::len)
    }
}

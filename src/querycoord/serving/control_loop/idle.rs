//! Releases the collections that nobody searches, and wakes them when they are needed.
//!
//! Searches do not pass through QueryCoord, and nodes do not report them. So the leader *probes* a collection: it
//! evicts the delegators from the caches of all proxies. The next search then calls GetShardLeaders.

use std::collections::BTreeMap;
use std::io;
use std::time::{Duration, Instant};

use roost_state_machine::pb::store::Residency;
use roost_state_machine::state::serving::{ReleaseIdle, WakeCollection};
use roost_state_machine::state::{LOGICAL_BITS, RecordServing, ServedTarget, View};

use super::ControlLoop;
use super::meta::CollectionMeta;
use super::operator::CollectionHealth;
use super::state::CollectionState;

/// A probe follows a known search after half the idle timeout, or after this long.
const PROBE_DELAY_MAX: Duration = Duration::from_secs(30);
/// How long the searches of a collection that did not fit fail without another attempt.
const WAKE_RETRY_DELAY: Duration = Duration::from_secs(30);
/// How long such a collection counts as unserved. That outlasts the pauses between attempts, so an alert can fire.
const FAILED_WAKE_TTL: Duration = Duration::from_secs(120);
/// A collection that wakes for longer counts as unserved.
const WAKE_GRACE_PERIOD: Duration = Duration::from_secs(60);
/// The same for one that cannot begin, because nodes still release its data.
const BLOCKED_WAKE_GRACE_PERIOD: Duration = Duration::from_secs(10);

pub(super) struct FailedWake {
    at: Instant,
    health: CollectionHealth,
}

#[derive(Clone, Copy)]
pub(super) enum IdleTimer {
    /// Proxies may have cached the delegators since this time, so searches go unnoticed.
    Active(Instant),
    /// The time of the last probe.
    Probed(Instant),
}

impl IdleTimer {
    /// Returns the timer after a search at this time.
    pub fn after_search(self, searched_at: Option<Instant>) -> Self {
        let (Self::Active(since) | Self::Probed(since)) = self;
        searched_at.filter(|at| *at >= since).map_or(self, Self::Active)
    }
}

impl CollectionState {
    /// Whether replicas are missing only because the collection was idle a moment ago.
    fn is_waking_normally(&self) -> bool {
        self.woken_at.is_some_and(|at| at.elapsed() < WAKE_GRACE_PERIOD)
            && self.health.serving_replicas < self.health.replicas
            && self.health.failure.is_none()
    }
}

impl ControlLoop<'_> {
    /// Loads the collection again if it is idle. Returns how long it has been waking.
    pub fn wake(&mut self, id: i64) -> Duration {
        self.wake_requests.insert(id);
        self.invalidate_meta(id);
        self.state.get(&id).and_then(|state| state.woken_at).map_or(Duration::ZERO, |at| at.elapsed())
    }

    /// Returns the health of the collections that should answer. An idle one is among them only after a failed wake.
    pub(super) fn expected_to_serve(&self) -> BTreeMap<i64, &CollectionHealth> {
        let failed = self.failed_wakes.iter().filter(|(_, wake)| wake.at.elapsed() < FAILED_WAKE_TTL);
        let on_nodes = self.state.iter().filter(|(_, state)| !state.is_waking_normally());
        failed.map(|(id, wake)| (*id, &wake.health)).chain(on_nodes.map(|(id, state)| (*id, &state.health))).collect()
    }

    /// Unlike a first load that waits for a release, a wake keeps clients from a collection that they see as loaded.
    pub(super) fn report_blocked_wake(&mut self, meta: &CollectionMeta, woken_at: Option<Instant>) {
        let is_waking = meta.recorded.residency() == Residency::Waking;
        let Some(state) = self.state.get_mut(&meta.load.collection_id).filter(|_| is_waking) else { return };
        let woken_at = woken_at.unwrap_or_else(Instant::now);
        let failure = state.health.failure.take().filter(|_| woken_at.elapsed() >= BLOCKED_WAKE_GRACE_PERIOD);
        let replicas = meta.load.replicas.len();
        state.health = CollectionHealth { is_loaded: true, replicas, failure, ..Default::default() };
        state.woken_at = Some(woken_at);
    }

    /// Advances the idle timer of a collection that is on query nodes.
    pub(super) fn release_if_idle(&mut self, meta: &CollectionMeta) {
        let id = meta.load.collection_id;
        let now = Instant::now();
        let Some(state) = self.state.get_mut(&id) else { return };
        if meta.recorded.residency() == Residency::Resident {
            self.failed_wakes.remove(&id);
            state.woken_at.take_if(|_| state.health.serving_replicas == state.health.replicas);
        }
        let is_waking = meta.recorded.residency() == Residency::Waking;
        let timeout = meta.idle_timeout.filter(|_| !meta.recorded.has_pending_load());
        if let Some(shortage) = self.task.cache.shortage(id).filter(|_| timeout.is_some() && is_waking) {
            let replicas = meta.load.replicas.len();
            let failure = Some(shortage);
            let health = CollectionHealth { is_loaded: true, replicas, failure, ..Default::default() };
            self.failed_wakes.insert(id, FailedWake { at: now, health });
            // Its partial data would only take memory from collections that can answer.
            return self.release_idle(id);
        }
        // A wake may take longer than the idle timeout. Only one that seems stuck is given up.
        let load_timeout = Duration::from_millis(self.config.query.load_timeout_ms);
        let is_recent_wake = is_waking && state.woken_at.get_or_insert(now).elapsed() < load_timeout;
        let Some(timeout) = timeout.filter(|_| !is_recent_wake) else {
            state.idle_timer = IdleTimer::Active(now);
            return;
        };
        let probe_delay = (timeout / 2).min(PROBE_DELAY_MAX);
        state.idle_timer = state.idle_timer.after_search(self.task.cache.searched_at(id));
        match state.idle_timer {
            IdleTimer::Active(since) if now < since + probe_delay => self.queue.schedule(id, since + probe_delay),
            IdleTimer::Active(_) => {
                state.idle_timer = IdleTimer::Probed(now);
                self.task.proxies.invalidate_shard_leaders(id);
                self.queue.schedule(id, now + timeout);
            }
            IdleTimer::Probed(since) if now < since + timeout => self.queue.schedule(id, since + timeout),
            // The next wake would have to wait for the end of a running load.
            IdleTimer::Probed(_) if self.tracker.is_running(id) => self.check_later(id),
            IdleTimer::Probed(_) => self.release_idle(id),
        }
    }

    pub(super) fn release_idle(&mut self, collection_id: i64) {
        let Some(load_ts) = self.state.get(&collection_id).map(|state| state.load.updated_ts) else { return };
        self.propose(collection_id, ReleaseIdle { collection_id, load_ts });
    }

    /// Releases the data of an idle collection, and wakes the collection if it is needed.
    pub(super) fn check_idle(&mut self, view: &View<'_>, meta: &CollectionMeta) -> io::Result<()> {
        let id = meta.load.collection_id;
        self.idle.insert(id);
        self.end_load(id);
        self.task.cache.set_wait_reason(id, None);
        self.task.cache.set_error(id, None);
        let failure = self.failed_wakes.get(&id).filter(|wake| wake.at.elapsed() < WAKE_RETRY_DELAY);
        self.task.cache.set_shortage(id, failure.and_then(|wake| wake.health.failure.clone()));
        if let Some(wake) = failure {
            self.wake_requests.remove(&id);
            self.queue.schedule(id, wake.at + WAKE_RETRY_DELAY);
        }
        self.record_partitions(meta, meta.read_partitions(view)?);
        if self.wake_requests.contains(&id) || meta.idle_timeout.is_none() || meta.recorded.has_pending_load() {
            self.version = self.version.max(meta.load_started());
            // Versions are in nanoseconds.
            let ts = self.next_version().unsigned_abs().div_ceil(1_000_000) << LOGICAL_BITS;
            self.propose(id, WakeCollection { collection_id: id, ts });
        }
        Ok(())
    }

    /// Completes the creation or release of a partition. No delegator must confirm it: the next ones start anew.
    fn record_partitions(&mut self, meta: &CollectionMeta, partitions: Vec<i64>) {
        let CollectionMeta { load, recorded, .. } = meta;
        if recorded.partitions == partitions || recorded.has_pending_load() {
            return;
        }
        let target =
            Some(ServedTarget { version: recorded.target_version, channels: recorded.channels.clone(), partitions });
        let record =
            RecordServing { collection_id: load.collection_id, load_ts: load.updated_ts, target, ..Default::default() };
        self.propose(load.collection_id, record);
    }

    /// Records that the collection is not idle. Returns whether it was.
    pub(super) fn end_idleness(&mut self, id: i64) -> bool {
        self.wake_requests.remove(&id);
        self.idle.remove(&id)
    }
}

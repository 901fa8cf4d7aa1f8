//! Reads the target of a collection again, and decides whether delegators get it as a new version.

use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{io, mem};

use roost_state_machine::state::View;

use super::super::target::{QueryTarget, TargetChange};
use super::ControlLoop;
use super::changes::Change;
use super::handoff::HandoffDelay;
use super::meta::CollectionMeta;
use super::record::count_unserved;
use super::stalled::LoadTimer;
use super::state::CollectionState;
use crate::limits;

/// The cooldown between target reads is this multiple of the last read's duration, capped at `READ_COOLDOWN_MAX`.
const READ_COOLDOWN_FACTOR: u32 = 20;
const READ_COOLDOWN_MAX: Duration = Duration::from_millis(500);

impl ControlLoop<'_> {
    /// Reads the target again if it may have changed. `meta` must be from the same view.
    pub(super) fn update_target(&mut self, view: &View<'_>, meta: &Arc<CollectionMeta>) -> io::Result<()> {
        let id = meta.load.collection_id;
        let started = Instant::now();
        let state = self.state.entry(id).or_insert_with(CollectionState::new);
        state.meta = Some(meta.clone());
        let old = state.target.clone();
        if old.is_none() {
            let published = meta.recorded.replicas.iter().flat_map(|replica| &replica.delegators);
            state.old_delegators = published.map(|delegator| delegator.node).collect();
        }
        // Never reuse a target that lacks a requested partition: the load would be reported as complete.
        let is_valid = |old: &Arc<QueryTarget>| {
            state.load == meta.load && count_unserved(old, &meta.recorded.partitions) >= meta.recorded.waiting
        };
        if old.as_ref().is_some_and(is_valid) && (!state.stale || state.read_at + state.cooldown > started) {
            if state.stale {
                self.queue.schedule(id, state.read_at + state.cooldown);
            }
            return Ok(());
        }
        let dist = self.task.cache.dist(id);
        let Some(new) = meta.read_target(view, old.as_deref(), &dist)? else { return Ok(()) };
        state.stale = false;
        state.read_at = Instant::now();
        state.cooldown = (started.elapsed() * READ_COOLDOWN_FACTOR).min(READ_COOLDOWN_MAX);
        let handoff_delay = Duration::from_millis(self.config.query.handoff_delay_ms);
        if state.load != meta.load || !state.should_keep_target(&new, &dist, handoff_delay) {
            self.adopt_target(meta, new);
        }
        Ok(())
    }

    /// Delegators get a new version only if the change affects searches.
    fn adopt_target(&mut self, meta: &CollectionMeta, mut new: QueryTarget) {
        let CollectionMeta { load, recorded, .. } = meta;
        let id = load.collection_id;
        // Versions are wall-clock times, and the committed ones may be ahead of this node's clock.
        self.version = self.version.max(meta.load_started()).max(recorded.target_version).max(recorded.min_version);
        let interim_version = self.next_version();
        new.version = self.next_version();
        let Some(state) = self.state.get_mut(&id) else { return };
        let old = state.target.clone();
        let unchanged = old.as_ref().filter(|old| match old.diff(&new) {
            TargetChange::Nothing => true,
            TargetChange::Positions => old.created_at.elapsed() < limits::CHECKPOINT_SYNC_INTERVAL,
            TargetChange::Segments => false,
        });
        state.handoff = HandoffDelay::Idle;
        state.pacer.adopt_newest(unchanged.is_none());
        if let Some(old) = unchanged {
            new.version = old.version;
            new.created_at = old.created_at;
        }
        let before = old.as_ref().map_or(&recorded.partitions, |old| &old.partitions);
        if new.partitions != *before {
            state.awaited_version = new.version;
            state.interim = None;
            // A partition that returns has missed changes since it was sent, so no interim target may keep it.
            let is_added = |id: &i64| new.has_partition(*id) && before.binary_search(id).is_err();
            for sent in state.sent.values_mut().filter(|sent| sent.partitions.iter().any(is_added)) {
                Arc::make_mut(sent).partitions.retain(|id| !is_added(id));
            }
        }
        let is_urgent = state.changes.adopt(recorded, before, &new);
        for (job, ended) in mem::take(&mut state.imports) {
            state.changes.add(Change::Import(job), ended.min(new.version));
        }
        if state.load != *load {
            state.timer = LoadTimer::start();
        }
        // A caller may still wait for a refresh that an earlier leader has begun.
        if old.is_none() && recorded.target_version != 0 {
            self.task.cache.start_refresh(id, new.version);
        }
        state.target = Some(Arc::new(new));
        state.load = load.clone();
        if is_urgent {
            self.begin_interim(meta, interim_version);
        }
        self.task.cache.set_target(id, self.state.get(&id).and_then(CollectionState::current_target));
    }

    /// Gives the target a new version, so that all delegators switch to it again.
    pub(super) fn reissue_target(&mut self, id: i64, target: &QueryTarget) {
        let target = Arc::new(QueryTarget { version: self.next_version(), ..target.clone() });
        let Some(state) = self.state.get_mut(&id) else { return };
        state.target = Some(target.clone());
        self.task.cache.set_target(id, Some(target));
        self.check_later(id);
    }
}

//! Reconciles one collection: updates its target, builds a plan, records the progress, and submits the actions.

use std::borrow::Cow;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use roost_core::config::SegmentPolicy;
use roost_core::pb::common::SegmentState;
use roost_core::pb::store;
use roost_core::state::View;

use super::super::action::{Action, LoadCause};
use super::super::layout::DataSize;
use super::super::plan::{LoadPlan, PlanInput, TransferPins, build_plan};
use super::super::replica_nodes::{ReplicaNodes, assign_nodes};
use super::super::target::{QueryTarget, TargetChange};
use super::handoff::HandoffDelay;
use super::meta::CollectionMeta;
use super::record::count_unserved;
use super::stalled::LoadTimer;
use super::state::CollectionState;
use super::{CollectionHealth, ControlLoop};
use crate::limits;

/// The cooldown between target reads is this multiple of the last read's duration, capped at `READ_COOLDOWN_MAX`.
const READ_COOLDOWN_FACTOR: u32 = 20;
const READ_COOLDOWN_MAX: Duration = Duration::from_millis(500);

impl ControlLoop<'_> {
    pub(super) fn check_collection(&mut self, id: i64) -> io::Result<()> {
        let (task, started) = (self.task, Instant::now());
        self.begin_due_handoff(id);
        self.reread_for_missed_drop(id)?;
        let Some((meta, target)) = self.read_inputs(id)? else {
            self.recoveries.observe(id, |_| true, None, task.clock.wall_ms());
            return Ok(());
        };
        let is_waking = meta.recorded.residency() == store::Residency::Waking;
        self.tracker.rank(id, if is_waking { Some(started) } else { task.cache.searched_at(id) });
        let (replica_nodes, mut plan) = self.plan(&meta, &target, self.policy, self.balance_blocker.is_none());
        // A new delegator reads growing segments and deletes from files, which may be gone for an older target.
        if plan.actions.iter().any(|action| matches!(action, Action::Watch { .. })) && self.supersede_target(id) {
            return Ok(());
        }
        self.tracker.set_unserved(id, plan.serving_replicas == 0);
        self.defer_restarts(id, &mut plan);
        self.forget_too_large(id, &plan);
        self.report_shortage(id, &mut plan);
        let is_recording = self.record(&meta, &target, &replica_nodes, &plan);
        self.record_slow_switches(id, meta.recorded.has_slow_switches)?;
        self.update_totals(id, plan.usage());
        self.publish_workers(id, &replica_nodes, &plan);
        self.submit(id, target.version, &plan.actions);
        let is_for_balance = |action: &Action| matches!(action, Action::Load { cause: LoadCause::Balance, .. });
        if self.config.query.balance_interval_ms > 0 && plan.actions.iter().any(is_for_balance) {
            self.balanced_at = Some(started);
            self.update_balance_blocker();
        }
        self.submit_maintenance(id, target.version, &plan.maintenance);
        task.cache.set_wait_reason(id, self.wait_reason(id, &plan));
        if plan.lost_route {
            self.reissue_target(id, &target);
        }
        self.pace_target(id, &target, &plan, is_recording);
        self.release_if_idle(&meta);
        let failure = plan.stuck.clone().or_else(|| self.tracker.persistent_error(id));
        let time_ms = task.clock.wall_ms();
        self.recoveries.observe(id, |node| plan.can_serve_without(node), failure.as_ref(), time_ms);
        let Some(state) = self.state.get_mut(&id) else { return Ok(()) };
        let (is_loaded, replicas, serving_replicas) =
            (meta.recorded.target_version != 0, replica_nodes.len(), plan.serving_replicas);
        let lag = state.pacer.lag();
        let duration = started.elapsed();
        let aborted = &meta.recorded.failure;
        let failure = failure.or((!aborted.is_empty()).then(|| format!("part of the load was aborted: {aborted}")));
        state.health = CollectionHealth { is_loaded, replicas, serving_replicas, failure, lag, time_ms, duration };
        state.pins.take_if(|(_, until)| *until < started);
        state.handoff.deadline().into_iter().for_each(|end| self.queue.schedule(id, end));
        let settled = plan.settled && !state.stale && !is_recording && !self.tracker.has_blocking(id, &target);
        task.cache.set_settled(id, settled);
        // A new replica with a delegator but no workers may look settled. Keep checking so that its load can time out.
        let awaits_replicas = !meta.recorded.awaited_replicas.is_empty();
        if !settled || awaits_replicas || plan.deferred || self.tracker.has_failed(id) {
            self.check_later(id);
        }
        let can_serve = replica_nodes.iter().any(ReplicaNodes::can_serve);
        self.abort_if_stalled(id, &meta, &target, &plan, can_serve)
    }

    /// Keeps the current target while its actions make progress, and until it is committed as served. By then the plan
    /// has released the data that this target replaces.
    fn pace_target(&mut self, id: i64, target: &QueryTarget, plan: &LoadPlan, is_recording: bool) {
        let is_advancing = (is_recording && plan.ready) || self.tracker.is_advancing(id, target);
        if self.state.get_mut(&id).is_some_and(|state| state.pacer.observe_plan(is_advancing, !plan.is_lagging)) {
            self.invalidate_now(id);
        }
    }

    fn begin_due_handoff(&mut self, id: i64) {
        let Some(state) = self.state.get_mut(&id) else { return };
        if state.handoff.deadline().is_some_and(|end| end <= Instant::now()) {
            state.handoff = HandoffDelay::Elapsed;
            state.invalidate();
        }
    }

    /// Rejects a target that does not tell a delegator of an old drop, because the delegator had not reported the
    /// growing segment when the target was read. Switching to it would serve the rows twice.
    fn reread_for_missed_drop(&mut self, id: i64) -> io::Result<()> {
        let Some(state) = self.state.get_mut(&id) else { return Ok(()) };
        let Some(target) = state.target.clone() else { return Ok(()) };
        let unnamed = target.unnamed_growing(&self.task.cache.dist(id));
        if unnamed.is_empty() {
            return Ok(());
        }
        let view = self.leader.view()?;
        for segment in unnamed {
            let row = view.segments().get(segment)?;
            if row.is_some_and(|row| row.state() == SegmentState::Dropped && row.dropped_at_ms <= target.read_ms) {
                state.demand_newest_target();
                break;
            }
        }
        Ok(())
    }

    /// Makes the next check adopt the postponed target. Returns whether there is one.
    pub(super) fn supersede_target(&mut self, id: i64) -> bool {
        let has_next = self.state.get_mut(&id).is_some_and(|state| state.pacer.supersede() | state.handoff.expire());
        if has_next {
            self.invalidate_now(id);
        }
        has_next
    }

    fn invalidate_now(&mut self, id: i64) {
        self.invalidate_target(id);
        self.state.get_mut(&id).into_iter().for_each(|state| state.cooldown = Duration::ZERO);
    }

    /// Publishes which workers each replica uses, for operator RPCs.
    fn publish_workers(&self, id: i64, replica_nodes: &[ReplicaNodes], plan: &LoadPlan) {
        let dist = self.task.cache.dist(id);
        let mut workers = Vec::new();
        for (nodes, delegators) in replica_nodes.iter().zip(&plan.delegators) {
            let delegators = delegators.iter().map(|(channel, node, _)| (channel.as_str(), *node));
            workers.extend(dist.workers_of(delegators).into_iter().map(|node| (nodes.replica, node)));
        }
        self.task.cache.set_workers(id, workers);
    }

    /// Returns a live delegator node, inherited from the previous leader, that has not reported to this leader.
    pub fn unreported_delegator(&self, id: i64) -> Option<i64> {
        self.state.get(&id)?.old_delegators.iter().copied().find(|node| self.is_unreported(*node))
    }

    /// Whether a live node has not reported to this leader yet, so that its data is unknown.
    pub fn is_unreported(&self, node: i64) -> bool {
        self.views.get(&node).is_some_and(|view| view.unreported)
    }

    /// Records for operators why a load cannot be planned yet.
    fn mark_waiting(&mut self, id: i64, reason: &str) {
        if self.task.cache.set_wait_reason(id, Some(reason.to_owned())) {
            tracing::info!(collection = id, reason, "load is waiting");
        }
        self.task.cache.set_settled(id, false);
        self.state.entry(id).or_insert_with(CollectionState::new).health.failure = Some(reason.to_owned());
    }

    /// Rereads the target immediately. Returns its version, or `None` if the collection has no target yet.
    pub fn read_target(&mut self, id: i64) -> io::Result<Option<i64>> {
        self.state.get_mut(&id).into_iter().for_each(CollectionState::demand_newest_target);
        self.invalidate_target(id);
        let version = self.read_inputs(id)?.map(|(_, target)| target.version);
        if let Some((state, version)) = self.state.get_mut(&id).zip(version) {
            (state.awaited_version, state.refresh_version) = (version, version);
        }
        Ok(version)
    }

    /// Records that a caller waits for the current target. An earlier leader may have made the awaited change.
    pub fn await_target(&mut self, id: i64) {
        let Some(state) = self.state.get_mut(&id) else { return };
        state.awaited_version = state.target.as_ref().map_or(0, |target| target.version);
        self.check_later(id);
    }

    /// Releases the data of a load that has ended. Returns whether another load may begin.
    pub(super) fn end_load(&mut self, id: i64) -> bool {
        self.update_totals(id, Vec::new());
        self.state.remove(&id);
        self.tracker.rank(id, None);
        self.tracker.set_unserved(id, false);
        let is_cleared = self.release(id);
        if is_cleared {
            self.releasing.remove(&id);
        } else {
            self.releasing.insert(id);
        }
        is_cleared
    }

    /// Whether nodes may still hold data of a previous load. That data keeps its old schema, fields and indexes, which
    /// a node cannot change.
    fn has_previous_load(&self, load: &store::Load) -> bool {
        let is_older = |state: &CollectionState| state.target.is_some() && state.load.created_ts != load.created_ts;
        self.releasing.contains(&load.collection_id) || self.state.get(&load.collection_id).is_some_and(is_older)
    }

    /// Returns the planner's inputs, rereading them if stale. Returns `None` if there is nothing to plan.
    fn read_inputs(&mut self, id: i64) -> io::Result<Option<(Arc<CollectionMeta>, Arc<QueryTarget>)>> {
        if let Some(CollectionState { meta: Some(meta), target: Some(target), stale: false, .. }) = self.state.get(&id)
        {
            return Ok(Some((meta.clone(), target.clone())));
        }
        let task = self.task;
        let view = self.leader.view()?;
        let (Some(load), Some(row)) = (view.load(id)?, view.collection_by_id(id)?) else {
            self.end_load(id);
            self.end_idleness(id);
            self.failed_wakes.remove(&id);
            task.cache.forget_searches(id);
            task.cache.set_shortage(id, None);
            task.cache.set_wait_reason(id, None);
            return Ok(None);
        };
        let meta = Arc::new(CollectionMeta::read(&view, &row, load, self.config.compaction.json_shredding)?);
        if meta.recorded.is_idle() {
            self.check_idle(&view, &meta)?;
            return Ok(None);
        }
        if self.end_idleness(id) {
            task.metrics.wakes.inc();
        }
        let woken_at = self.state.get(&id).and_then(|state| state.woken_at);
        if self.has_previous_load(&meta.load) && !self.end_load(id) {
            self.mark_waiting(id, "query nodes still release the data of the previous load");
            self.report_blocked_wake(&meta, woken_at);
            return Ok(None);
        }
        if !view.streaming()?.ever_enabled {
            task.cache.set_settled(id, true);
            return Ok(None);
        }
        let target = self.update_target(&view, id, &meta)?;
        if target.is_none() {
            self.mark_waiting(id, "no streaming node has reported a WAL position for the collection yet");
            // Without nodes the collection's creation cannot reach the WAL, so retrying is pointless.
            if !self.nodes.is_empty() {
                self.check_later(id);
            }
        }
        Ok(target.map(|target| (meta, target)))
    }

    /// Reads the target again if it may have changed. Delegators get a new version only if the change affects searches.
    fn update_target(
        &mut self,
        view: &View<'_>,
        id: i64,
        meta: &Arc<CollectionMeta>,
    ) -> io::Result<Option<Arc<QueryTarget>>> {
        // Versions are wall-clock times, and the committed ones may be ahead of this node's clock.
        self.version = self.version.max(meta.load_started()).max(meta.recorded.target_version);
        let (started, version) = (Instant::now(), self.next_version());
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
            return Ok(old);
        }
        let dist = self.task.cache.dist(id);
        let Some(mut new) = meta.read_target(view, old.as_deref(), &dist)? else { return Ok(old) };
        state.stale = false;
        state.read_at = Instant::now();
        state.cooldown = (started.elapsed() * READ_COOLDOWN_FACTOR).min(READ_COOLDOWN_MAX);
        let handoff_delay = Duration::from_millis(self.config.query.handoff_delay_ms);
        if state.load == meta.load && state.should_keep_target(&new, &dist, handoff_delay) {
            return Ok(old);
        }
        state.handoff = HandoffDelay::Idle;
        let is_inherited = old.is_none() && meta.recorded.target_version != 0;
        let changes_partitions =
            new.partitions != *old.as_ref().map_or(&meta.recorded.partitions, |old| &old.partitions);
        let unchanged = old.filter(|old| match old.diff(&new) {
            TargetChange::Nothing => true,
            TargetChange::Positions => old.created_at.elapsed() < limits::CHECKPOINT_SYNC_INTERVAL,
            TargetChange::Segments => false,
        });
        state.pacer.adopt_newest(unchanged.is_none());
        (new.version, new.created_at) =
            unchanged.map_or((version, new.created_at), |old| (old.version, old.created_at));
        let import_version = std::mem::take(&mut state.import_version).min(new.version);
        state.awaited_version = state.awaited_version.max(import_version);
        if changes_partitions {
            state.awaited_version = new.version;
        }
        if state.load != meta.load {
            state.timer = LoadTimer::start();
        }
        state.target = Some(Arc::new(new));
        state.load = meta.load.clone();
        // A caller may still wait for a refresh that an earlier leader has begun.
        if is_inherited {
            self.task.cache.start_refresh(id, version);
        }
        self.task.cache.set_target(id, state.target.clone());
        Ok(state.target.clone())
    }

    /// Gives the target a new version, so that all delegators switch to it again.
    fn reissue_target(&mut self, id: i64, target: &QueryTarget) {
        let target = Arc::new(QueryTarget { version: self.next_version(), ..target.clone() });
        let Some(state) = self.state.get_mut(&id) else { return };
        state.target = Some(target.clone());
        self.task.cache.set_target(id, Some(target));
        self.check_later(id);
    }

    /// Returns the nodes of each replica, and a plan. Changes nothing.
    pub(super) fn plan(
        &self,
        meta: &CollectionMeta,
        target: &QueryTarget,
        policy: SegmentPolicy,
        may_balance: bool,
    ) -> (Vec<ReplicaNodes>, LoadPlan) {
        let id = meta.load.collection_id;
        let state = self.state.get(&id);
        let pins = state.and_then(|state| state.pins.as_ref()).map(|(pins, _)| pins);
        let settings = &self.config.query;
        let is_strict = settings.strict_group_isolation;
        let replica_nodes = assign_nodes(&meta.load, &meta.recorded, &self.views, &self.node_groups, is_strict);
        let nodes = state.map_or(Cow::Borrowed(&self.views), |state| state.faults.apply_to(&self.views));
        let plan = build_plan(&PlanInput {
            target,
            replica_nodes: &replica_nodes,
            nodes: &nodes,
            dist: &self.task.cache.dist(id),
            totals: &self.totals,
            last_usage: state.map_or(&[], |state| &state.usage),
            owners: &meta.owners,
            recorded: &meta.recorded,
            busy: &self.tracker.busy_keys(id),
            failing: &self.tracker.failing_delegators(id),
            awaited_version: state.map_or(0, |state| state.awaited_version),
            refresh_version: state.map_or(0, |state| state.refresh_version),
            is_overdue: state.is_some_and(|state| state.timer.is_overdue),
            pins: pins.unwrap_or(&TransferPins::default()),
            policy,
            settings,
            may_balance: may_balance
                && pins.is_none()
                && !self.tracker.has_blocking(id, target)
                && !self.tracker.is_retrying(id),
        });
        (replica_nodes, plan)
    }

    /// Replaces this collection's contribution to the per-worker totals.
    fn update_totals(&mut self, id: i64, usage: Vec<(i64, DataSize)>) {
        let Some(state) = self.state.get_mut(&id).filter(|state| state.usage != usage) else { return };
        for (list, sign) in [(&state.usage, -1), (&usage, 1)] {
            list.iter().for_each(|(node, amount)| self.totals.entry(*node).or_default().add(*amount, sign));
        }
        state.usage = usage;
    }
}

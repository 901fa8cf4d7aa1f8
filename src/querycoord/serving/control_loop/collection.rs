//! Reconciles one collection: updates its target, builds a plan, records the progress, and submits the actions.

use std::borrow::Cow;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use roost_config::SegmentPolicy;
use roost_state_machine::pb::common::SegmentState;
use roost_state_machine::pb::store;

use super::super::action::{Action, LoadCause};
use super::super::layout::DataSize;
use super::super::plan::{LoadPlan, PlanInput, TransferPins, build_plan};
use super::super::replica_nodes::{ReplicaNodes, assign_nodes};
use super::super::target::QueryTarget;
use super::changes::Change;
use super::handoff::HandoffDelay;
use super::meta::CollectionMeta;
use super::state::CollectionState;
use super::{CollectionHealth, ControlLoop};

impl ControlLoop<'_> {
    pub(super) fn check_collection(&mut self, id: i64) -> io::Result<()> {
        let task = self.task;
        let started = Instant::now();
        self.begin_due_handoff(id);
        self.reread_for_missed_drop(id)?;
        let Some((meta, target)) = self.read_inputs(id)? else {
            self.recoveries.observe(id, |_| true, None, task.clock.wall_ms());
            return self.confirm_without_target(id);
        };
        let is_interim = self.state.get(&id).is_some_and(|state| state.interim.is_some());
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
        if !is_recording {
            self.confirm_changes(&meta, &plan)?;
        }
        self.record_slow_switches(id, meta.recorded.has_slow_switches);
        self.update_totals(id, plan.usage());
        self.publish_workers(id, &replica_nodes, &plan);
        self.submit(id, target.version, &plan.actions);
        self.pace_balancing(&plan, started);
        task.cache.set_wait_reason(id, self.wait_reason(id, &plan));
        if is_interim {
            task.cache.set_settled(id, false);
            self.pace_interim(id, &target, &plan, is_recording);
            return Ok(());
        }
        self.submit_maintenance(id, target.version, &plan.maintenance);
        self.record_replacements(id, &target, &plan)?;
        if plan.lost_route {
            self.reissue_target(id, &target);
        }
        self.pace_target(id, &target, &plan, is_recording);
        self.release_if_idle(&meta);
        self.update_health(&meta, &plan, started);
        let Some(state) = self.state.get_mut(&id) else { return Ok(()) };
        state.pins.take_if(|(_, until)| *until < started);
        if let Some(end) = state.handoff.deadline() {
            self.queue.schedule(id, end);
        }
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

    /// Starts the pause between balancing rounds if the plan moves a segment for balance.
    fn pace_balancing(&mut self, plan: &LoadPlan, started: Instant) {
        let is_for_balance = |action: &Action| matches!(action, Action::Load { cause: LoadCause::Balance, .. });
        if self.config.query.balance_interval_ms > 0 && plan.actions.iter().any(is_for_balance) {
            self.balanced_at = Some(started);
            self.update_balance_blocker();
        }
    }

    fn update_health(&mut self, meta: &CollectionMeta, plan: &LoadPlan, started: Instant) {
        let id = meta.load.collection_id;
        let failure = plan.stuck.clone().or_else(|| self.tracker.persistent_error(id));
        let time_ms = self.task.clock.wall_ms();
        self.recoveries.observe(id, |node| plan.can_serve_without(node), failure.as_ref(), time_ms);
        let failure = failure.or_else(|| plan.stuck_replacement.clone());
        let Some(state) = self.state.get_mut(&id) else { return };
        let aborted = &meta.recorded.failure;
        state.health = CollectionHealth {
            is_loaded: meta.recorded.target_version != 0,
            replicas: meta.load.replicas.len(),
            serving_replicas: plan.serving_replicas,
            failure: failure.or((!aborted.is_empty()).then(|| format!("part of the load was aborted: {aborted}"))),
            lag: state.pacer.lag(),
            time_ms,
            duration: started.elapsed(),
        };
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
        self.end_interim(id) || has_next
    }

    fn invalidate_now(&mut self, id: i64) {
        self.invalidate_target(id);
        if let Some(state) = self.state.get_mut(&id) {
            state.cooldown = Duration::ZERO;
        }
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
        if let Some(state) = self.state.get_mut(&id) {
            state.demand_newest_target();
        }
        self.invalidate_target(id);
        let has_target = self.read_inputs(id)?.is_some();
        let Some(state) = self.state.get_mut(&id).filter(|_| has_target) else { return Ok(None) };
        let Some(version) = state.target.as_ref().map(|target| target.version) else { return Ok(None) };
        state.awaited_version = version;
        state.refresh_version = version;
        Ok(Some(version))
    }

    /// Like `read_target`. The delegators with older targets still search truncated rows.
    pub fn read_truncated_target(&mut self, id: i64) -> io::Result<Option<i64>> {
        let version = self.read_target(id)?;
        if let Some((state, version)) = self.state.get_mut(&id).zip(version) {
            state.changes.renew(Change::Truncation(None), version);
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
        let fresh = self.state.get(&id).filter(|state| !state.stale);
        if let Some(inputs) = fresh.and_then(|state| state.meta.clone().zip(state.current_target())) {
            return Ok(Some(inputs));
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
        self.update_target(&view, &meta)?;
        let target = self.state.get(&id).and_then(CollectionState::current_target);
        if target.is_none() {
            self.mark_waiting(id, "no streaming node has reported a WAL position for the collection yet");
            // Without nodes the collection's creation cannot reach the WAL, so retrying is pointless.
            if !self.nodes.is_empty() {
                self.check_later(id);
            }
        }
        Ok(target.map(|target| (meta, target)))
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
        let min_versions = state.map(|state| state.changes.min_versions(&meta.recorded)).unwrap_or_default();
        let awaited_version = state.map_or(0, |state| state.awaited_version).max(min_versions.newest());
        let next_target = state.filter(|state| state.interim.is_some()).and_then(|state| state.target.as_deref());
        let plan = build_plan(&PlanInput {
            target,
            next_target,
            min_versions: &min_versions,
            replica_nodes: &replica_nodes,
            nodes: &nodes,
            dist: &self.task.cache.dist(id),
            totals: &self.totals,
            last_usage: state.map_or(&[], |state| &state.usage),
            owners: &meta.owners,
            recorded: &meta.recorded,
            busy: &self.tracker.busy_keys(id),
            failing: &self.tracker.failing_delegators(id),
            awaited_version: awaited_version.min(target.version),
            refresh_version: state.map_or(0, |state| state.refresh_version).min(target.version),
            is_overdue: state.is_some_and(|state| state.timer.is_overdue),
            pins: pins.unwrap_or(&TransferPins::default()),
            policy,
            settings,
            may_balance: may_balance
                && pins.is_none()
                && next_target.is_none()
                && !self.tracker.has_blocking(id, target)
                && !self.tracker.is_retrying(id),
        });
        (replica_nodes, plan)
    }

    /// Replaces this collection's contribution to the per-worker totals.
    fn update_totals(&mut self, id: i64, usage: Vec<(i64, DataSize)>) {
        let Some(state) = self.state.get_mut(&id).filter(|state| state.usage != usage) else { return };
        for (list, sign) in [(&state.usage, -1), (&usage, 1)] {
            for (node, amount) in list {
                self.totals.entry(*node).or_default().add(*amount, sign);
            }
        }
        state.usage = usage;
    }
}

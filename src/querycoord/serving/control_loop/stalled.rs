//! Times out loads that make no progress. Otherwise callers would wait forever, and one oversized partition would block
//! every later target. If some replica already serves the load, it completes without the other replicas. If none does,
//! whatever the load request added is aborted.

use std::collections::BTreeSet;
use std::io;
use std::time::{Duration, Instant};

use roost_raft::injected_bug;
use roost_state_machine::state::{AbortLoad, Command, ReleaseCollection, ReleasePartitions};

use super::super::plan::LoadPlan;
use super::super::target::QueryTarget;
use super::ControlLoop;
use super::meta::CollectionMeta;

/// Measures the time since a load last made progress.
pub(super) struct LoadTimer {
    progressed_at: Instant,
    steps_done: usize,
    /// Whether an action has failed since `progressed_at`.
    pub has_failed: bool,
    /// Whether the load has timed out and no longer waits for replicas that are not serving.
    pub is_overdue: bool,
}

impl LoadTimer {
    pub fn start() -> Self {
        LoadTimer { progressed_at: Instant::now(), steps_done: 0, has_failed: false, is_overdue: false }
    }
}

impl ControlLoop<'_> {
    /// Aborts a timed-out load and records the reason for callers. `can_serve` says whether any replica has nodes.
    pub(super) fn abort_if_stalled(
        &mut self,
        id: i64,
        meta: &CollectionMeta,
        target: &QueryTarget,
        plan: &LoadPlan,
        can_serve: bool,
    ) -> io::Result<()> {
        let cache = &self.task.cache;
        let Some(timer) = self.state.get_mut(&id).map(|state| &mut state.timer) else { return Ok(()) };
        // Time spent without nodes or queued behind other collections does not count towards the timeout.
        let is_queued = (plan.deferred || self.tracker.is_waiting(id)) && !self.tracker.is_running(id);
        let is_exempt = !can_serve || (is_queued && !timer.has_failed && plan.stuck.is_none());
        let is_exempt = is_exempt || (plan.deferred && injected_bug::is_active("reset-load-timer"));
        let lacks_replicas = !meta.recorded.awaited_replicas.is_empty() && !plan.replicated;
        if is_exempt || (!plan.is_loading && !lacks_replicas) || plan.steps_done > timer.steps_done {
            *timer = LoadTimer { is_overdue: timer.is_overdue && plan.is_loading, ..LoadTimer::start() };
        }
        timer.steps_done = plan.steps_done;
        if timer.progressed_at.elapsed() < Duration::from_millis(self.config.query.load_timeout_ms) {
            return Ok(());
        }
        timer.is_overdue = plan.is_loading && plan.is_served;
        let reason = self.tracker.persistent_error(id).or_else(|| cache.stall_reason(id));
        let reason = reason.unwrap_or_else(|| "no query node could load it".to_owned());
        if injected_bug::is_active("give-up-served-load")
            && let Some(release) = self.release_by_time(meta, target)?
        {
            cache.set_abort_reason(id, Some(reason));
            self.propose(id, release);
            return Ok(());
        }
        let partitions = self.partitions_to_abort(id, meta, target);
        if plan.is_served || (meta.recorded.target_version != 0 && partitions.is_empty()) {
            // Keep the new replicas, because the existing ones still serve. Only fail the waiting callers.
            if lacks_replicas {
                cache.set_abort_reason(id, Some(reason));
            }
            return Ok(());
        }
        tracing::warn!(collection = id, percent = plan.percent, reason, "load made no progress; aborting it");
        cache.set_abort_reason(id, Some(reason.clone()));
        self.propose(id, AbortLoad { collection_id: id, load_ts: meta.load.updated_ts, partitions, reason });
        Ok(())
    }

    /// A deliberate bug for mutation tests: treats a partition as requested if it predates the load's last change.
    fn release_by_time(&self, meta: &CollectionMeta, target: &QueryTarget) -> io::Result<Option<Command>> {
        let collection_id = meta.load.collection_id;
        let ts = meta.load.updated_ts.saturating_add(1);
        let segments = target.channels.values().flat_map(|channel| channel.sealed.values());
        let mut waiting: BTreeSet<i64> = segments.map(|sealed| sealed.partition).collect();
        waiting.retain(|id| meta.recorded.partitions.binary_search(id).is_err());
        let mut requested = self.leader.view()?.partitions(collection_id)?;
        requested.retain(|partition| waiting.contains(&partition.id) && partition.created_ts < ts);
        let partitions: Vec<i64> = requested.iter().map(|partition| partition.id).collect();
        let command = if meta.recorded.is_whole_awaited {
            ReleaseCollection { collection_id }.into()
        } else {
            ReleasePartitions { collection_id, partitions, ts }.into()
        };
        Ok((meta.recorded.target_version != 0 && !requested.is_empty()).then_some(command))
    }

    /// Returns the requested partitions that have unloaded segments, or all requested partitions if none has any.
    fn partitions_to_abort(&self, id: i64, meta: &CollectionMeta, target: &QueryTarget) -> Vec<i64> {
        let dist = self.task.cache.dist(id);
        let mut lacking = BTreeSet::new();
        for (name, channel) in &target.channels {
            let is_routed = |id: &i64| dist.delegators_of(name).any(|d| d.shard.routes.contains_key(id));
            lacking.extend(channel.sealed.iter().filter(|(id, _)| !is_routed(id)).map(|(_, sealed)| sealed.partition));
        }
        let requested = meta.recorded.pending_partitions().filter(|id| target.has_partition(*id));
        let (incomplete, complete): (Vec<i64>, Vec<i64>) = requested.partition(|id| lacking.contains(id));
        if incomplete.is_empty() { complete } else { incomplete }
    }
}

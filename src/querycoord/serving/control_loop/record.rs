//! Commits the serving state, from which load progress is reported. It must never list a partition that a delegator
//! lacks, so a partition is added after all delegators have switched, and removed before any of them does.

use roost_state_machine::pb::store;
use roost_state_machine::state::serving::CompleteReplicas;
use roost_state_machine::state::{Command, PartitionProgress, RecordServing, ServedReplica, ServedTarget};

use super::super::plan::{LoadPlan, awaits_all_replicas};
use super::super::replica_nodes::ReplicaNodes;
use super::super::target::QueryTarget;
use super::meta::CollectionMeta;
use super::{Completion, ControlLoop};

impl ControlLoop<'_> {
    /// Proposes a command in the background, unless the collection already has a proposal in flight.
    pub(super) fn propose(&mut self, collection: i64, command: impl Into<Command>) {
        if !self.proposing.insert(collection) {
            return;
        }
        let leader = self.leader.clone();
        let command: Command = command.into();
        self.calls.spawn(async move {
            if let Err(error) = leader.propose(command).await {
                tracing::debug!(collection, %error, "could not record the serving state; retrying");
                tokio::time::sleep(super::RECHECK_DELAY).await;
            }
            Completion::Proposed { collection }
        });
    }

    /// Proposes the new serving state if it differs from the committed one (`meta.recorded`). Returns whether it does.
    pub(super) fn record(
        &mut self,
        meta: &CollectionMeta,
        target: &QueryTarget,
        replica_nodes: &[ReplicaNodes],
        plan: &LoadPlan,
    ) -> bool {
        let id = meta.load.collection_id;
        let recorded = &meta.recorded;
        let update = target_update(recorded, target, plan);
        let is_serving = update.is_some() || recorded.target_version != 0;
        let served: Vec<ServedReplica> = replica_nodes
            .iter()
            .zip(&plan.delegators)
            .map(|(nodes, delegators)| nodes.to_served(if is_serving { delegators.clone() } else { Vec::new() }))
            .collect();
        let replicas_changed = served.iter().map(store::ServingReplica::from).collect::<Vec<_>>() != recorded.replicas;
        let partitions = update.as_ref().map_or(&recorded.partitions, |update| &update.partitions);
        // An interim target lacks the requested partitions that have segments.
        let is_interim = self.state.get(&id).is_some_and(|state| state.interim.is_some());
        let pending = if is_interim { recorded.waiting } else { count_requested(recorded, target, partitions) };
        let waiting = PartitionProgress { partitions: pending, percent: plan.percent };
        let has_progress = waiting.partitions != recorded.waiting
            || (pending > 0 && waiting.percent > recorded.percent && !is_interim);
        if !(update.is_some() || replicas_changed || has_progress) {
            return self.complete_replicas(meta, plan);
        }
        if self.proposing.contains(&id) {
            return true;
        }
        if update.is_some() && plan.ready {
            tracing::info!(collection = id, version = target.version, "query nodes serve the target");
        }
        let command = RecordServing {
            collection_id: id,
            load_ts: meta.load.updated_ts,
            target: update,
            waiting: has_progress.then_some(waiting),
            replicas: replicas_changed.then_some(served),
        };
        self.propose(id, command);
        true
    }

    /// Marks new replicas as complete once they serve, and returns whether it did. Commit their delegators first.
    fn complete_replicas(&mut self, meta: &CollectionMeta, plan: &LoadPlan) -> bool {
        let is_due = plan.replicated && !meta.recorded.awaited_replicas.is_empty();
        if is_due {
            let collection_id = meta.load.collection_id;
            let load_ts = meta.load.updated_ts;
            self.propose(collection_id, CompleteReplicas { collection_id, load_ts });
        }
        is_due
    }
}

/// Returns the vchannels and partitions to record as served, or `None` if the record is up to date.
fn target_update(recorded: &store::Serving, target: &QueryTarget, plan: &LoadPlan) -> Option<ServedTarget> {
    let served = if plan.ready {
        let channels = target.channels.keys().cloned().collect();
        ServedTarget { version: target.version, channels, partitions: target.partitions.clone() }
    } else {
        let partitions = recorded.partitions.iter().copied().filter(|id| target.has_partition(*id)).collect();
        ServedTarget { version: recorded.target_version, channels: recorded.channels.clone(), partitions }
    };
    (served.channels != recorded.channels || served.partitions != recorded.partitions).then_some(served)
}

/// Counts the partitions that load requests are waiting for. Newly created partitions do not count.
fn count_requested(recorded: &store::Serving, target: &QueryTarget, served: &[i64]) -> u32 {
    let is_pending = |id: &&i64| target.has_partition(**id) && served.binary_search(id).is_err();
    match recorded.requested_partitions.as_slice() {
        _ if recorded.target_version == 0 || awaits_all_replicas() => count_unserved(target, served),
        // State committed before the cluster was upgraded has only the count (`waiting`), not the ids.
        [] => count_unserved(target, served).min(recorded.waiting),
        ids => u32::try_from(ids.iter().filter(is_pending).count()).unwrap_or(u32::MAX),
    }
}

/// Counts the target's partitions that are not in `served`.
pub(super) fn count_unserved(target: &QueryTarget, served: &[i64]) -> u32 {
    let missing = target.partitions.iter().filter(|partition| served.binary_search(partition).is_err());
    u32::try_from(missing.count()).unwrap_or(u32::MAX)
}

//! Commits what the delegators search. The answers about loads rest on that record, so it never names a partition that
//! a delegator lacks: it grows after all have switched, and shrinks before any of them does.

use roost_core::pb::store;
use roost_core::state::{Command, RecordServing, ServedReplica, ServedTarget, ServingCommand, Waiting};

use super::super::plan::{Plan, awaits_all_replicas};
use super::super::replica_nodes::ReplicaNodes;
use super::super::target::Target;
use super::facts::Facts;
use super::{Ended, LeaderState};

impl LeaderState<'_> {
    /// Proposes a command under the leader's term, unless the collection has one in flight.
    pub(super) fn propose(&mut self, collection: i64, command: Command) {
        if !self.proposing.insert(collection) {
            return;
        }
        let leader = self.leader.clone();
        self.calls.spawn(async move {
            if let Err(error) = leader.propose(command).await {
                tracing::debug!(collection, %error, "could not record the serving state; retrying");
                tokio::time::sleep(super::SERVING_AGAIN).await;
            }
            Ended::Proposed { collection }
        });
    }

    /// Commits the data that proxies and the next leader need. Returns whether anything has changed.
    pub(super) fn record(
        &mut self,
        facts: &Facts,
        target: &Target,
        replica_nodes: &[ReplicaNodes],
        made: &Plan,
    ) -> bool {
        let (id, recorded) = (facts.load.collection_id, &facts.recorded);
        let searched = searched(recorded, target, made);
        let is_read = searched.is_some() || recorded.target_version != 0;
        let served: Vec<ServedReplica> = replica_nodes
            .iter()
            .zip(&made.delegators)
            .map(|(nodes, delegators)| nodes.served(if is_read { delegators.clone() } else { Vec::new() }))
            .collect();
        let replicas = served.iter().map(store::ServingReplica::from).collect::<Vec<_>>() != recorded.replicas;
        let read = searched.as_ref().map_or(&recorded.partitions, |searched| &searched.partitions);
        let waits = requested(recorded, target, read);
        let waiting = Waiting { partitions: waits, percent: made.percent };
        let progress = waiting.partitions != recorded.waiting || (waits > 0 && waiting.percent > recorded.percent);
        if !(searched.is_some() || replicas || progress) {
            return self.complete_replicas(facts, made);
        }
        if self.proposing.contains(&id) {
            return true;
        }
        if searched.is_some() && made.ready {
            tracing::info!(collection = id, version = target.version, "query nodes serve the target");
        }
        let command = RecordServing {
            collection_id: id,
            load_ts: facts.load.updated_ts,
            target: searched,
            waiting: progress.then_some(waiting),
            replicas: replicas.then_some(served),
        };
        self.propose(id, Command::Serving(ServingCommand::Record(command)));
        true
    }

    /// Ends the wait for new replicas. Their delegators must be recorded. Returns whether it ends.
    fn complete_replicas(&mut self, facts: &Facts, made: &Plan) -> bool {
        let is_due = made.replicated && !facts.recorded.awaited_replicas.is_empty();
        if is_due {
            let (collection_id, load_ts) = (facts.load.collection_id, facts.load.updated_ts);
            self.propose(collection_id, Command::Serving(ServingCommand::CompleteReplicas { collection_id, load_ts }));
        }
        is_due
    }
}

/// Returns the vchannels and partitions to record as searched, or `None` if the record is right.
fn searched(recorded: &store::Serving, target: &Target, made: &Plan) -> Option<ServedTarget> {
    let searched = if made.ready {
        let channels = target.channels.keys().cloned().collect();
        ServedTarget { version: target.version, channels, partitions: target.partitions.clone() }
    } else {
        let partitions = recorded.partitions.iter().copied().filter(|id| target.has_partition(*id)).collect();
        ServedTarget { version: recorded.target_version, channels: recorded.channels.clone(), partitions }
    };
    (searched.channels != recorded.channels || searched.partitions != recorded.partitions).then_some(searched)
}

/// Returns the number of partitions for which load requests wait. A partition that was created is none of them.
fn requested(recorded: &store::Serving, target: &Target, searched: &[i64]) -> u32 {
    let is_open = |id: &&i64| target.has_partition(**id) && searched.binary_search(id).is_err();
    match recorded.requested_partitions.as_slice() {
        _ if recorded.target_version == 0 || awaits_all_replicas() => waiting(target, searched),
        // Older apply versions record only their number.
        [] => waiting(target, searched).min(recorded.waiting),
        listed => u32::try_from(listed.iter().filter(is_open).count()).unwrap_or(u32::MAX),
    }
}

/// Returns the number of the target's partitions that are not among the searched ones.
pub(super) fn waiting(target: &Target, searched: &[i64]) -> u32 {
    let missing = target.partitions.iter().filter(|partition| searched.binary_search(partition).is_err());
    u32::try_from(missing.count()).unwrap_or(u32::MAX)
}

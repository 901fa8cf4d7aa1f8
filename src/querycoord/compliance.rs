//! Checks whether the cluster has converged to its replica settings and its primary streaming resource group. Once it
//! has, operators can safely remove the nodes that these settings exclude.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use roost_cluster::call_error::CallError;
use roost_cluster::rpc::handler::CallContext;
use roost_state_machine::pb::serving::{CheckReplicasRequest, CheckReplicasResponse};
use roost_state_machine::pb::store::{self, Worker, WorkerRole};
use roost_state_machine::pb::streaming::PChannelAccessMode;
use roost_state_machine::state::{ClusterReplicas, DEFAULT_GROUP, View, group_label};

use super::replicas::replica_members;
use super::serving::{ServingCache, live_nodes};
use super::{QueryCoord, collection_percent};

impl QueryCoord {
    /// Returns the first violation as `obstacle`, which is empty if there is none. Must run on the leader.
    pub(super) async fn check_compliance(
        &self,
        request: &CallContext<CheckReplicasRequest>,
    ) -> Result<CheckReplicasResponse, CallError> {
        self.wait_for_first_round(&request.call).await?;
        let config = self.metastore.config();
        let cache = self.serving.cache.clone();
        let read = move |view: &View<'_>| {
            let obstacle = match find_misplaced_wal(view, &config.streaming.primary_resource_group)? {
                Some(obstacle) => Some(obstacle),
                None => first_violation(view, &cache, &config.query.cluster_replicas())?,
            };
            Ok(CheckReplicasResponse { obstacle: obstacle.unwrap_or_default() })
        };
        self.metastore.list(&request.call, read).await
    }
}

/// Describes the first writable pchannel, if any, that is not assigned to a node in the primary resource group.
fn find_misplaced_wal(view: &View<'_>, primary: &str) -> io::Result<Option<String>> {
    if primary.is_empty() {
        return Ok(None);
    }
    let mut workers = view.workers()?;
    workers.retain(|worker| worker.role() == WorkerRole::StreamingNode);
    workers.retain(|worker| group_label(worker).unwrap_or(DEFAULT_GROUP) == primary);
    let is_placed = |channel: &store::PChannel| {
        let is_read_only = channel.access_mode == i32::from(PChannelAccessMode::PchannelAccessReadonly);
        let owner = channel.node.as_ref().map(|node| node.server_id);
        let is_assigned = channel.state() == store::PChannelState::Assigned;
        is_read_only || is_assigned && workers.iter().any(|worker| Some(worker.id) == owner)
    };
    let misplaced = view.pchannels()?.into_iter().find(|channel| !is_placed(channel));
    Ok(misplaced.map(|channel| format!("WAL placement: pchannel {} is not on rg={primary} yet", channel.name)))
}

fn first_violation(view: &View<'_>, cache: &ServingCache, desired: &ClusterReplicas) -> io::Result<Option<String>> {
    let nodes = live_nodes(view.workers()?);
    let groups = view.resource_groups()?;
    for load in view.loads(None, usize::MAX)? {
        let serving = view.serving(load.collection_id)?;
        let percent = collection_percent(view, load.collection_id)?.unwrap_or(0);
        let violation = find_mismatch(&load, desired)
            .or_else(|| (percent < 100).then(|| format!("loaded to {percent} %")))
            .or_else(|| find_unserved_channel(&load, &serving).filter(|_| !serving.is_idle()))
            .or_else(|| find_leaked_data(cache, &load, &serving, &groups, &nodes));
        if let Some(violation) = violation {
            return Ok(Some(format!("collection {}: {violation}", load.collection_id)));
        }
    }
    Ok(None)
}

/// Compares a load with the cluster settings. An explicit replica count (`numbered`) is exempt unless they are forced.
fn find_mismatch(load: &store::Load, desired: &ClusterReplicas) -> Option<String> {
    if load.numbered && !desired.forced {
        return None;
    }
    let actual = load.replicas.len();
    if let Ok(expected @ 1..) = usize::try_from(desired.settings.replicas)
        && expected != actual
    {
        return Some(format!("replica count mismatch (expected {expected}, actual {actual})"));
    }
    let mut expected = match desired.settings.resolve(&load.replicas) {
        Ok(groups) => groups,
        Err(error) => return Some(error.reason()),
    };
    let mut actual: Vec<&str> = load.replicas.iter().map(|replica| replica.resource_group.as_str()).collect();
    expected.sort();
    actual.sort_unstable();
    (expected != actual).then(|| format!("resource group mismatch (expected {expected:?}, actual {actual:?})"))
}

fn find_unserved_channel(load: &store::Load, serving: &store::Serving) -> Option<String> {
    load.replicas.iter().find_map(|replica| {
        let delegators =
            serving.replicas.iter().filter(|entry| entry.id == replica.id).flat_map(|entry| &entry.delegators);
        let serviceable: BTreeSet<&String> =
            delegators.filter(|entry| entry.serviceable).map(|entry| &entry.channel).collect();
        let channel = serving.channels.iter().find(|channel| !serviceable.contains(channel))?;
        Some(format!("replica {} (rg={}) does not serve channel {channel}", replica.id, replica.resource_group))
    })
}

/// Describes the segments and channels that nodes outside the collection's replicas still hold.
fn find_leaked_data(
    cache: &ServingCache,
    load: &store::Load,
    serving: &store::Serving,
    groups: &BTreeMap<String, store::ResourceGroup>,
    nodes: &BTreeMap<i64, Worker>,
) -> Option<String> {
    let mut member_ids = BTreeSet::new();
    for replica in &load.replicas {
        let (workers, streamers) = replica_members(load, replica, serving, groups, nodes);
        member_ids.extend(workers.into_iter().chain(streamers));
    }
    let dist = cache.dist(load.collection_id);
    let segments = dist.copies.iter().filter(|copy| !member_ids.contains(&copy.node)).count();
    let channels = dist.delegators.iter().filter(|delegator| !member_ids.contains(&delegator.node)).count();
    (segments + channels > 0)
        .then(|| format!("resources not fully released (leaked segments={segments}, channels={channels})"))
}

#[cfg(test)]
mod tests {
    use roost_state_machine::state::LoadSettings;

    use super::*;

    fn load(groups: &[&str]) -> store::Load {
        let replica = |(id, group): (i64, &&str)| store::Replica { id, resource_group: (*group).to_owned() };
        store::Load { replicas: (1..).zip(groups).map(replica).collect(), ..Default::default() }
    }

    #[test]
    fn replicas_are_compared_with_the_settings() {
        for (replicas, groups, cause) in [
            (0, &[][..], ""),
            (2, &["b", "a"], ""),
            (3, &[], "replica count mismatch (expected 3, actual 2)"),
            (2, &["a"], "resource group mismatch"),
        ] {
            let settings = LoadSettings { replicas, groups: groups.iter().map(|group| (*group).to_owned()).collect() };
            let mut desired = ClusterReplicas { settings, forced: false };
            let mismatch = find_mismatch(&load(&["a", "b"]), &desired);
            assert_eq!(mismatch.is_none(), cause.is_empty(), "{mismatch:?}");
            assert!(mismatch.as_deref().unwrap_or_default().starts_with(cause), "{mismatch:?}");
            let explicit = store::Load { numbered: true, ..load(&["a", "b"]) };
            assert_eq!(find_mismatch(&explicit, &desired), None);
            desired.forced = true;
            assert_eq!(find_mismatch(&explicit, &desired), mismatch);
        }
    }

    #[test]
    fn every_replica_must_serve_every_channel() {
        let delegators = vec![store::Delegator { channel: "c".into(), node: 7, serviceable: true }];
        let replicas = vec![store::ServingReplica { id: 1, delegators, ..Default::default() }];
        let serving = store::Serving { channels: vec!["c".into()], replicas, ..Default::default() };
        assert_eq!(find_unserved_channel(&load(&["a"]), &serving), None);
        assert_eq!(
            find_unserved_channel(&load(&["a", "b"]), &serving).unwrap(),
            "replica 2 (rg=b) does not serve channel c"
        );
    }
}

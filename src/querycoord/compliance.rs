//! Tells whether the cluster has reached its settings of replicas and of the streaming nodes' resource group, so that
//! the nodes that these settings leave out may be removed.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use roost_core::cluster::call_error::CallError;
use roost_core::pb::serving::{CheckReplicasRequest, CheckReplicasResponse};
use roost_core::pb::store::{self, Worker, WorkerRole};
use roost_core::pb::streaming::PChannelAccessMode;
use roost_core::rpc::handler::CallContext;
use roost_core::state::{ClusterReplicas, DEFAULT_GROUP, View, group_label};

use super::replicas::members;
use super::serving::{ServingStatus, live};
use super::{QueryCoord, collection_percent};

impl QueryCoord {
    /// Must run on the leader.
    pub(super) async fn compliance(
        &self,
        asked: &CallContext<CheckReplicasRequest>,
    ) -> Result<CheckReplicasResponse, CallError> {
        self.wait_for_first_round(&asked.call).await?;
        let config = self.metastore.config();
        let board = self.serving.board.clone();
        let read = move |view: &View<'_>| {
            let obstacle = match misplaced_log(view, &config.streaming.primary_resource_group)? {
                Some(obstacle) => Some(obstacle),
                None => first_obstacle(view, &board, &config.query.cluster_replicas())?,
            };
            Ok(CheckReplicasResponse { obstacle: obstacle.unwrap_or_default() })
        };
        self.metastore.list(&asked.call, read).await
    }
}

/// Names a log that is written outside the primary resource group, if there is one.
fn misplaced_log(view: &View<'_>, primary: &str) -> io::Result<Option<String>> {
    if primary.is_empty() {
        return Ok(None);
    }
    let mut workers = view.workers()?;
    workers.retain(|worker| worker.role() == WorkerRole::StreamingNode);
    workers.retain(|worker| group_label(worker).unwrap_or(DEFAULT_GROUP) == primary);
    let is_placed = |channel: &store::PChannel| {
        let is_read_only = channel.access_mode == i32::from(PChannelAccessMode::PchannelAccessReadonly);
        let owner = channel.node.as_ref().map(|node| node.server_id);
        let is_open = channel.state() == store::PChannelState::Assigned;
        is_read_only || is_open && workers.iter().any(|worker| Some(worker.id) == owner)
    };
    let misplaced = view.pchannels()?.into_iter().find(|channel| !is_placed(channel));
    Ok(misplaced.map(|channel| format!("WAL placement: pchannel {} is not on rg={primary} yet", channel.name)))
}

fn first_obstacle(view: &View<'_>, board: &ServingStatus, wanted: &ClusterReplicas) -> io::Result<Option<String>> {
    let nodes = live(view.workers()?);
    let groups = view.resource_groups()?;
    for load in view.loads(None, usize::MAX)? {
        let served = view.serving(load.collection_id)?;
        let percent = collection_percent(view, load.collection_id)?.unwrap_or(0);
        let obstacle = mismatch(&load, wanted)
            .or_else(|| (percent < 100).then(|| format!("loaded to {percent} %")))
            .or_else(|| unserved(&load, &served))
            .or_else(|| leaked(board, &load, &served, &groups, &nodes));
        if let Some(obstacle) = obstacle {
            return Ok(Some(format!("collection {}: {obstacle}", load.collection_id)));
        }
    }
    Ok(None)
}

/// Compares the replicas with the settings, unless the request of the load has chosen them.
fn mismatch(load: &store::Load, wanted: &ClusterReplicas) -> Option<String> {
    if load.numbered && !wanted.forced {
        return None;
    }
    let actual = load.replicas.len();
    if let Ok(expected @ 1..) = usize::try_from(wanted.settings.replicas)
        && expected != actual
    {
        return Some(format!("replica count mismatch (expected {expected}, actual {actual})"));
    }
    let mut expected = match wanted.settings.resolve(&load.replicas) {
        Ok(groups) => groups,
        Err(unfit) => return Some(unfit.reason()),
    };
    let mut actual: Vec<&str> = load.replicas.iter().map(|replica| replica.resource_group.as_str()).collect();
    expected.sort();
    actual.sort_unstable();
    (expected != actual).then(|| format!("resource group mismatch (expected {expected:?}, actual {actual:?})"))
}

fn unserved(load: &store::Load, served: &store::Serving) -> Option<String> {
    load.replicas.iter().find_map(|replica| {
        let delegators = served.replicas.iter().filter(|one| one.id == replica.id).flat_map(|one| &one.delegators);
        let answering: BTreeSet<&String> = delegators.filter(|one| one.serviceable).map(|one| &one.channel).collect();
        let channel = served.channels.iter().find(|channel| !answering.contains(channel))?;
        Some(format!("replica {} (rg={}) does not serve channel {channel}", replica.id, replica.resource_group))
    })
}

/// Counts what nodes outside the collection's replicas still hold of it.
fn leaked(
    board: &ServingStatus,
    load: &store::Load,
    served: &store::Serving,
    groups: &BTreeMap<String, store::ResourceGroup>,
    nodes: &BTreeMap<i64, Worker>,
) -> Option<String> {
    let mut inside = BTreeSet::new();
    for replica in &load.replicas {
        let (workers, streamers) = members(load, replica, served, groups, nodes);
        inside.extend(workers.into_iter().chain(streamers));
    }
    let distribution = board.of(load.collection_id);
    let segments = distribution.copies.iter().filter(|copy| !inside.contains(&copy.node)).count();
    let channels = distribution.delegators.iter().filter(|delegator| !inside.contains(&delegator.node)).count();
    (segments + channels > 0)
        .then(|| format!("resources not fully released (leaked segments={segments}, channels={channels})"))
}

#[cfg(test)]
mod tests {
    use roost_core::state::LoadSettings;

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
            let mut wanted = ClusterReplicas { settings, forced: false };
            let found = mismatch(&load(&["a", "b"]), &wanted);
            assert_eq!(found.is_none(), cause.is_empty(), "{found:?}");
            assert!(found.as_deref().unwrap_or_default().starts_with(cause), "{found:?}");
            let chosen = store::Load { numbered: true, ..load(&["a", "b"]) };
            assert_eq!(mismatch(&chosen, &wanted), None);
            wanted.forced = true;
            assert_eq!(mismatch(&chosen, &wanted), found);
        }
    }

    #[test]
    fn every_replica_must_serve_every_channel() {
        let delegators = vec![store::Delegator { channel: "c".into(), node: 7, serviceable: true }];
        let replicas = vec![store::ServingReplica { id: 1, delegators, ..Default::default() }];
        let served = store::Serving { channels: vec!["c".into()], replicas, ..Default::default() };
        assert_eq!(unserved(&load(&["a"]), &served), None);
        assert_eq!(unserved(&load(&["a", "b"]), &served).unwrap(), "replica 2 (rg=b) does not serve channel c");
    }
}

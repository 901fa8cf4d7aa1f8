//! Checks whether there are enough nodes for the replicas: each needs its own streaming node and query node.

use std::collections::BTreeMap;

use roost_cluster::call_error::CallError;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::store::WorkerRole;
use roost_state_machine::state::View;

/// `groups` lists each replica's resource group, which must exist. Node counts are enforced only for new loads
/// (`is_new`), and only if the cluster has ever had a streaming node: until then, loads complete without any nodes.
pub(super) fn check(view: &View<'_>, groups: &[String], is_new: bool) -> Result<(), CallError> {
    let enforce_node_counts = is_new && view.streaming()?.ever_enabled;
    if enforce_node_counts {
        let streamers = view.workers()?;
        let streamers = streamers.iter().filter(|node| node.role() == WorkerRole::StreamingNode && !node.draining);
        let replicas = groups.len() as u64;
        let nodes = streamers.count() as u64;
        if replicas > nodes {
            return Err(Rejection::TooFewStreamingNodes { replicas, nodes }.into());
        }
    }
    let existing = view.resource_groups()?;
    let mut required = BTreeMap::<&String, u64>::new();
    for group in groups {
        *required.entry(group).or_default() += 1;
    }
    for (group, required) in required {
        let not_found = || Rejection::ResourceGroupNotFound { group: group.clone() };
        let nodes = existing.get(group).ok_or_else(not_found)?.nodes.len() as u64;
        if enforce_node_counts && required > nodes {
            return Err(Rejection::TooFewNodes { group: group.clone(), nodes, wanted: required }.into());
        }
    }
    Ok(())
}

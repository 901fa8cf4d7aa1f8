//! Builds the `ClusterStatus` response: the serving node queries every member, and marks the unreachable ones.

use std::time::Instant;

use roost_cluster::peers::MemberAddress;
use roost_cluster::status::find_leader;
use roost_state_machine::pb::admin::{ClusterStatusResponse, Member, MemberReport, Role};

use super::{AdminError, AdminNode, MemberClient};

/// Queries all members that `node` has in its membership, concurrently and for at most a second each.
pub async fn cluster_status(
    node: &dyn AdminNode,
    client: &dyn MemberClient,
) -> Result<ClusterStatusResponse, AdminError> {
    let local = node.status()?;
    let local_id = local.node_id;
    let members = if local.members.is_empty() {
        // Without a membership, only this node can be shown.
        vec![Member { id: local.node_id, address: local.address.clone(), ..Default::default() }]
    } else {
        local.members.clone()
    };
    let reports = members.into_iter().map(|member| async {
        if member.id == local_id {
            MemberReport { member: Some(member), status: Some(local.clone()), ..Default::default() }
        } else {
            fetch_report(member, client).await
        }
    });
    let mut reports = futures::future::join_all(reports).await;
    copy_leader_progress(&mut reports);
    Ok(ClusterStatusResponse { asked_node: local_id, reports })
}

async fn fetch_report(member: Member, client: &dyn MemberClient) -> MemberReport {
    let internal = member.address.as_ref().map(|address| address.internal.clone()).unwrap_or_default();
    let started = Instant::now();
    let result = client.status(MemberAddress::Internal(&internal)).await;
    let took_us = u64::try_from(started.elapsed().as_micros()).unwrap_or(u64::MAX);
    let (status, error) = match result {
        Ok(status) if status.node_id == member.id => (Some(status), String::new()),
        Ok(status) => (None, format!("{internal}: node {} answers there", status.node_id)),
        Err(reason) => (None, format!("{internal}: {reason}")),
    };
    MemberReport { member: Some(member), status, error, took_us }
}

/// Copies the members' replication progress from the leader's report, because only the leader tracks it.
fn copy_leader_progress(reports: &mut [MemberReport]) {
    let Some(leader) = find_leader(reports).cloned() else { return };
    for report in reports {
        let Some(member) = &mut report.member else { continue };
        match leader.members.iter().find(|entry| entry.id == member.id) {
            Some(entry) => *member = entry.clone(),
            // The leader does not list this member, so the local membership is stale.
            None => member.set_role(Role::Unspecified),
        }
    }
}

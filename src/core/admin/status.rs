//! `Status` of this node and `ClusterStatus` of all. The called node queries every member and marks unreachable ones.

use std::time::Instant;

use super::{AskMember, Error, Node};
use crate::cluster::peers::MemberAddress;
use crate::pb::admin::{Address, ClusterStatusResponse, Member, MemberReport, NodeStatus, Role};

/// Queries all members that `node` has in its membership, concurrently and for at most a second each.
pub async fn of_cluster(node: &dyn Node, others: &dyn AskMember) -> Result<ClusterStatusResponse, Error> {
    let own = node.status()?;
    let asked_node = own.node_id;
    let members = match own.members.is_empty() {
        false => own.members.clone(),
        // Without a membership, only this node can be shown.
        true => vec![Member { id: own.node_id, address: own.address.clone(), ..Default::default() }],
    };
    let reports = members.into_iter().map(|member| async {
        match member.id == asked_node {
            true => MemberReport { member: Some(member), status: Some(own.clone()), ..Default::default() },
            false => report(member, others).await,
        }
    });
    let mut reports = futures::future::join_all(reports).await;
    adopt_lags(&mut reports);
    Ok(ClusterStatusResponse { asked_node, reports })
}

async fn report(member: Member, others: &dyn AskMember) -> MemberReport {
    let internal = member.address.as_ref().map(|address| address.internal.clone()).unwrap_or_default();
    let started = Instant::now();
    let answer = others.status(MemberAddress::Internal(&internal)).await;
    let took_us = u64::try_from(started.elapsed().as_micros()).unwrap_or(u64::MAX);
    let (status, error) = match answer {
        Ok(status) if status.node_id == member.id => (Some(status), String::new()),
        Ok(status) => (None, format!("{internal}: node {} answers there", status.node_id)),
        Err(why) => (None, format!("{internal}: {why}")),
    };
    MemberReport { member: Some(member), status, error, took_us }
}

/// Only the leader has the progress of the members, so its data is shown whichever node was called.
fn adopt_lags(reports: &mut [MemberReport]) {
    let Some(leader) = leading(reports.iter().filter_map(|report| report.status.as_ref())).cloned() else { return };
    for report in reports {
        let Some(member) = &mut report.member else { continue };
        match leader.members.iter().find(|known| known.id == member.id) {
            Some(known) => *member = known.clone(),
            // The asked node's membership is old.
            None => member.set_role(Role::Unspecified),
        }
    }
}

/// Returns the node that leads the newest term, if it is in the list.
pub fn leading<'a>(statuses: impl Iterator<Item = &'a NodeStatus> + Clone) -> Option<&'a NodeStatus> {
    let term = statuses.clone().map(|status| status.term).max()?;
    statuses.into_iter().find(|status| status.term == term && status.leader == Some(status.node_id))
}

pub fn member(status: &NodeStatus, id: u64) -> Option<&Member> {
    status.members.iter().find(|member| member.id == id)
}

pub fn address_of(status: &NodeStatus, id: u64) -> Option<Address> {
    member(status, id)?.address.clone()
}

pub fn is_voter(member: &Member) -> bool {
    member.role() == Role::Voter
}

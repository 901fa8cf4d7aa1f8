//! `roostctl cluster ok-to-stop`: checks whether the cluster keeps its quorum if the contacted node stops.

use std::time::Duration;

use roost_raft::storage::wal::SYNC_STALL_THRESHOLD;
use roost_state_machine::pb::admin::{
    ClusterStatusRequest, ClusterStatusResponse, MemberReport, NodeState, NodeStatus, Role,
};
use serde::Serialize;

use crate::context::Context;
use crate::exit::CtlError;
use crate::output::Report;

pub const HELP: &str = "\
JSON: {\"node\", \"ok\": bool, \"reason\"}
A node may stop if the other voters are a majority that follows the Raft log, and reach each other. So may the only
voter, and a node that is part of no majority anyway. Otherwise the exit code is 6.";

pub async fn run(ctx: &Context) -> Result<(), CtlError> {
    let session = ctx.dialer.any_node().await?;
    let rpc = session.call_admin(ClusterStatusRequest {}, async |mut client, req| client.cluster_status(req).await);
    let decision = decide(&rpc.await?);
    ctx.output.print(&decision)?;
    if decision.ok { Ok(()) } else { Err(CtlError::Unhealthy("too weak to lose this node".to_owned())) }
}

#[derive(Debug, Serialize)]
struct StopDecision {
    node: u64,
    ok: bool,
    reason: String,
}

impl Report for StopDecision {
    fn table(&self) -> String {
        format!("node {} {}: {}", self.node, if self.ok { "may stop" } else { "must not stop" }, self.reason)
    }
}

fn decide(cluster: &ClusterStatusResponse) -> StopDecision {
    let node = cluster.asked_node;
    let may_stop = |reason: &str| StopDecision { node, ok: true, reason: reason.to_owned() };
    let is_voter = |report: &&MemberReport| report.member.as_ref().is_some_and(|member| member.role() == Role::Voter);
    let voters: Vec<_> = cluster.reports.iter().filter(is_voter).collect();
    let working = voters.iter().filter_map(|report| report.status.as_ref()).filter(|status| has_quorum(status));
    let (this_node, mut others): (Vec<_>, Vec<_>) = working.partition(|status| status.node_id == node);
    if this_node.is_empty() {
        return may_stop("it is not a voter of a working majority");
    }
    if voters.len() == 1 {
        return may_stop("it is the only voter, so no later moment is better");
    }
    others.retain(|status| is_reliable(status));
    // The next leader, one of the remaining voters, must be able to reach a majority.
    let reachable = |candidate: &&NodeStatus| others.iter().filter(|other| are_connected(candidate, other)).count();
    let remaining = others.iter().map(reachable).max().unwrap_or(0);
    let reason = format!("{remaining} of {} voters would go on together", voters.len());
    StopDecision { node, ok: remaining * 2 > voters.len(), reason }
}

fn has_quorum(status: &NodeStatus) -> bool {
    status.vitals.as_ref().is_none_or(|vitals| !vitals.without_quorum)
}

/// A node that raised an alarm may stop following the Raft log at any time. A stalled disk blocks acknowledgments.
fn is_reliable(status: &NodeStatus) -> bool {
    let has_alarm = status.alarms.iter().any(|alarm| alarm.node_id == status.node_id);
    let is_stalled = Duration::from_micros(status.wal_sync_p99_us) >= SYNC_STALL_THRESHOLD;
    matches!(status.state(), NodeState::Leader | NodeState::Follower) && !has_alarm && !is_stalled
}

fn are_connected(a: &NodeStatus, b: &NodeStatus) -> bool {
    let cannot_reach =
        |from: &NodeStatus, to| from.vitals.as_ref().is_some_and(|vitals| vitals.unreached.contains(&to));
    !cannot_reach(a, b.node_id) && !cannot_reach(b, a.node_id)
}

#[cfg(test)]
mod tests {
    use roost_state_machine::pb::admin::{Alarm, Member, Vitals};

    use super::*;

    type Fault = fn(&mut MemberReport);

    const UNRESPONSIVE: Fault = |report| report.status = None;
    const PARTITIONED: Fault = |report| status(report).vitals.get_or_insert_default().without_quorum = true;
    const LEARNER: Fault = |report| report.member.as_mut().unwrap().set_role(Role::Learner);

    fn status(report: &mut MemberReport) -> &mut NodeStatus {
        report.status.as_mut().unwrap()
    }

    fn may_node_1_stop(members: u64, faults: &[(usize, Fault)]) -> bool {
        let report = |id| MemberReport {
            member: Some(Member { id, role: Role::Voter.into(), ..Default::default() }),
            status: Some(NodeStatus { node_id: id, state: NodeState::Follower.into(), ..Default::default() }),
            ..Default::default()
        };
        let mut reports: Vec<_> = (1..=members).map(report).collect();
        for (id, fault) in faults.iter() {
            fault(&mut reports[id - 1]);
        }
        decide(&ClusterStatusResponse { asked_node: 1, reports }).ok
    }

    #[test]
    fn a_node_stays_while_the_majority_needs_it() {
        let faults: [Fault; 7] = [
            |report| status(report).wal_sync_p99_us = 1_000_000,
            UNRESPONSIVE,
            PARTITIONED,
            LEARNER,
            |report| status(report).set_state(NodeState::Shutdown),
            |report| status(report).alarms.push(Alarm { kind: "NOSPACE".into(), node_id: 2, ..Default::default() }),
            |report| status(report).vitals = Some(Vitals { unreached: vec![3], ..Default::default() }),
        ];
        assert!(may_node_1_stop(3, &[]));
        for (index, fault) in faults.into_iter().enumerate() {
            assert!(!may_node_1_stop(3, &[(2, fault)]), "{index}");
            assert!(may_node_1_stop(5, &[(2, fault)]), "{index}");
        }
        assert!(!may_node_1_stop(5, &[(2, UNRESPONSIVE), (3, PARTITIONED)]));
    }

    #[test]
    fn a_node_may_stop_if_waiting_would_not_help() {
        assert!(may_node_1_stop(1, &[]));
        assert!(may_node_1_stop(3, &[(1, PARTITIONED), (2, UNRESPONSIVE), (3, UNRESPONSIVE)]));
        assert!(may_node_1_stop(4, &[(1, LEARNER), (2, UNRESPONSIVE)]));
    }
}

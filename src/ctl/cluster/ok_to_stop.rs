//! `roostctl cluster ok-to-stop`: whether the cluster can spare the contacted node.

use std::time::Duration;

use roost_core::pb::admin::{ClusterStatusRequest, ClusterStatusResponse, MemberReport, NodeState, NodeStatus, Role};
use roost_raft::storage::wal::SYNC_STALL;
use serde::Serialize;

use crate::Context;
use crate::exit::Failure;
use crate::output::Report;

pub const HELP: &str = "\
JSON: {\"node\", \"ok\": bool, \"reason\"}
A node may stop if the other voters are a majority that follows the log, and reach each other. So may the only voter,
and a node that is part of no majority anyway. Otherwise the exit code is 6.";

pub async fn run(context: &Context) -> Result<(), Failure> {
    let session = context.dialer.any().await?;
    let rpc = session.call(ClusterStatusRequest {}, async |mut client, it| client.cluster_status(it).await);
    let verdict = judge(&rpc.await?);
    context.output.print(&verdict)?;
    if verdict.ok { Ok(()) } else { Err(Failure::Unhealthy("too weak to lose this node".to_owned())) }
}

#[derive(Debug, Serialize)]
struct StopVerdict {
    node: u64,
    ok: bool,
    reason: String,
}

impl Report for StopVerdict {
    fn table(&self) -> String {
        format!("node {} {}: {}", self.node, if self.ok { "may stop" } else { "must not stop" }, self.reason)
    }
}

fn judge(cluster: &ClusterStatusResponse) -> StopVerdict {
    let node = cluster.asked_node;
    let may_stop = |reason: &str| StopVerdict { node, ok: true, reason: reason.to_owned() };
    let votes = |report: &&MemberReport| report.member.as_ref().is_some_and(|member| member.role() == Role::Voter);
    let voters: Vec<_> = cluster.reports.iter().filter(votes).collect();
    let working = voters.iter().filter_map(|report| report.status.as_ref()).filter(|status| confirms_reads(status));
    let (own, mut others): (Vec<_>, Vec<_>) = working.partition(|status| status.node_id == node);
    if own.is_empty() {
        return may_stop("it is not a voter of a working majority");
    }
    if voters.len() == 1 {
        return may_stop("it is the only voter, so no later moment is better");
    }
    others.retain(|status| is_dependable(status));
    // Whichever of them leads next must reach a majority.
    let reached_by = |one: &&NodeStatus| others.iter().filter(|other| are_connected(one, other)).count();
    let left = others.iter().map(reached_by).max().unwrap_or(0);
    let reason = format!("{left} of {} voters would go on together", voters.len());
    StopVerdict { node, ok: left * 2 > voters.len(), reason }
}

fn confirms_reads(status: &NodeStatus) -> bool {
    status.vitals.as_ref().is_none_or(|vitals| !vitals.without_quorum)
}

/// A node with an alarm of its own may leave the log at any moment. One whose disk hangs acknowledges no entry.
fn is_dependable(status: &NodeStatus) -> bool {
    let has_alarm = status.alarms.iter().any(|alarm| alarm.node_id == status.node_id);
    let is_stalled = Duration::from_micros(status.wal_sync_p99_us) >= SYNC_STALL;
    matches!(status.state(), NodeState::Leader | NodeState::Follower) && !has_alarm && !is_stalled
}

fn are_connected(one: &NodeStatus, other: &NodeStatus) -> bool {
    let misses = |from: &NodeStatus, to| from.vitals.as_ref().is_some_and(|vitals| vitals.unreached.contains(&to));
    !misses(one, other.node_id) && !misses(other, one.node_id)
}

#[cfg(test)]
mod tests {
    use roost_core::pb::admin::{Alarm, Member, Vitals};

    use super::*;

    type Trouble = fn(&mut MemberReport);

    const SILENT: Trouble = |report| report.status = None;
    const CUT_OFF: Trouble = |report| status(report).vitals.get_or_insert_default().without_quorum = true;
    const LEARNER: Trouble = |report| report.member.as_mut().unwrap().set_role(Role::Learner);

    fn status(report: &mut MemberReport) -> &mut NodeStatus {
        report.status.as_mut().unwrap()
    }

    fn may_node_1_stop(members: u64, troubles: &[(usize, Trouble)]) -> bool {
        let report = |id| MemberReport {
            member: Some(Member { id, role: Role::Voter.into(), ..Default::default() }),
            status: Some(NodeStatus { node_id: id, state: NodeState::Follower.into(), ..Default::default() }),
            ..Default::default()
        };
        let mut reports: Vec<_> = (1..=members).map(report).collect();
        troubles.iter().for_each(|(id, trouble)| trouble(&mut reports[id - 1]));
        judge(&ClusterStatusResponse { asked_node: 1, reports }).ok
    }

    #[test]
    fn a_node_stays_while_the_majority_needs_it() {
        let troubles: [Trouble; 7] = [
            |report| status(report).wal_sync_p99_us = 1_000_000,
            SILENT,
            CUT_OFF,
            LEARNER,
            |report| status(report).set_state(NodeState::Shutdown),
            |report| status(report).alarms.push(Alarm { kind: "NOSPACE".into(), node_id: 2, ..Default::default() }),
            |report| status(report).vitals = Some(Vitals { unreached: vec![3], ..Default::default() }),
        ];
        assert!(may_node_1_stop(3, &[]));
        for (place, trouble) in troubles.into_iter().enumerate() {
            assert!(!may_node_1_stop(3, &[(2, trouble)]), "{place}");
            assert!(may_node_1_stop(5, &[(2, trouble)]), "{place}");
        }
        assert!(!may_node_1_stop(5, &[(2, SILENT), (3, CUT_OFF)]));
    }

    #[test]
    fn a_node_goes_if_its_waiting_helps_nobody() {
        assert!(may_node_1_stop(1, &[]));
        assert!(may_node_1_stop(3, &[(1, CUT_OFF), (2, SILENT), (3, SILENT)]));
        assert!(may_node_1_stop(4, &[(1, LEARNER), (2, SILENT)]));
    }
}

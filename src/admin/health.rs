//! Evaluates the health of the cluster, as a pure function of the members' status reports.

use std::collections::BTreeMap;
use std::fmt;

use roost_cluster::status::{find_leader, member_status, member_statuses, voter_reports};
use roost_raft::system::AlarmKind;
use roost_state_machine::pb::admin::{
    Alarm, ClusterStatusResponse, HealthResponse, MemberReport, NodeState, NodeStatus, Verdict,
};
use roost_state_machine::state::engine::invariant;

/// A member that lags further than this is reported. Under typical load, this is more than one second of entries.
const HEALTHY_LAG_ENTRIES_MAX: u64 = 10_000;
/// A tenth of the shortest default election timeout. Slower Raft log syncs make leases and elections unreliable.
const HEALTHY_SYNC_US_MAX: u64 = 30_000;
const CPU_STARVED_PERCENT: u32 = 90;

/// A problem with the cluster's members. Its `Display` text becomes a reason in the health response.
#[derive(Clone, Debug, PartialEq)]
pub enum MemberFinding {
    Uninitialized,
    NoMajority {
        reachable: usize,
        voters: usize,
    },
    NoLeader {
        last: Option<u64>,
    },
    /// A CORRUPT alarm, or an unknown alarm raised by a newer version.
    FatalAlarm(Alarm),
    /// The voters with free disk space are not a majority. `LowSpace` is the alarm of a single member.
    OutOfSpace,
    LowSpace(Alarm),
    Unresponsive {
        node: u64,
        error: String,
    },
    Removed {
        node: u64,
        text: String,
    },
    Stopping {
        node: u64,
    },
    OtherCluster {
        node: u64,
        actual: String,
        expected: String,
    },
    /// The cluster's id matches, but not the disk: for example, the cluster's backup was restored on this node again.
    OtherDisk {
        node: u64,
    },
    Lagging {
        node: u64,
        entries: u64,
    },
    /// The cluster has a leader, but the leader does not confirm this node's reads.
    Isolated {
        node: u64,
    },
    /// Both nodes respond to admin requests, but `node` cannot reach `peer`.
    PeerUnreachable {
        node: u64,
        peer: u64,
    },
    SlowDisk {
        node: u64,
        sync_ms: u64,
        max_ms: u64,
    },
    CpuStarved {
        node: u64,
        percent: u32,
    },
    BrokenInvariant(Alarm),
}

impl MemberFinding {
    /// Returns whether this problem prevents the cluster from accepting writes.
    pub fn is_fatal(&self) -> bool {
        use MemberFinding::{FatalAlarm, NoLeader, NoMajority, OutOfSpace, Uninitialized};
        matches!(self, Uninitialized | NoMajority { .. } | NoLeader { .. } | FatalAlarm(_) | OutOfSpace)
    }
}

impl fmt::Display for MemberFinding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Uninitialized => f.write_str("the cluster is not initialized"),
            Self::NoMajority { reachable, voters } => {
                write!(f, "only {reachable} of {voters} voters answer; a majority is needed")
            }
            Self::NoLeader { last: Some(last) } => {
                write!(f, "node {last}, the last known leader, does not lead or does not answer")
            }
            Self::NoLeader { last: None } => f.write_str("no node leads"),
            Self::FatalAlarm(alarm) | Self::LowSpace(alarm) => {
                write!(f, "node {} raised {}: {}", alarm.node_id, alarm.kind, alarm.message)
            }
            Self::OutOfSpace => {
                f.write_str("the voters that have disk space are not a majority; only essential writes are accepted")
            }
            Self::Unresponsive { node, error } => write!(f, "node {node} does not answer: {error}"),
            Self::Removed { text, .. } => f.write_str(text),
            Self::Stopping { node } => write!(f, "node {node} is stopping or was stopped by an error"),
            Self::OtherCluster { node, actual, expected } => {
                write!(f, "node {node} belongs to cluster {actual}, not {expected}")
            }
            Self::OtherDisk { node } => {
                write!(f, "node {node} has another data directory than the cluster has on record")
            }
            Self::Lagging { node, entries } => write!(f, "node {node} is {entries} entries behind"),
            Self::Isolated { node } => write!(f, "node {node} does not follow the leader"),
            Self::PeerUnreachable { node, peer } => write!(f, "node {node} does not reach node {peer}"),
            Self::SlowDisk { node, sync_ms, max_ms } => {
                write!(
                    f,
                    "node {node} syncs its Raft log in {sync_ms} ms (p99); more than {max_ms} ms endangers its leases"
                )
            }
            Self::CpuStarved { node, percent } => {
                write!(f, "node {node} waits for a processor {percent} % of the time")
            }
            Self::BrokenInvariant(alarm) => write!(f, "alarm {}: {}", alarm.kind, alarm.message),
        }
    }
}

pub fn evaluate(cluster: &ClusterStatusResponse) -> HealthResponse {
    let findings = member_findings(cluster);
    let voters = voters(cluster);
    let reachable = voters.iter().filter_map(|report| member_status(report)).count();
    let verdict = match findings.first() {
        Some(worst) if worst.is_fatal() => Verdict::Unhealthy,
        Some(_) => Verdict::Degraded,
        None => Verdict::Healthy,
    };
    let leader = find_leader(&cluster.reports);
    HealthResponse {
        verdict: verdict.into(),
        reasons: findings.iter().map(ToString::to_string).collect(),
        alarms: active_alarms(cluster),
        leader: leader.map(|status| status.node_id),
        term: leader
            .or_else(|| member_statuses(&cluster.reports).max_by_key(|status| status.term))
            .map_or(0, |status| status.term),
        voters: u32::try_from(voters.len()).unwrap_or(u32::MAX),
        voters_reachable: u32::try_from(reachable).unwrap_or(u32::MAX),
    }
}

/// Returns the problems of the members, fatal ones first.
pub fn member_findings(cluster: &ClusterStatusResponse) -> Vec<MemberFinding> {
    let leader = find_leader(&cluster.reports);
    let voters = voters(cluster);
    let alarms = active_alarms(cluster);
    let reachable = voters.iter().filter_map(|report| member_status(report)).count();
    let mut findings = Vec::new();
    if voters.is_empty() {
        findings.push(MemberFinding::Uninitialized);
    } else if reachable * 2 <= voters.len() {
        findings.push(MemberFinding::NoMajority { reachable, voters: voters.len() });
    }
    if leader.is_none() && !voters.is_empty() {
        let newest = member_statuses(&cluster.reports).max_by_key(|status| status.term);
        findings.push(MemberFinding::NoLeader { last: newest.and_then(|status| status.leader) });
    }
    let (invariants, others): (Vec<_>, Vec<_>) = alarms.iter().partition(|alarm| alarm.kind == invariant::ALARM);
    let (low_space, fatal): (Vec<_>, Vec<_>) = others.into_iter().partition(|alarm| is_space_alarm(alarm));
    findings.extend(fatal.into_iter().cloned().map(MemberFinding::FatalAlarm));
    if is_out_of_space(&voters, &low_space) {
        findings.push(MemberFinding::OutOfSpace);
    }
    findings.extend(low_space.into_iter().cloned().map(MemberFinding::LowSpace));
    findings.extend(cluster.reports.iter().flat_map(|report| check_member(report, leader)));
    // Report an unreachable peer only if no other finding already explains it.
    if findings
        .iter()
        .all(|finding| matches!(finding, MemberFinding::SlowDisk { .. } | MemberFinding::CpuStarved { .. }))
    {
        findings.extend(member_statuses(&cluster.reports).find_map(check_peers));
    }
    findings.extend(invariants.into_iter().cloned().map(MemberFinding::BrokenInvariant));
    findings
}

fn check_peers(status: &NodeStatus) -> Option<MemberFinding> {
    Some(MemberFinding::PeerUnreachable { node: status.node_id, peer: *status.vitals.as_ref()?.unreached.first()? })
}

fn voters(cluster: &ClusterStatusResponse) -> Vec<&MemberReport> {
    voter_reports(&cluster.reports).collect()
}

fn active_alarms(cluster: &ClusterStatusResponse) -> Vec<Alarm> {
    let leader = find_leader(&cluster.reports);
    let mut alarms = merge_alarms(member_statuses(&cluster.reports));
    // A member that is low on disk space stops following the Raft log, so it may report alarms that were cleared.
    alarms.retain(|alarm| !is_space_alarm(alarm) || leader.is_none_or(|leader| has_alarm(leader, alarm)));
    alarms
}

fn is_space_alarm(alarm: &Alarm) -> bool {
    alarm.kind == AlarmKind::NoSpace.to_string()
}

fn has_alarm(status: &NodeStatus, alarm: &Alarm) -> bool {
    status.alarms.iter().any(|other| other.kind == alarm.kind && other.node_id == alarm.node_id)
}

/// Returns whether a voter is low on disk space, and the reachable voters with enough space are not a majority.
fn is_out_of_space(voters: &[&MemberReport], low_space: &[&Alarm]) -> bool {
    let is_low = |report: &MemberReport| {
        report.member.as_ref().is_some_and(|member| low_space.iter().any(|alarm| alarm.node_id == member.id))
    };
    let writable = voters.iter().filter(|report| member_status(report).is_some() && !is_low(report));
    voters.iter().any(|report| is_low(report)) && writable.count() * 2 <= voters.len()
}

/// Merges the alarms of all members. Alarms are replicated, but a lagging member may not have the newest yet.
fn merge_alarms<'a>(statuses: impl Iterator<Item = &'a NodeStatus>) -> Vec<Alarm> {
    let all = statuses.flat_map(|status| &status.alarms);
    let distinct: BTreeMap<_, &Alarm> = all.map(|a| ((a.node_id, &a.kind, &a.command), a)).collect();
    distinct.into_values().cloned().collect()
}

/// Returns the non-fatal problems of one member.
fn check_member(report: &MemberReport, leader: Option<&NodeStatus>) -> Vec<MemberFinding> {
    let node = report.member.as_ref().map_or(0, |member| member.id);
    let Some(status) = &report.status else {
        return vec![MemberFinding::Unresponsive { node, error: report.error.clone() }];
    };
    let mut findings = Vec::new();
    if status.state() == NodeState::Removed {
        return vec![MemberFinding::Removed { node, text: status.removed.clone() }];
    }
    if status.state() == NodeState::Shutdown {
        findings.push(MemberFinding::Stopping { node });
    }
    if let Some(leader) = leader.filter(|leader| leader.cluster_id != status.cluster_id) {
        let actual = status.cluster_id.clone();
        let expected = leader.cluster_id.clone();
        findings.push(MemberFinding::OtherCluster { node, actual, expected });
    } else if member_status(report).is_none() {
        return vec![MemberFinding::OtherDisk { node }];
    }
    if let Some(leader) = leader {
        let entries = leader.committed_index.saturating_sub(status.applied_index);
        if entries > HEALTHY_LAG_ENTRIES_MAX {
            findings.push(MemberFinding::Lagging { node, entries });
        } else if node != leader.node_id && status.vitals.as_ref().is_some_and(|vitals| vitals.without_quorum) {
            findings.push(MemberFinding::Isolated { node });
        }
    }
    findings.extend(check_sync_latency(node, status));
    findings
}

/// Attributes slow syncs to the disk or to the CPU: a thread that is starved of CPU also returns late from a sync.
fn check_sync_latency(node: u64, status: &NodeStatus) -> Option<MemberFinding> {
    let vitals = status.vitals.clone().unwrap_or_default();
    let max_us = vitals.sync_limit_us.max(HEALTHY_SYNC_US_MAX);
    if status.wal_sync_p99_us <= max_us {
        return None;
    }
    if vitals.cpu_wait_percent >= CPU_STARVED_PERCENT && vitals.disk_wait_percent * 10 < vitals.cpu_wait_percent {
        return Some(MemberFinding::CpuStarved { node, percent: vitals.cpu_wait_percent });
    }
    Some(MemberFinding::SlowDisk { node, sync_ms: status.wal_sync_p99_us / 1000, max_ms: max_us / 1000 })
}

#[cfg(test)]
mod tests {
    use roost_state_machine::pb::admin::{Member, Role};

    use super::*;

    fn report(id: u64, leader: Option<u64>) -> MemberReport {
        let member = Member { id, role: Role::Voter.into(), ..Default::default() };
        let status =
            NodeStatus { node_id: id, term: 5, leader, applied_index: 90, committed_index: 90, ..Default::default() };
        MemberReport { member: Some(member), status: Some(status), ..Default::default() }
    }

    fn unreachable_report(id: u64) -> MemberReport {
        MemberReport { status: None, error: "refused".into(), ..report(id, None) }
    }

    fn evaluate_reports(reports: Vec<MemberReport>) -> HealthResponse {
        evaluate(&ClusterStatusResponse { asked_node: 1, reports })
    }

    #[test]
    fn three_of_three_are_healthy() {
        let health = evaluate_reports(vec![report(1, Some(1)), report(2, Some(1)), report(3, Some(1))]);
        assert_eq!((health.verdict(), health.leader, health.term), (Verdict::Healthy, Some(1), 5));
        assert!(health.reasons.is_empty());
    }

    #[test]
    fn one_down_is_degraded_and_two_are_unhealthy() {
        let health = evaluate_reports(vec![report(1, Some(1)), report(2, Some(1)), unreachable_report(3)]);
        assert_eq!(health.verdict(), Verdict::Degraded);
        assert_eq!(health.reasons, ["node 3 does not answer: refused"]);
        let health = evaluate_reports(vec![report(1, Some(1)), unreachable_report(2), unreachable_report(3)]);
        assert_eq!(health.verdict(), Verdict::Unhealthy);
        assert_eq!((health.voters, health.voters_reachable), (3, 1));
    }

    #[test]
    fn a_dead_leader_does_not_count() {
        let health = evaluate_reports(vec![unreachable_report(1), report(2, Some(1)), report(3, Some(1))]);
        assert_eq!((health.verdict(), health.leader), (Verdict::Unhealthy, None));
        assert!(health.reasons[0].contains("node 1, the last known leader"), "{:?}", health.reasons);
    }

    #[test]
    fn a_former_leader_of_an_older_term_does_not_count() {
        let mut old = report(1, Some(1));
        old.status.as_mut().unwrap().term = 4;
        let health = evaluate_reports(vec![old, report(2, Some(2)), report(3, Some(2))]);
        assert_eq!((health.leader, health.term), (Some(2), 5));
    }

    #[test]
    fn an_alarm_that_only_one_member_reports_is_listed_once() {
        let mut reports = vec![report(1, Some(1)), report(2, Some(1)), report(3, Some(1))];
        let alarm = Alarm { kind: "CORRUPT".into(), node_id: 3, ..Default::default() };
        for report in &mut reports[1..] {
            report.status.as_mut().unwrap().alarms.push(alarm.clone());
        }
        let health = evaluate_reports(reports);
        assert_eq!((health.verdict(), health.alarms), (Verdict::Unhealthy, vec![alarm]));
    }

    #[test]
    fn full_disks_are_fatal_only_if_the_other_voters_are_no_majority() {
        let verdict = |low_space: &[u64], third: MemberReport| {
            let mut reports = vec![report(1, Some(1)), report(2, Some(1)), third];
            let alarm = |id: &u64| Alarm { kind: "NOSPACE".into(), node_id: *id, ..Default::default() };
            reports[0].status.as_mut().unwrap().alarms = low_space.iter().map(alarm).collect();
            evaluate_reports(reports).verdict()
        };
        assert_eq!(verdict(&[2], report(3, Some(1))), Verdict::Degraded);
        assert_eq!(verdict(&[3], unreachable_report(3)), Verdict::Degraded);
        assert_eq!(verdict(&[2], unreachable_report(3)), Verdict::Unhealthy);
        assert_eq!(verdict(&[2, 3], report(3, Some(1))), Verdict::Unhealthy);
    }

    #[test]
    fn lag_and_slow_disks_need_attention() {
        let mut reports = vec![report(1, Some(1)), report(2, Some(1)), report(3, Some(1))];
        reports[0].status.as_mut().unwrap().committed_index = 90 + HEALTHY_LAG_ENTRIES_MAX + 1;
        reports[0].status.as_mut().unwrap().applied_index = 90 + HEALTHY_LAG_ENTRIES_MAX + 1;
        reports[1].status.as_mut().unwrap().applied_index = 91;
        reports[2].status.as_mut().unwrap().applied_index = 91;
        reports[2].status.as_mut().unwrap().wal_sync_p99_us = 40_000;
        let health = evaluate_reports(reports);
        assert_eq!(health.verdict(), Verdict::Degraded);
        assert_eq!(health.reasons.len(), 1, "{:?}", health.reasons);
        assert!(health.reasons[0].contains("node 3 syncs its Raft log in 40 ms"));
    }

    #[test]
    fn a_disk_is_foreign_only_if_another_is_on_record() {
        let reasons = |recorded: &str| {
            let mut third = report(3, None);
            third.member.as_mut().unwrap().incarnation = recorded.into();
            third.status.as_mut().unwrap().incarnation = "b".into();
            evaluate_reports(vec![report(1, Some(1)), report(2, Some(1)), third]).reasons
        };
        assert_eq!(reasons("a"), ["node 3 has another data directory than the cluster has on record"]);
        assert!(reasons("b").is_empty());
        assert!(reasons("").is_empty());
    }

    #[test]
    fn a_foreign_disk_gives_no_vote_and_no_alarm() {
        let mut third = report(3, None);
        third.member.as_mut().unwrap().incarnation = "a".into();
        third.status.as_mut().unwrap().alarms.push(Alarm { kind: "CORRUPT".into(), ..Default::default() });
        let health = evaluate_reports(vec![report(1, Some(1)), report(2, Some(1)), third.clone()]);
        assert_eq!((health.verdict(), health.alarms), (Verdict::Degraded, vec![]));
        let health = evaluate_reports(vec![report(1, Some(1)), unreachable_report(2), third]);
        assert_eq!((health.verdict(), health.voters_reachable), (Verdict::Unhealthy, 1));
    }

    #[test]
    fn an_empty_node_is_not_a_cluster() {
        let mut alone = report(1, None);
        alone.member.as_mut().unwrap().role = Role::Unspecified.into();
        let health = evaluate_reports(vec![alone]);
        assert_eq!(health.verdict(), Verdict::Unhealthy);
        assert_eq!(health.reasons, ["the cluster is not initialized"]);
    }
}

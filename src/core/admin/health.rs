//! Judges the health of a cluster. The verdict is a pure function of the members' own reports.

use std::collections::BTreeMap;
use std::fmt;

use roost_raft::system::AlarmKind;

use super::status::{is_voter, leading};
use crate::pb::admin::{Alarm, ClusterStatusResponse, HealthResponse, MemberReport, NodeState, NodeStatus, Verdict};
use crate::state::invariant;

/// A member further behind than this needs attention. At a usual load, that is more than a second of entries.
const HEALTHY_LAG_ENTRIES_MAX: u64 = 10_000;
/// A tenth of the shortest default election timeout. Slower syncs make leases and elections unreliable.
const HEALTHY_WAL_SYNC_US_MAX: u64 = 30_000;
const STARVED_PERCENT: u32 = 90;

/// Something that is wrong with the members. Its text is a reason of the verdict.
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
    /// CORRUPT, or an alarm of a later version.
    GraveAlarm(Alarm),
    OutOfSpace,
    ShortOfSpace(Alarm),
    Silent {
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
        own: String,
        expected: String,
    },
    Behind {
        node: u64,
        entries: u64,
    },
    /// A leader runs, but does not confirm the reads of this node.
    CutOff {
        node: u64,
    },
    /// Both answer operators, but `peer` does not answer the calls of `node`.
    Apart {
        node: u64,
        peer: u64,
    },
    SlowDisk {
        node: u64,
        sync_ms: u64,
        max_ms: u64,
    },
    Starved {
        node: u64,
        percent: u32,
    },
    BrokenInvariant(Alarm),
}

impl MemberFinding {
    /// Whether the cluster serves no writes.
    pub fn is_fatal(&self) -> bool {
        use MemberFinding::{GraveAlarm, NoLeader, NoMajority, OutOfSpace, Uninitialized};
        matches!(self, Uninitialized | NoMajority { .. } | NoLeader { .. } | GraveAlarm(_) | OutOfSpace)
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
            Self::GraveAlarm(alarm) | Self::ShortOfSpace(alarm) => {
                write!(f, "node {} raised {}: {}", alarm.node_id, alarm.kind, alarm.message)
            }
            Self::OutOfSpace => {
                f.write_str("the voters that have disk space are no majority; only essential writes are accepted")
            }
            Self::Silent { node, error } => write!(f, "node {node} does not answer: {error}"),
            Self::Removed { text, .. } => f.write_str(text),
            Self::Stopping { node } => write!(f, "node {node} is stopping or was stopped by an error"),
            Self::OtherCluster { node, own, expected } => {
                write!(f, "node {node} belongs to cluster {own}, not {expected}")
            }
            Self::Behind { node, entries } => write!(f, "node {node} is {entries} entries behind"),
            Self::CutOff { node } => write!(f, "node {node} does not follow the leader"),
            Self::Apart { node, peer } => write!(f, "node {node} does not reach node {peer}"),
            Self::SlowDisk { node, sync_ms, max_ms } => {
                write!(f, "node {node} syncs its log in {sync_ms} ms (p99); more than {max_ms} ms endangers its leases")
            }
            Self::Starved { node, percent } => write!(f, "node {node} waits for a processor {percent} % of the time"),
            Self::BrokenInvariant(alarm) => write!(f, "alarm {}: {}", alarm.kind, alarm.message),
        }
    }
}

/// Judges the cluster by the result of `ClusterStatus`.
pub fn judge(cluster: &ClusterStatusResponse) -> HealthResponse {
    let (found, voters) = (findings(cluster), voters(cluster));
    let reachable = voters.iter().filter(|report| report.status.is_some()).count();
    let verdict = match found.first() {
        Some(worst) if worst.is_fatal() => Verdict::Unhealthy,
        Some(_) => Verdict::Degraded,
        None => Verdict::Healthy,
    };
    HealthResponse {
        verdict: verdict.into(),
        reasons: found.iter().map(ToString::to_string).collect(),
        alarms: alarms_in_force(cluster),
        leader: leading(statuses(cluster)).map(|status| status.node_id),
        term: statuses(cluster).map(|status| status.term).max().unwrap_or(0),
        voters: u32::try_from(voters.len()).unwrap_or(u32::MAX),
        voters_reachable: u32::try_from(reachable).unwrap_or(u32::MAX),
    }
}

/// Returns what is wrong with the members. The fatal findings come first.
pub fn findings(cluster: &ClusterStatusResponse) -> Vec<MemberFinding> {
    let (leader, voters, alarms) = (leading(statuses(cluster)), voters(cluster), alarms_in_force(cluster));
    let reachable = voters.iter().filter(|report| report.status.is_some()).count();
    let mut found = Vec::new();
    if voters.is_empty() {
        found.push(MemberFinding::Uninitialized);
    } else if reachable * 2 <= voters.len() {
        found.push(MemberFinding::NoMajority { reachable, voters: voters.len() });
    }
    if leader.is_none() && !voters.is_empty() {
        let newest = statuses(cluster).max_by_key(|status| status.term);
        found.push(MemberFinding::NoLeader { last: newest.and_then(|status| status.leader) });
    }
    let (invariants, others): (Vec<_>, Vec<_>) = alarms.iter().partition(|alarm| alarm.kind == invariant::ALARM);
    let (short, grave): (Vec<_>, Vec<_>) = others.into_iter().partition(|alarm| is_about_space(alarm));
    found.extend(grave.into_iter().cloned().map(MemberFinding::GraveAlarm));
    if is_out_of_space(&voters, &short) {
        found.push(MemberFinding::OutOfSpace);
    }
    found.extend(short.into_iter().cloned().map(MemberFinding::ShortOfSpace));
    found.extend(cluster.reports.iter().flat_map(|report| complaints(report, leader)));
    // Any other finding about the members is the better explanation.
    if found.iter().all(|one| matches!(one, MemberFinding::SlowDisk { .. } | MemberFinding::Starved { .. })) {
        found.extend(statuses(cluster).find_map(apart));
    }
    found.extend(invariants.into_iter().cloned().map(MemberFinding::BrokenInvariant));
    found
}

fn apart(status: &NodeStatus) -> Option<MemberFinding> {
    Some(MemberFinding::Apart { node: status.node_id, peer: *status.vitals.as_ref()?.unreached.first()? })
}

fn statuses(cluster: &ClusterStatusResponse) -> impl Iterator<Item = &NodeStatus> + Clone {
    cluster.reports.iter().filter_map(|report| report.status.as_ref())
}

fn voters(cluster: &ClusterStatusResponse) -> Vec<&MemberReport> {
    cluster.reports.iter().filter(|report| counts(report)).collect()
}

fn alarms_in_force(cluster: &ClusterStatusResponse) -> Vec<Alarm> {
    let (leader, mut alarms) = (leading(statuses(cluster)), alarms(statuses(cluster)));
    // A member that is short of space stops following the log, and keeps alarms that have ended since.
    alarms.retain(|alarm| !is_about_space(alarm) || leader.is_none_or(|leader| has_alarm(leader, alarm)));
    alarms
}

fn is_about_space(alarm: &Alarm) -> bool {
    alarm.kind == AlarmKind::NoSpace.to_string()
}

fn has_alarm(status: &NodeStatus, alarm: &Alarm) -> bool {
    status.alarms.iter().any(|other| other.kind == alarm.kind && other.node_id == alarm.node_id)
}

/// Returns whether a voter is short of space, and those that answer and have space are no majority.
fn is_out_of_space(voters: &[&MemberReport], short: &[&Alarm]) -> bool {
    let is_short = |report: &MemberReport| {
        report.member.as_ref().is_some_and(|member| short.iter().any(|alarm| alarm.node_id == member.id))
    };
    let able = voters.iter().filter(|report| report.status.is_some() && !is_short(report));
    voters.iter().any(|report| is_short(report)) && able.count() * 2 <= voters.len()
}

fn counts(report: &MemberReport) -> bool {
    report.member.as_ref().is_some_and(is_voter)
}

/// Merges the alarms of all members. Alarms are replicated, but a lagging member may not have the newest yet.
fn alarms<'a>(statuses: impl Iterator<Item = &'a NodeStatus>) -> Vec<Alarm> {
    let all = statuses.flat_map(|status| &status.alarms);
    let distinct: BTreeMap<_, &Alarm> = all.map(|a| ((a.node_id, &a.kind, &a.command), a)).collect();
    distinct.into_values().cloned().collect()
}

/// Returns what needs attention at one member, although the cluster serves.
fn complaints(report: &MemberReport, leader: Option<&NodeStatus>) -> Vec<MemberFinding> {
    let node = report.member.as_ref().map_or(0, |member| member.id);
    let Some(status) = &report.status else {
        return vec![MemberFinding::Silent { node, error: report.error.clone() }];
    };
    let mut found = Vec::new();
    if status.state() == NodeState::Removed {
        return vec![MemberFinding::Removed { node, text: status.removed.clone() }];
    }
    if status.state() == NodeState::Shutdown {
        found.push(MemberFinding::Stopping { node });
    }
    if let Some(leader) = leader {
        if status.cluster_id != leader.cluster_id {
            let (own, expected) = (status.cluster_id.clone(), leader.cluster_id.clone());
            found.push(MemberFinding::OtherCluster { node, own, expected });
        }
        let entries = leader.committed_index.saturating_sub(status.applied_index);
        if entries > HEALTHY_LAG_ENTRIES_MAX {
            found.push(MemberFinding::Behind { node, entries });
        } else if node != leader.node_id && status.vitals.as_ref().is_some_and(|vitals| vitals.without_quorum) {
            found.push(MemberFinding::CutOff { node });
        }
    }
    found.extend(slowness(node, status));
    found
}

/// A thread that waits for a processor also returns late from a sync.
fn slowness(node: u64, status: &NodeStatus) -> Option<MemberFinding> {
    let vitals = status.vitals.clone().unwrap_or_default();
    let max_us = vitals.sync_limit_us.max(HEALTHY_WAL_SYNC_US_MAX);
    if status.wal_sync_p99_us <= max_us {
        return None;
    }
    if vitals.cpu_wait_percent >= STARVED_PERCENT && vitals.disk_wait_percent * 10 < vitals.cpu_wait_percent {
        return Some(MemberFinding::Starved { node, percent: vitals.cpu_wait_percent });
    }
    Some(MemberFinding::SlowDisk { node, sync_ms: status.wal_sync_p99_us / 1000, max_ms: max_us / 1000 })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pb::admin::{Member, Role};

    fn report(id: u64, leader: Option<u64>) -> MemberReport {
        let member = Member { id, role: Role::Voter.into(), ..Default::default() };
        let status =
            NodeStatus { node_id: id, term: 5, leader, applied_index: 90, committed_index: 90, ..Default::default() };
        MemberReport { member: Some(member), status: Some(status), ..Default::default() }
    }

    fn gone(id: u64) -> MemberReport {
        MemberReport { status: None, error: "refused".into(), ..report(id, None) }
    }

    fn judged(reports: Vec<MemberReport>) -> HealthResponse {
        judge(&ClusterStatusResponse { asked_node: 1, reports })
    }

    #[test]
    fn three_of_three_are_healthy() {
        let health = judged(vec![report(1, Some(1)), report(2, Some(1)), report(3, Some(1))]);
        assert_eq!((health.verdict(), health.leader, health.term), (Verdict::Healthy, Some(1), 5));
        assert!(health.reasons.is_empty());
    }

    #[test]
    fn one_down_is_degraded_and_two_are_unhealthy() {
        let health = judged(vec![report(1, Some(1)), report(2, Some(1)), gone(3)]);
        assert_eq!(health.verdict(), Verdict::Degraded);
        assert_eq!(health.reasons, ["node 3 does not answer: refused"]);
        let health = judged(vec![report(1, Some(1)), gone(2), gone(3)]);
        assert_eq!(health.verdict(), Verdict::Unhealthy);
        assert_eq!((health.voters, health.voters_reachable), (3, 1));
    }

    #[test]
    fn a_dead_leader_does_not_count() {
        let health = judged(vec![gone(1), report(2, Some(1)), report(3, Some(1))]);
        assert_eq!((health.verdict(), health.leader), (Verdict::Unhealthy, None));
        assert!(health.reasons[0].contains("node 1, the last known leader"), "{:?}", health.reasons);
    }

    #[test]
    fn a_former_leader_of_an_older_term_does_not_count() {
        let mut old = report(1, Some(1));
        old.status.as_mut().unwrap().term = 4;
        let health = judged(vec![old, report(2, Some(2)), report(3, Some(2))]);
        assert_eq!((health.leader, health.term), (Some(2), 5));
    }

    #[test]
    fn an_alarm_that_only_one_member_reports_is_listed_once() {
        let mut reports = vec![report(1, Some(1)), report(2, Some(1)), report(3, Some(1))];
        let alarm = Alarm { kind: "CORRUPT".into(), node_id: 3, ..Default::default() };
        for report in &mut reports[1..] {
            report.status.as_mut().unwrap().alarms.push(alarm.clone());
        }
        let health = judged(reports);
        assert_eq!((health.verdict(), health.alarms), (Verdict::Unhealthy, vec![alarm]));
    }

    #[test]
    fn full_disks_are_fatal_only_if_the_other_voters_are_no_majority() {
        let verdict = |short: &[u64], third: MemberReport| {
            let mut reports = vec![report(1, Some(1)), report(2, Some(1)), third];
            let alarm = |id: &u64| Alarm { kind: "NOSPACE".into(), node_id: *id, ..Default::default() };
            reports[0].status.as_mut().unwrap().alarms = short.iter().map(alarm).collect();
            judged(reports).verdict()
        };
        assert_eq!(verdict(&[2], report(3, Some(1))), Verdict::Degraded);
        assert_eq!(verdict(&[3], gone(3)), Verdict::Degraded);
        assert_eq!(verdict(&[2], gone(3)), Verdict::Unhealthy);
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
        let health = judged(reports);
        assert_eq!(health.verdict(), Verdict::Degraded);
        assert_eq!(health.reasons.len(), 1, "{:?}", health.reasons);
        assert!(health.reasons[0].contains("node 3 syncs its log in 40 ms"));
    }

    #[test]
    fn an_empty_node_is_not_a_cluster() {
        let mut alone = report(1, None);
        alone.member.as_mut().unwrap().role = Role::Unspecified.into();
        let health = judged(vec![alone]);
        assert_eq!(health.verdict(), Verdict::Unhealthy);
        assert_eq!(health.reasons, ["the cluster is not initialized"]);
    }
}

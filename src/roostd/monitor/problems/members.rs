//! Describes problems with Raft members. Every node detects these itself, without the leader.

use std::collections::BTreeMap;

use roost_admin::MemberFinding;
use roost_cluster::status::member_status;
use roost_state_machine::pb::admin::{Alarm, ClusterStatusResponse, MemberReport, Role};
use roost_state_machine::pb::monitor::Problem;

use super::draft::{ProblemDraft, degraded, join_list, sentence, unhealthy, with_period};
use super::{
    BROKEN_INVARIANT, CORRUPT_STATE, DISK_FULL, MEMBER_BEHIND, MEMBER_DOWN, MEMBER_FOREIGN, MEMBER_REMOVED, NO_LEADER,
    NO_QUORUM, SLOW_DISK, STARVED_CPU, UNINITIALIZED,
};

const CLUSTER: &str = "cluster";

/// One node's view of the Raft members.
pub struct MemberDiagnosis<'m> {
    pub cluster: &'m ClusterStatusResponse,
    /// When each member last responded.
    pub last_seen_ms: &'m BTreeMap<u64, u64>,
    /// Whether this node cannot get its linearizable reads confirmed by a leader.
    pub is_isolated: bool,
    /// How long a member must be unresponsive before an empty node may replace it. `None` with fixed node IDs.
    pub replace_after_ms: Option<u64>,
}

pub fn voters(cluster: &ClusterStatusResponse) -> impl Iterator<Item = &MemberReport> {
    cluster.reports.iter().filter(|report| report.member.as_ref().is_some_and(|member| member.role() == Role::Voter))
}

fn id(report: &MemberReport) -> u64 {
    report.member.as_ref().map_or(0, |member| member.id)
}

fn subject(node: u64) -> String {
    format!("node {node}")
}

fn format_size(bytes: u64) -> String {
    match bytes >> 20 {
        mib @ 0..10_240 => format!("{mib} MiB"),
        mib => format!("{} GiB", mib >> 10),
    }
}

impl MemberDiagnosis<'_> {
    pub fn problems(&self, findings: &[MemberFinding]) -> Vec<Problem> {
        let mut drafts: Vec<ProblemDraft> =
            findings.iter().filter_map(|finding| self.draft(finding, findings)).collect();
        let is_root_cause = |item: &MemberFinding| {
            use MemberFinding::{NoLeader, NoMajority, Uninitialized};
            matches!(item, Uninitialized | NoMajority { .. } | NoLeader { .. })
        };
        if self.is_isolated && !findings.iter().any(is_root_cause) {
            let node = self.cluster.asked_node;
            drafts.push(no_leader(&format!("The members answer, but no leader confirms the reads of node {node}.")));
        }
        drafts.extend(super::vitals::drafts(self.cluster, crate::monitor::finding::now_ms()));
        drafts.into_iter().map(ProblemDraft::build).collect()
    }

    /// Returns `None` for a finding that is part of another problem.
    fn draft(&self, finding: &MemberFinding, all: &[MemberFinding]) -> Option<ProblemDraft> {
        use MemberFinding::*;
        let lacks_quorum = all.iter().any(|item| matches!(item, NoMajority { .. }));
        let lacks_leader = lacks_quorum || all.iter().any(|item| matches!(item, NoLeader { .. }));
        let is_full = |node: u64| all.iter().any(|item| matches!(item, LowSpace(alarm) if alarm.node_id == node));
        let is_corrupt = |node: u64| all.iter().any(|item| matches!(item, FatalAlarm(alarm) if alarm.node_id == node));
        Some(match finding {
            Uninitialized => uninitialized(),
            NoMajority { reachable, voters } => self.no_quorum(*reachable, *voters),
            NoLeader { .. } | Unresponsive { .. } if lacks_quorum => return None,
            NoLeader { .. } => no_leader(&sentence(&finding.to_string())),
            FatalAlarm(alarm) => corrupt(alarm),
            OutOfSpace => return None,
            LowSpace(alarm) => self.disk_full(alarm.node_id, all.contains(&OutOfSpace)),
            Unresponsive { node, .. } | Stopping { node } if is_corrupt(*node) => return None,
            Unresponsive { node, error } => {
                self.member_down(*node, &format!("It does not answer at {}", with_period(error)))
            }
            Stopping { node } => self.member_down(*node, "It is stopping, or was stopped by an error."),
            Removed { node, text } => degraded(MEMBER_REMOVED, subject(*node))
                .title(format!("Roost {} was removed from the cluster, but still runs", self.name(*node)))
                .cause(sentence(text))
                .remedy("Stop it. To take it back, start it with an empty data directory, and add it as a member.")
                .command("member list"),
            OtherCluster { node, actual, expected } => self
                .foreign(*node, "belongs to another cluster")
                .cause(format!("Its data directory is that of cluster {actual}, and this is cluster {expected}.")),
            OtherDisk { node } if lacks_leader && *node != self.cluster.asked_node => self.disputed_disk(*node),
            OtherDisk { node } => self
                .foreign(*node, "has the wrong data directory")
                .cause("Its data directory was swapped, or a backup was restored on this node alone."),
            Lagging { node, .. } | Isolated { node } if is_full(*node) => return None,
            Isolated { node } if *node == self.cluster.asked_node => return None,
            Isolated { node } => self.partitioned(*node, "the leader"),
            PeerUnreachable { node, peer } => self.partitioned(*node, &self.name(*peer)),
            Lagging { node, entries } => degraded(MEMBER_BEHIND, subject(*node))
                .title(format!("Roost {} is behind the leader, so its calls are slow", self.name(*node)))
                .cause(format!("It has not applied the last {entries} Raft log entries."))
                .remedy("After a restart it catches up by itself. If the number grows, check its disk and network.")
                .command("status"),
            SlowDisk { node, sync_ms, max_ms } => degraded(SLOW_DISK, subject(*node))
                .title(format!("The disk of Roost {} is slow, which delays writes", self.name(*node)))
                .cause(format!("Its slowest syncs take {sync_ms} ms (p99). More than {max_ms} ms can cause elections."))
                .remedy("Stop other programs that write to this disk, or move the data directory to a faster one.")
                .command("status"),
            MemberFinding::CpuStarved { node, percent } => degraded(STARVED_CPU, subject(*node))
                .title(format!("Roost {} gets too little processor time, which delays all calls", self.name(*node)))
                .cause(format!("Threads of its machine or container wait for a processor {percent} % of the time."))
                .remedy("Stop other programs there, or give the node more processors.")
                .command("status"),
            BrokenInvariant(alarm) => broken_invariant(alarm),
        })
    }

    /// Without a leader, the record is the asked node's own, and that node may be the one with the wrong disk.
    fn disputed_disk(&self, node: u64) -> ProblemDraft {
        let local = self.name(self.cluster.asked_node);
        let other = self.name(node);
        degraded(MEMBER_FOREIGN, subject(node))
            .title(format!("Roost {other} has another data directory than {local} has on record"))
            .cause("One of the two has a swapped data directory, or was restored from a backup without the other.")
            .remedy(
                "Delete and replace no data directory: it may be the only good copy. Start the members that are \
                 down. A leader then shows which node is wrong.",
            )
            .command("status")
    }

    fn foreign(&self, node: u64, fault: &str) -> ProblemDraft {
        let if_lost = self.lost_disk_remedy(node);
        degraded(MEMBER_FOREIGN, subject(node))
            .title(format!("Roost {} {fault}, and takes no part", self.name(node)))
            .remedy(format!(
                "Stop no other node meanwhile. Start it with its own data directory; a restore keeps the old data \
                 in the folder `replaced-<time>`. {if_lost}"
            ))
            .command("status")
    }

    fn partitioned(&self, node: u64, other: &str) -> ProblemDraft {
        degraded(MEMBER_BEHIND, subject(node))
            .title(format!(
                "Roost {} is cut off from {other}, so one more failure may stop the cluster",
                self.name(node)
            ))
            .cause("Both run, but calls between their peer addresses fail.")
            .remedy("Read the logs of both, which name the cause. Stop no node meanwhile.")
            .command("status")
    }

    fn report(&self, node: u64) -> Option<&MemberReport> {
        self.cluster.reports.iter().find(|report| id(report) == node)
    }

    /// Returns "node 3", with its name if it has one.
    fn name(&self, node: u64) -> String {
        match self.report(node).and_then(|report| report.member.as_ref()).filter(|member| !member.name.is_empty()) {
            Some(member) => format!("node {node} ({})", member.name),
            None => subject(node),
        }
    }

    fn no_quorum(&self, reachable: usize, total: usize) -> ProblemDraft {
        let unreachable: Vec<&MemberReport> = voters(self.cluster).filter(|report| report.status.is_none()).collect();
        let describe = |report: &&MemberReport| {
            format!("Roost {} does not answer at {}", self.name(id(report)), with_period(&report.error))
        };
        let is_foreign = |report: &&MemberReport| report.status.is_some() && member_status(report).is_none();
        let foreign = voters(self.cluster).filter(is_foreign).map(|report| self.name(id(report)));
        let foreign = foreign.map(|name| format!("Roost {name} has another data directory than the one on record."));
        let causes: Vec<String> = unreachable.iter().map(describe).chain(foreign).collect();
        let majority = total / 2 + 1;
        let local = self.cluster.asked_node;
        let missing = majority.saturating_sub(reachable);
        // Quorum was lost at the last time when enough of the now unreachable voters still responded.
        let mut contacts: Vec<u64> =
            unreachable.iter().filter_map(|item| self.last_seen_ms.get(&id(item)).copied()).collect();
        contacts.sort_unstable();
        let since_ms = contacts.into_iter().rev().nth(missing.saturating_sub(1));
        let mut remedies = Vec::new();
        if !unreachable.is_empty() {
            let nodes = join_list(unreachable.iter().map(|report| subject(id(report))));
            remedies.push(format!(
                "Start roostd again on {nodes}; the cluster continues by itself when {missing} more can be reached. \
                 If roostd runs there, repair the network to node {local}."
            ));
        }
        if causes.len() > unreachable.len() {
            remedies.push(format!(
                "Start each node with its own data directory. Compare the `roostctl status` of all nodes first: the \
                 record of node {local} may be the wrong one."
            ));
        }
        unhealthy(NO_QUORUM, CLUSTER)
            .title(format!(
                "No quorum: only {reachable} of {total} Roost nodes can be reached, so reads and writes fail"
            ))
            .cause(format!("{} The cluster needs {majority} nodes.", causes.join(" ")))
            .remedy(format!(
                "{} Only if those disks are permanently lost, stop all nodes and run `roostctl cluster recover` on a \
                 survivor, which may lack the latest changes.",
                remedies.join(" ")
            ))
            .since(since_ms)
            .command("status")
    }

    fn member_down(&self, node: u64, cause: &str) -> ProblemDraft {
        let working = voters(self.cluster).filter_map(member_status).count();
        let effect = if working == voters(self.cluster).count() / 2 + 1 {
            "one more failure stops the cluster"
        } else {
            "the others continue"
        };
        let if_lost = self.lost_disk_remedy(node);
        degraded(MEMBER_DOWN, subject(node))
            .title(format!("Roost {} is down; {effect}", self.name(node)))
            .cause(cause)
            .remedy(format!(
                "Start roostd again on node {node}, or repair the network to it; its log says why it ended. {if_lost}"
            ))
            .since(self.last_seen_ms.get(&node).copied())
            .command("status")
    }

    fn lost_disk_remedy(&self, node: u64) -> String {
        match self.replace_after_ms {
            Some(ms) => format!(
                "If its disk is lost, start it with an empty data directory. If you have done that, wait: it takes \
                 this member's place after {} s of silence.",
                ms.div_ceil(1000)
            ),
            None => format!(
                "If its disk is lost, its id cannot return: start an empty node with an unused node.id and without \
                 cluster.initial_members, and run `roostctl member replace {node} NEW_ID` with its addresses."
            ),
        }
    }

    fn disk_full(&self, node: u64, rejects_writes: bool) -> ProblemDraft {
        let (draft, effect) = if rejects_writes {
            (unhealthy(DISK_FULL, subject(node)), "the cluster rejects writes")
        } else {
            (degraded(DISK_FULL, subject(node)), "it has withdrawn while the others continue")
        };
        let disk = self.report(node).and_then(|report| report.status.as_ref()?.disk.as_ref());
        let (cause, goal) = match disk {
            Some(disk) => {
                let free = format_size(disk.free_bytes);
                let min_free = format_size(disk.min_free_bytes);
                let cause = format!(
                    "Only {free} are free at {}; it needs {min_free} (storage.min_free_bytes).",
                    disk.directory
                );
                (cause, format!("{} are", format_size(disk.ample_bytes)))
            }
            None => ("It has raised the alarm NOSPACE.".to_owned(), "1.5 times storage.min_free_bytes is".to_owned()),
        };
        draft
            .title(format!("The disk of Roost {} is nearly full, so {effect}", self.name(node)))
            .cause(cause)
            .remedy(format!(
                "Enlarge that disk, or delete other programs' files from it, until {goal} free. The node then \
                 catches up and ends the alarm by itself, without a restart. Delete none of Roost's files."
            ))
            .command("alarm list")
    }
}

fn uninitialized() -> ProblemDraft {
    unhealthy(UNINITIALIZED, CLUSTER)
        .title("This node belongs to no cluster yet, so it serves no calls")
        .cause("It has no members: no cluster was founded, and none has added it.")
        .remedy("Start all nodes that its configuration lists, or add it to a running cluster as a member.")
        .command("status")
}

fn no_leader(cause: &str) -> ProblemDraft {
    unhealthy(NO_LEADER, CLUSTER)
        .title("No leader can be reached, so reads and writes wait or fail")
        .cause(cause)
        .remedy("An election takes about a second. If this lasts, check that the nodes reach each other's peer ports.")
        .command("status")
}

fn corrupt(alarm: &Alarm) -> ProblemDraft {
    let (owner, remedy) = match alarm.node_id {
        0 => ("the cluster".to_owned(), "Keep the nodes' disks and logs for a report, and restore a backup."),
        node => (subject(node), "Replace that node with one that has an empty data directory. Then clear the alarm."),
    };
    unhealthy(CORRUPT_STATE, format!("{} of {owner}", alarm.kind))
        .title(format!("The stored state of {owner} is damaged"))
        .cause(format!("Alarm {}: {}", alarm.kind, with_period(&alarm.message)))
        .remedy(remedy)
        .command("alarm list")
        .command("state hash")
}

fn broken_invariant(alarm: &Alarm) -> ProblemDraft {
    degraded(BROKEN_INVARIANT, &alarm.command)
        .title(format!("A command ({}) met rows that contradict each other, and was rejected", alarm.command))
        .cause(&alarm.message)
        .remedy("This is a bug of Roost. Report it with the output of `doctor` and a bundle, then clear the alarm.")
        .command("doctor")
        .command("debug bundle")
        .command("alarm disarm --kind invariant")
}

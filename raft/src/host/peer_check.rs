//! Every second, a node asks the other members for their identity and their record of this node (the `your_*` fields).
//! This is how it learns that its disk or its cluster has been superseded. A restarted node checks before it votes. A
//! cluster's lineage holds a random epoch, which tells restores of one backup apart, and the clusters it was restored
//! from.
//!
//! A single member's reply stops a node only if it is proof: a cluster restored from this one has elected a leader, or
//! this node lacks entries that it has acknowledged. Any other claim needs a majority.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use super::elections::Elections;
use super::node::RaftNode;
use crate::codec;
use crate::lineage::{self, Ancestor, Lineage};
use crate::machine::Machine;
use crate::network::proto::{HelloReply, HelloRequest};
use crate::types::NodeId;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// This node's own state, read after the replies have arrived.
struct LocalInfo {
    cluster: Ancestor,
    /// The disk was restored and has no epoch yet, so it is indistinguishable from earlier restores of its backup.
    awaits_lineage: bool,
    lineage: Option<Lineage>,
    /// The random id of this node's disk.
    incarnation: u64,
    term: u64,
    log_len: u64,
}

/// The reply that was received from a member's address.
struct PeerReport {
    node: NodeId,
    is_voter: bool,
    /// The peer and this node have applied different entries at some index.
    has_conflict: bool,
    reply: HelloReply,
}

/// Why a node must stop.
#[derive(Debug, PartialEq, Eq)]
enum StopReason {
    /// A cluster that was restored or recovered from this one is running at the given member's address.
    Descendant(NodeId),
    /// A majority of voters belongs to another restore.
    Sibling,
    /// A majority of voters has recorded a different disk for this node.
    OtherDisk,
    /// A majority of voters has applied entries that differ from this node's.
    Forked,
    /// This node lacks entries that it has acknowledged to the given member.
    RolledBack(NodeId),
}

/// Whether any member has a different entry at the compared index.
enum LogComparison {
    Agreed,
    Disputed,
}

impl PeerReport {
    fn lineage(&self) -> Option<Lineage> {
        codec::decode(&self.reply.lineage).ok()
    }

    fn ids_match(&self, local: &LocalInfo) -> bool {
        self.reply.node_id == self.node && self.reply.cluster_id == local.cluster.cluster.to_string()
    }

    fn is_sibling_of(&self, local: &LocalInfo) -> bool {
        self.ids_match(local) && lineage::epochs_differ(self.lineage().map(|remote| remote.epoch), local.cluster.epoch)
    }

    /// Restores have different ids if their backups or their removals of access differ.
    fn is_other_restore(&self, local: &LocalInfo) -> bool {
        let Some(own) = local.lineage.as_ref().filter(|own| own.is_restored) else { return false };
        let epoch = self.lineage().map(|remote| remote.epoch);
        let is_ancestor = own.ancestors.iter().any(|ancestor| {
            ancestor.cluster.to_string() == self.reply.cluster_id && !lineage::epochs_differ(ancestor.epoch, epoch)
        });
        let has_other_id = self.reply.node_id == self.node && !self.ids_match(local) && !is_ancestor;
        has_other_id && self.lineage().is_some_and(|remote| remote.is_restored)
    }

    fn descends_from(&self, local: &LocalInfo) -> bool {
        self.lineage().is_some_and(|remote| remote.descends_from(local.cluster))
    }

    fn has_forked_from(&self, local: &LocalInfo) -> bool {
        self.ids_match(local) && self.has_conflict
    }

    fn expects_other_disk(&self, local: &LocalInfo) -> bool {
        let recorded = &self.reply.your_incarnation;
        // A node that was removed before it announced itself is recorded with incarnation 0.
        self.ids_match(local)
            && !recorded.trim_start_matches('0').is_empty()
            && *recorded != format!("{:016x}", local.incarnation)
    }

    /// A later leader may have truncated the log, so only an acknowledgement in this node's term or later counts.
    fn shows_lost_entries(&self, local: &LocalInfo) -> bool {
        let is_member = self.ids_match(local) && !self.is_sibling_of(local) && !self.expects_other_disk(local);
        is_member && self.reply.your_term >= local.term && self.reply.your_entries > local.log_len
    }
}

fn find_stop_reason(local: &LocalInfo, reports: &[PeerReport], voters: usize) -> Option<StopReason> {
    let majority = |predicate: fn(&PeerReport, &LocalInfo) -> bool| {
        reports.iter().filter(|report| report.is_voter && predicate(report, local)).count() > voters / 2
    };
    let descendant = reports.iter().find(|report| report.is_voter && report.descends_from(local));
    if let Some(descendant) = descendant.filter(|_| !local.awaits_lineage || majority(PeerReport::descends_from)) {
        return Some(StopReason::Descendant(descendant.node));
    }
    if majority(|report, local| report.is_sibling_of(local) || report.is_other_restore(local)) {
        return Some(StopReason::Sibling);
    }
    if majority(PeerReport::expects_other_disk) {
        return Some(StopReason::OtherDisk);
    }
    if majority(PeerReport::has_forked_from) {
        return Some(StopReason::Forked);
    }
    reports.iter().find(|report| report.shows_lost_entries(local)).map(|leader| StopReason::RolledBack(leader.node))
}

/// The task that compares this node with what its peers know of it.
pub(super) struct PeerCheck<M: Machine> {
    node: Arc<RaftNode<M>>,
    elections: Arc<Elections<M>>,
}

pub(super) async fn run<M: Machine>(check: PeerCheck<M>) {
    // Wait for a round trip to Raft, which publishes the membership before it responds.
    let _ = check.node.raft.is_initialized().await;
    // The compared index lags by one round, because a newly reachable leader may append its entries to a forked log.
    let mut compared_index = check.node.applied_index_or_zero();
    while check.node.failure().borrow().is_none() {
        let applied_index = check.node.applied_index_or_zero();
        match check.check_peers(compared_index).await {
            Ok(LogComparison::Agreed) => compared_index = applied_index,
            Ok(LogComparison::Disputed) => {}
            Err(error) => tracing::debug!(%error, "could not judge the answers of the members"),
        }
        check.elections.mark_peers_checked();
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

impl<M: Machine> PeerCheck<M> {
    pub fn new(node: &Arc<RaftNode<M>>, elections: &Arc<Elections<M>>) -> Self {
        PeerCheck { node: node.clone(), elections: elections.clone() }
    }

    async fn check_peers(&self, applied_index: u64) -> io::Result<LogComparison> {
        let members = self.node.members().into_iter().map(|(node, _)| node);
        let replies =
            self.node.send_hello(members, HelloRequest { applied_index, address: self.node.local_address() }).await;
        self.node.find_moved_members(&replies).await;
        let Some(local) = self.local_info()? else { return Ok(LogComparison::Agreed) };
        let voters = self.node.voters();
        let report = |(node, reply)| {
            let has_conflict = self.node.conflicts_with(&reply)?;
            Ok(PeerReport { node, is_voter: voters.contains(&node), has_conflict, reply })
        };
        let reports = replies.into_iter().map(report).collect::<io::Result<Vec<_>>>()?;
        match find_stop_reason(&local, &reports, voters.len()) {
            None => {}
            Some(StopReason::Descendant(node)) => self.node.fence(&format!(
                "a cluster that was restored or recovered from this one runs at the address of node {node}"
            )),
            Some(StopReason::Sibling) => self.node.fence("most voters belong to another restore"),
            Some(StopReason::Forked) => self.node.fence(
                "most voters have executed other entries than this node. One of them has returned from an earlier copy \
                 of its disk, and only this one may have some acknowledged writes",
            ),
            Some(StopReason::OtherDisk) => {
                self.node.mark_disk_unusable(
                    "most voters have another disk on record for this node: it was wiped or swapped",
                );
            }
            Some(StopReason::RolledBack(node)) => self.node.mark_disk_unusable(&format!(
                "it lacks entries that this node has acknowledged to node {node}, so it is an earlier copy"
            )),
        }
        let is_disputed = reports.iter().any(|report| report.has_forked_from(&local));
        Ok(if is_disputed { LogComparison::Disputed } else { LogComparison::Agreed })
    }

    fn local_info(&self) -> io::Result<Option<LocalInfo>> {
        let Some(cluster) = self.node.cluster_id() else { return Ok(None) };
        let lineage = self.node.lineage()?;
        let epoch = lineage.as_ref().map(|local| local.epoch);
        let last = self.node.log.last().max(*self.node.shared.applied.borrow());
        // Read the term after the log, because a vote is stored before its leader truncates the log.
        let term = self.node.log.term();
        let entries = last.map_or(0, |last| last.index() + 1);
        let cluster = Ancestor { cluster, epoch };
        let awaits_lineage = self.node.awaits_lineage()?;
        Ok(Some(LocalInfo {
            cluster,
            awaits_lineage,
            lineage,
            incarnation: self.node.identity.incarnation,
            term,
            log_len: entries,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::marker::ClusterId;

    const LOCAL: LocalInfo = LocalInfo {
        cluster: Ancestor { cluster: ClusterId(7), epoch: Some(1) },
        awaits_lineage: false,
        lineage: None,
        incarnation: 5,
        term: 3,
        log_len: 100,
    };

    fn report(node: NodeId, cluster: u128, epoch: u64, ancestors: &[Ancestor]) -> PeerReport {
        let lineage =
            codec::encode(&Lineage { epoch, is_restored: true, ancestors: ancestors.to_vec() }).unwrap().into();
        let cluster_id = ClusterId(cluster).to_string();
        PeerReport {
            node,
            is_voter: true,
            has_conflict: false,
            reply: HelloReply { node_id: node, cluster_id, lineage, ..Default::default() },
        }
    }

    fn member_report(node: NodeId, change: impl Fn(&mut HelloReply)) -> PeerReport {
        let mut report = report(node, 7, 1, &[]);
        change(&mut report.reply);
        report
    }

    #[test]
    fn one_descendant_suffices_unless_its_ancestor_has_another_epoch() {
        assert_eq!(find_stop_reason(&LOCAL, &[report(2, 8, 2, &[LOCAL.cluster])], 3), Some(StopReason::Descendant(2)));
        let other_epoch = Ancestor { epoch: Some(9), ..LOCAL.cluster };
        assert_eq!(find_stop_reason(&LOCAL, &[report(2, 8, 2, &[other_epoch]), report(3, 8, 2, &[])], 3), None);
    }

    #[test]
    fn a_fresh_restore_does_not_yield_to_one_descendant_of_an_earlier_one() {
        let fresh = LocalInfo { cluster: Ancestor { epoch: None, ..LOCAL.cluster }, awaits_lineage: true, ..LOCAL };
        let descendant = |node| report(node, 8, 2, &[LOCAL.cluster]);
        assert_eq!(find_stop_reason(&fresh, &[descendant(3)], 3), None);
        assert_eq!(find_stop_reason(&fresh, &[descendant(2), descendant(3)], 3), Some(StopReason::Descendant(2)));
    }

    #[test]
    fn a_restore_yields_to_most_voters_of_another_one_unless_that_is_its_ancestor() {
        let ancestors = vec![Ancestor { cluster: ClusterId(6), epoch: Some(2) }];
        let restored = LocalInfo { lineage: Some(Lineage { epoch: 1, is_restored: true, ancestors }), ..LOCAL };
        let voters_of = |cluster| [report(2, cluster, 2, &[]), report(3, cluster, 2, &[])];
        assert_eq!(find_stop_reason(&restored, &voters_of(8), 3), Some(StopReason::Sibling));
        assert_eq!(find_stop_reason(&restored, &voters_of(8), 5), None);
        assert_eq!(find_stop_reason(&restored, &voters_of(6), 3), None);
        let other_epoch = [report(2, 6, 9, &[]), report(3, 6, 9, &[])];
        assert_eq!(find_stop_reason(&restored, &other_epoch, 3), Some(StopReason::Sibling));
    }

    #[test]
    fn of_two_histories_the_minority_stops() {
        let forked = |node| PeerReport { has_conflict: true, ..member_report(node, |_| {}) };
        assert_eq!(find_stop_reason(&LOCAL, &[forked(2), member_report(3, |_| {})], 3), None);
        assert_eq!(find_stop_reason(&LOCAL, &[forked(2), forked(3)], 3), Some(StopReason::Forked));
    }

    #[test]
    fn claims_without_a_proof_need_most_voters() {
        let sibling = |node| report(node, 7, 2, &[]);
        assert_eq!(find_stop_reason(&LOCAL, &[sibling(2)], 3), None);
        assert_eq!(find_stop_reason(&LOCAL, &[sibling(2), PeerReport { is_voter: false, ..sibling(4) }], 3), None);
        assert_eq!(find_stop_reason(&LOCAL, &[sibling(2), sibling(3)], 3), Some(StopReason::Sibling));

        let other_disk = |node| member_report(node, |reply| reply.your_incarnation = format!("{:016x}", 6));
        assert_eq!(find_stop_reason(&LOCAL, &[other_disk(2)], 3), None);
        assert_eq!(find_stop_reason(&LOCAL, &[other_disk(2), other_disk(3)], 3), Some(StopReason::OtherDisk));
    }

    #[test]
    fn only_a_current_acknowledgement_shows_a_rollback() {
        let leader = |term, entries| {
            [member_report(2, |reply| {
                reply.your_term = term;
                reply.your_entries = entries;
            })]
        };
        assert_eq!(find_stop_reason(&LOCAL, &leader(3, 100), 3), None);
        assert_eq!(find_stop_reason(&LOCAL, &leader(2, 500), 3), None);
        assert_eq!(find_stop_reason(&LOCAL, &leader(3, 101), 3), Some(StopReason::RolledBack(2)));
    }
}

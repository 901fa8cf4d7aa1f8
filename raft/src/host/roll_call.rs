//! Every second a node asks the other members who they are, and what they have on record about it. This is the one
//! place where it learns that its disk or its cluster has been superseded. A restarted node asks before it votes.
//!
//! One member's word stops a node only if it proves something: that a descendant has had a leader, or that this node
//! has acknowledged entries that it lacks. Other claims need a majority.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::join_all;

use super::start::HostCore;
use crate::codec;
use crate::lineage::{self, Ancestor, LINEAGE_SINCE, Lineage};
use crate::machine::Machine;
use crate::network::proto::{HelloReply, HelloRequest};
use crate::random;
use crate::system::SystemCommand;
use crate::types::NodeId;

const PERIOD: Duration = Duration::from_secs(1);

/// What a node knows about itself after the answers have arrived.
struct OwnFacts {
    cluster: Ancestor,
    /// It was restored, and has not seen a leader yet. So its id is also that of earlier restores of its backup.
    awaits_lineage: bool,
    disk: u64,
    term: u64,
    entries: u64,
}

/// The answer from the address of a member.
struct RollAnswer {
    node: NodeId,
    is_voter: bool,
    /// It has executed another entry than this node at some index.
    contradicts: bool,
    reply: HelloReply,
}

/// Why a node must stop.
#[derive(Debug, PartialEq, Eq)]
enum Dismissal {
    /// A cluster that was made from this one runs at the address of this member.
    Descendant(NodeId),
    /// Most voters belong to another restore of the same backup.
    Sibling,
    /// Most voters have another disk on record for this node.
    OtherDisk,
    /// Most voters have executed other entries than this node.
    Forked,
    /// This node has acknowledged more entries to this member than it has.
    RolledBack(NodeId),
}

/// Whether any member has another entry at the compared index.
enum LogComparison {
    Agreed,
    Disputed,
}

impl RollAnswer {
    fn lineage(&self) -> Option<Lineage> {
        codec::decode(&self.reply.lineage).ok()
    }

    fn has_id_of(&self, own: &OwnFacts) -> bool {
        self.reply.node_id == self.node && self.reply.cluster_id == own.cluster.cluster.to_string()
    }

    fn is_sibling_of(&self, own: &OwnFacts) -> bool {
        self.has_id_of(own) && lineage::are_distinct(self.lineage().map(|theirs| theirs.epoch), own.cluster.epoch)
    }

    fn descends_from(&self, own: &OwnFacts) -> bool {
        self.lineage().is_some_and(|theirs| theirs.descends_from(own.cluster))
    }

    fn has_forked_from(&self, own: &OwnFacts) -> bool {
        self.has_id_of(own) && self.contradicts
    }

    fn knows_other_disk(&self, own: &OwnFacts) -> bool {
        let known = &self.reply.your_incarnation;
        // A node that was removed before its announcement is on record with the disk 0.
        self.has_id_of(own) && !known.trim_start_matches('0').is_empty() && *known != format!("{:016x}", own.disk)
    }

    /// A later leader may have cut the log, so only an acknowledgement of this node's term or a later one counts.
    fn misses_entries(&self, own: &OwnFacts) -> bool {
        let is_fellow = self.has_id_of(own) && !self.is_sibling_of(own) && !self.knows_other_disk(own);
        is_fellow && self.reply.your_term >= own.term && self.reply.your_entries > own.entries
    }
}

fn judge(own: &OwnFacts, answers: &[RollAnswer], voters: usize) -> Option<Dismissal> {
    let most_say = |says: fn(&RollAnswer, &OwnFacts) -> bool| {
        answers.iter().filter(|answer| answer.is_voter && says(answer, own)).count() > voters / 2
    };
    let descendant = answers.iter().find(|answer| answer.is_voter && answer.descends_from(own));
    if let Some(descendant) = descendant.filter(|_| !own.awaits_lineage || most_say(RollAnswer::descends_from)) {
        return Some(Dismissal::Descendant(descendant.node));
    }
    if most_say(RollAnswer::is_sibling_of) {
        return Some(Dismissal::Sibling);
    }
    if most_say(RollAnswer::knows_other_disk) {
        return Some(Dismissal::OtherDisk);
    }
    if most_say(RollAnswer::has_forked_from) {
        return Some(Dismissal::Forked);
    }
    answers.iter().find(|answer| answer.misses_entries(own)).map(|leader| Dismissal::RolledBack(leader.node))
}

pub(super) async fn run<M: Machine>(core: Arc<HostCore<M>>) {
    // Raft publishes the members before it answers.
    let _ = core.raft.is_initialized().await;
    // It lags by a round, because a leader that comes within reach may add its own entries to a log that has forked.
    let mut compared_index = core.applied_index_or_zero();
    while core.failure().borrow().is_none() {
        let applied_index = core.applied_index_or_zero();
        match core.call_roll(compared_index).await {
            Ok(LogComparison::Agreed) => compared_index = applied_index,
            Ok(LogComparison::Disputed) => {}
            Err(error) => tracing::debug!(%error, "could not judge the answers of the members"),
        }
        if !core.has_called_roll.swap(true, Ordering::AcqRel) {
            core.allow_elections();
        }
        tokio::time::sleep(PERIOD).await;
    }
}

impl<M: Machine> HostCore<M> {
    /// Returns the identity of the cluster, once it has one.
    pub fn lineage(&self) -> io::Result<Option<Lineage>> {
        Lineage::read(&self.view()?)
    }

    /// Whether this disk was restored, and its cluster will have a lineage soon.
    pub fn awaits_lineage(&self) -> io::Result<bool> {
        let is_restored = lineage::inherited(self.shared.engine.as_ref())?.is_some();
        Ok(is_restored && self.config.offered_version::<M>() >= LINEAGE_SINCE && self.lineage()?.is_none())
    }

    /// Gives the cluster its lineage, if this node leads and it has none.
    pub(super) async fn record_lineage(&self) -> io::Result<()> {
        let may_record = self.leadership.borrow().is_self && self.shared.system().apply_version >= LINEAGE_SINCE;
        if may_record && self.lineage()?.is_none() {
            let inherited = lineage::inherited(self.shared.engine.as_ref())?;
            let (epoch, is_restored, ancestors) =
                (random::number(), inherited.is_some(), inherited.unwrap_or_default());
            self.try_submit(&SystemCommand::RecordLineage(Lineage { epoch, is_restored, ancestors })).await;
        }
        Ok(())
    }

    /// Asks these members at once. Returns the answers from their addresses, which may be those of other nodes.
    pub(super) async fn ask_members(&self, nodes: impl Iterator<Item = NodeId>) -> BTreeMap<NodeId, HelloReply> {
        self.send_hello(nodes, HelloRequest::default()).await
    }

    async fn send_hello(
        &self,
        nodes: impl Iterator<Item = NodeId>,
        request: HelloRequest,
    ) -> BTreeMap<NodeId, HelloReply> {
        let ask = async |node| {
            let client = self.transport.client(node, &self.member(node)?);
            let mut rpc = client.rpc().ok()?;
            let asked = tokio::time::timeout(self.config.lease(), rpc.hello(client.sign(request.clone())));
            let answer = asked.await.inspect_err(|_| client.reconnect()).ok()?;
            Some((node, answer.ok()?.into_inner()))
        };
        join_all(nodes.filter(|node| *node != self.node_id()).map(ask)).await.into_iter().flatten().collect()
    }

    async fn call_roll(&self, applied_index: u64) -> io::Result<LogComparison> {
        let members = self.members().into_iter().map(|(node, _)| node);
        let replies = self.send_hello(members, HelloRequest { applied_index, address: self.own_address() }).await;
        self.find_moved_members(&replies).await;
        let Some(own) = self.own_facts()? else { return Ok(LogComparison::Agreed) };
        let voters = self.voters();
        let answer = |(node, reply)| {
            let contradicts = self.is_contradicted_by(&reply)?;
            Ok(RollAnswer { node, is_voter: voters.contains(&node), contradicts, reply })
        };
        let answers = replies.into_iter().map(answer).collect::<io::Result<Vec<_>>>()?;
        match judge(&own, &answers, voters.len()) {
            None => {}
            Some(Dismissal::Descendant(node)) => self.fence(&format!(
                "a cluster that was restored or recovered from this one runs at the address of node {node}"
            )),
            Some(Dismissal::Sibling) => self.fence("most voters belong to another restore of the same backup"),
            Some(Dismissal::Forked) => self.fence(
                "most voters have executed other entries than this node. One of them has returned from an earlier copy \
                 of its disk, and only this one may have some acknowledged writes",
            ),
            Some(Dismissal::OtherDisk) => {
                self.condemn("most voters have another disk on record for this node: it was wiped or swapped");
            }
            Some(Dismissal::RolledBack(node)) => self.condemn(&format!(
                "it lacks entries that this node has acknowledged to node {node}, so it is an earlier copy"
            )),
        }
        let is_disputed = answers.iter().any(|answer| answer.has_forked_from(&own));
        Ok(if is_disputed { LogComparison::Disputed } else { LogComparison::Agreed })
    }

    fn own_facts(&self) -> io::Result<Option<OwnFacts>> {
        let Some(cluster) = self.cluster_id() else { return Ok(None) };
        let epoch = self.lineage()?.map(|own| own.epoch);
        let last = self.log.last().max(*self.shared.applied.borrow());
        // Read after the log, because a vote is stored before its leader cuts the log.
        let term = self.log.term();
        let entries = last.map_or(0, |last| last.index() + 1);
        let (cluster, awaits_lineage) = (Ancestor { cluster, epoch }, self.awaits_lineage()?);
        Ok(Some(OwnFacts { cluster, awaits_lineage, disk: self.identity.incarnation, term, entries }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::marker::ClusterId;

    const OWN: OwnFacts = OwnFacts {
        cluster: Ancestor { cluster: ClusterId(7), epoch: Some(1) },
        awaits_lineage: false,
        disk: 5,
        term: 3,
        entries: 100,
    };

    fn answer(node: NodeId, cluster: u128, epoch: u64, ancestors: &[Ancestor]) -> RollAnswer {
        let lineage =
            codec::encode(&Lineage { epoch, is_restored: true, ancestors: ancestors.to_vec() }).unwrap().into();
        let cluster_id = ClusterId(cluster).to_string();
        RollAnswer {
            node,
            is_voter: true,
            contradicts: false,
            reply: HelloReply { node_id: node, cluster_id, lineage, ..Default::default() },
        }
    }

    fn fellow(node: NodeId, change: impl Fn(&mut HelloReply)) -> RollAnswer {
        let mut answer = answer(node, 7, 1, &[]);
        change(&mut answer.reply);
        answer
    }

    #[test]
    fn one_descendant_is_enough_but_not_that_of_a_namesake() {
        assert_eq!(judge(&OWN, &[answer(2, 8, 2, &[OWN.cluster])], 3), Some(Dismissal::Descendant(2)));
        let namesake = Ancestor { epoch: Some(9), ..OWN.cluster };
        assert_eq!(judge(&OWN, &[answer(2, 8, 2, &[namesake]), answer(3, 8, 2, &[])], 3), None);
    }

    #[test]
    fn a_fresh_restore_does_not_yield_to_one_descendant_of_an_earlier_one() {
        let fresh = OwnFacts { cluster: Ancestor { epoch: None, ..OWN.cluster }, awaits_lineage: true, ..OWN };
        let descendant = |node| answer(node, 8, 2, &[OWN.cluster]);
        assert_eq!(judge(&fresh, &[descendant(3)], 3), None);
        assert_eq!(judge(&fresh, &[descendant(2), descendant(3)], 3), Some(Dismissal::Descendant(2)));
    }

    #[test]
    fn of_two_histories_the_minority_stops() {
        let forked = |node| RollAnswer { contradicts: true, ..fellow(node, |_| {}) };
        assert_eq!(judge(&OWN, &[forked(2), fellow(3, |_| {})], 3), None);
        assert_eq!(judge(&OWN, &[forked(2), forked(3)], 3), Some(Dismissal::Forked));
    }

    #[test]
    fn claims_without_a_proof_need_most_voters() {
        let sibling = |node| answer(node, 7, 2, &[]);
        assert_eq!(judge(&OWN, &[sibling(2)], 3), None);
        assert_eq!(judge(&OWN, &[sibling(2), RollAnswer { is_voter: false, ..sibling(4) }], 3), None);
        assert_eq!(judge(&OWN, &[sibling(2), sibling(3)], 3), Some(Dismissal::Sibling));

        let accuser = |node| fellow(node, |reply| reply.your_incarnation = format!("{:016x}", 6));
        assert_eq!(judge(&OWN, &[accuser(2)], 3), None);
        assert_eq!(judge(&OWN, &[accuser(2), accuser(3)], 3), Some(Dismissal::OtherDisk));
    }

    #[test]
    fn only_a_current_acknowledgement_shows_a_rollback() {
        let leader = |term, entries| {
            [fellow(2, |reply| {
                reply.your_term = term;
                reply.your_entries = entries;
            })]
        };
        assert_eq!(judge(&OWN, &leader(3, 100), 3), None);
        assert_eq!(judge(&OWN, &leader(2, 500), 3), None);
        assert_eq!(judge(&OWN, &leader(3, 101), 3), Some(Dismissal::RolledBack(2)));
    }
}

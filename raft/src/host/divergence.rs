//! Notices members whose logs contradict entries that this node has executed.
//!
//! Raft rules that out while all disks keep what they have acknowledged. It happens when a voter returns from an
//! earlier copy of its disk, and elects a leader with one that was behind. It has also forgotten its vote, so one term
//! may then have two leaders, and only the contents of their entries differ.

use std::io;

use super::start::HostCore;
use crate::machine::Machine;
use crate::network::proto::HelloReply;
use crate::types::{LogId, Vote};

/// Whether two entries cannot be in one log, in which terms only grow with the index.
fn contradict(one: LogId, other: LogId) -> bool {
    let term = |id: LogId| **id.committed_leader_id();
    (one.index() <= other.index() && term(one) > term(other))
        || (one.index() >= other.index() && term(one) < term(other))
}

fn are_rival_leaders(one: &Vote, other: &Vote) -> bool {
    let [one_id, other_id] = [&one.leader_id, &other.leader_id];
    one.committed && other.committed && one_id.term == other_id.term && one_id.voted_for != other_id.voted_for
}

impl<M: Machine> HostCore<M> {
    pub(crate) fn applied_index_or_zero(&self) -> u64 {
        self.shared.applied.borrow().map_or(0, |applied| applied.index())
    }

    /// Returns a digest of the term and the command at this index, if the log still has the entry.
    pub(crate) fn entry_digest(&self, index: u64) -> io::Result<Option<blake3::Hash>> {
        let Some(entry) = self.log.entries(index, index.saturating_add(1))?.pop() else { return Ok(None) };
        let mut hasher = blake3::Hasher::new();
        hasher.update(&(**entry.log_id.committed_leader_id()).to_be_bytes());
        if let openraft::EntryPayload::Normal(command) = &entry.payload {
            hasher.update(&command.proposer.to_be_bytes()).update(&command.data);
        }
        Ok(Some(hasher.finalize()))
    }

    /// Whether the member has executed another entry than this node at their common index.
    pub(super) fn is_contradicted_by(&self, reply: &HelloReply) -> io::Result<bool> {
        let own = if reply.common_digest.is_empty() { None } else { self.entry_digest(reply.common_index)? };
        Ok(own.is_some_and(|own| own.as_bytes()[..] != reply.common_digest[..]))
    }

    /// Fails, and fences this node, if the leader of `vote` has one of these entries against an executed one.
    pub(crate) fn check_history(&self, vote: &Vote, mut entries: impl Iterator<Item = LogId>) -> Result<(), String> {
        // Either of them may be the one that has returned, so the roll call decides who stops.
        if self.stored_vote().is_some_and(|own| are_rival_leaders(&own, vote)) {
            return Err(format!("this node follows another leader of term {}", vote.leader_id.term));
        }
        let Some(applied) = *self.shared.applied.borrow() else { return Ok(()) };
        let Some(theirs) = entries.find(|theirs| contradict(*theirs, applied)) else { return Ok(()) };
        // A deposed leader may have any entries, and Raft rejects it.
        if vote.leader_id.term < self.log.term().max(**applied.committed_leader_id()) {
            return Ok(());
        }
        let why = format!(
            "the leader has the entry {theirs}, which contradicts the executed entry {applied}. Another node has \
             returned from an earlier copy of its disk, and only this one may have some acknowledged writes"
        );
        self.fence(&why);
        Err(why)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::CommittedLeaderId;

    #[test]
    fn entries_contradict_if_a_term_would_have_to_fall() {
        let id = |term, index| LogId::new(CommittedLeaderId::new(term), index);
        for (term, index) in [(2, 9), (3, 9), (3, 10), (3, 11), (4, 11)] {
            assert!(!contradict(id(term, index), id(3, 10)), "{term} {index}");
        }
        for (term, index) in [(4, 9), (4, 10), (2, 10), (2, 11)] {
            assert!(contradict(id(term, index), id(3, 10)), "{term} {index}");
        }
    }
}

//! Detects members whose logs conflict with entries that this node has applied.
//!
//! Raft rules this out as long as disks keep what they have acknowledged. It can happen when a voter restarts from a
//! stale copy of its disk and elects a leader together with a lagging voter. The stale voter has also lost its vote, so
//! one term may have two leaders, whose entries differ only in content.

use std::io;

use super::node::RaftNode;
use crate::machine::Machine;
use crate::network::proto::HelloReply;
use crate::types::{LogId, Vote};

/// Whether two entries cannot belong to the same log, given that terms never decrease as the index grows.
fn are_conflicting(left: LogId, right: LogId) -> bool {
    let term = |id: LogId| **id.committed_leader_id();
    (left.index() <= right.index() && term(left) > term(right))
        || (left.index() >= right.index() && term(left) < term(right))
}

fn are_rival_leaders(left: &Vote, right: &Vote) -> bool {
    let [left_id, right_id] = [&left.leader_id, &right.leader_id];
    left.committed && right.committed && left_id.term == right_id.term && left_id.voted_for != right_id.voted_for
}

impl<M: Machine> RaftNode<M> {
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

    /// Whether the member and this node have applied different entries at their common index.
    pub(super) fn conflicts_with(&self, reply: &HelloReply) -> io::Result<bool> {
        let local = if reply.common_digest.is_empty() { None } else { self.entry_digest(reply.common_index)? };
        Ok(local.is_some_and(|local| local.as_bytes()[..] != reply.common_digest[..]))
    }

    /// Fails if a leader's entry conflicts with an applied one, and fences this node: it stops and may not restart.
    pub(crate) fn check_history(&self, vote: &Vote, mut entries: impl Iterator<Item = LogId>) -> Result<(), String> {
        // Either leader may be the one with the stale disk, so `peer_check` decides which node stops.
        if self.stored_vote().is_some_and(|local| are_rival_leaders(&local, vote)) {
            return Err(format!("this node follows another leader of term {}", vote.leader_id.term));
        }
        let Some(applied) = *self.shared.applied.borrow() else { return Ok(()) };
        let Some(remote) = entries.find(|remote| are_conflicting(*remote, applied)) else { return Ok(()) };
        // A deposed leader may have any entries, and Raft rejects it.
        if vote.leader_id.term < self.log.term().max(**applied.committed_leader_id()) {
            return Ok(());
        }
        let reason = format!(
            "the leader has the entry {remote}, which contradicts the executed entry {applied}. Another node has \
             returned from an earlier copy of its disk, and only this one may have some acknowledged writes"
        );
        self.fence(&reason);
        Err(reason)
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
            assert!(!are_conflicting(id(term, index), id(3, 10)), "{term} {index}");
        }
        for (term, index) in [(4, 9), (4, 10), (2, 10), (2, 11)] {
            assert!(are_conflicting(id(term, index), id(3, 10)), "{term} {index}");
        }
    }
}

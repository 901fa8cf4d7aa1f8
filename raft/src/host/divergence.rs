//! Notices a leader whose log contradicts entries that this node has executed.
//!
//! Raft rules that out while all disks keep what they have acknowledged. It happens when a voter returns from an
//! earlier copy of its disk, and elects a leader with one that was behind.

use super::start::HostCore;
use crate::machine::Machine;
use crate::types::{LogId, Vote};

/// Whether two entries cannot be in one log, in which terms only grow with the index.
fn contradict(one: LogId, other: LogId) -> bool {
    let term = |id: LogId| **id.committed_leader_id();
    (one.index() <= other.index() && term(one) > term(other))
        || (one.index() >= other.index() && term(one) < term(other))
}

impl<M: Machine> HostCore<M> {
    /// Fails, and fences this node, if the leader of `vote` has one of these entries against an executed one.
    pub(crate) fn check_history(&self, vote: &Vote, mut entries: impl Iterator<Item = LogId>) -> Result<(), String> {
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

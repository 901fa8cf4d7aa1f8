//! Compares the channels that streaming nodes hold with the committed assignments.

use std::collections::{BTreeMap, BTreeSet};

use crate::history::{Checker, Violation};

/// A pchannel that a streaming node holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeldChannel {
    pub pchannel: String,
    pub term: i64,
    pub server_id: i64,
}

/// Checks that no node holds a term above the committed term, and that only the assigned node holds that term.
/// `assignments` maps each pchannel to its committed term and server id, read after the nodes were queried.
pub fn check_committed(held: &[HeldChannel], assignments: &BTreeMap<String, (i64, i64)>) -> Vec<Violation> {
    let is_uncommitted = |channel: &&HeldChannel| {
        let (term, node) = assignments.get(&channel.pchannel).copied().unwrap_or_default();
        channel.term > term || channel.term == term && channel.server_id != node
    };
    let describe =
        |channel: &HeldChannel| format!("{channel:?}, but committed is {:?}", assignments.get(&channel.pchannel));
    held.iter().filter(is_uncommitted).map(|channel| Checker::CommittedTerms.violation(describe(channel))).collect()
}

/// Checks that no pchannel was open on two live nodes. Nodes are not queried atomically, so `held` and `held_later` are
/// successive samples: a channel in both was held in between. `live` was read after both.
pub fn check_single_writer(held: &[HeldChannel], held_later: &[HeldChannel], live: &BTreeSet<i64>) -> Vec<Violation> {
    let mut writers = BTreeMap::new();
    let mut violations = Vec::new();
    for channel in held.iter().filter(|channel| held_later.contains(channel) && live.contains(&channel.server_id)) {
        if let Some(other) = writers.insert(&channel.pchannel, channel) {
            violations.push(Checker::SingleWriter.violation(format!("{other:?} and {channel:?}")));
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_holders_count_only_at_the_same_time_and_with_sessions() {
        let held = |term, server_id| HeldChannel { pchannel: "dml_0".into(), term, server_id };
        let both = [held(4, 7), held(5, 8)];
        let live = BTreeSet::from([7, 8]);
        assert_eq!(check_single_writer(&both, &both, &live).len(), 1);
        assert!(check_single_writer(&both, &both[1..], &live).is_empty(), "it moved while the nodes were queried");
        assert!(check_single_writer(&both, &both, &BTreeSet::from([8])).is_empty(), "one has outlived its session");
    }

    #[test]
    fn a_node_holds_nothing_that_was_not_committed() {
        let assignments = BTreeMap::from([("dml_0".to_owned(), (5, 7))]);
        let held = |pchannel: &str, term, server_id| vec![HeldChannel { pchannel: pchannel.into(), term, server_id }];
        assert!(check_committed(&held("dml_0", 5, 7), &assignments).is_empty());
        assert!(check_committed(&held("dml_0", 4, 8), &assignments).is_empty(), "it has not released the channel yet");
        assert_eq!(
            check_committed(&held("dml_0", 6, 7), &assignments).len(),
            1,
            "it received the assignment too early"
        );
        assert_eq!(check_committed(&held("dml_0", 5, 8), &assignments).len(), 1, "the term belongs to another node");
        assert_eq!(check_committed(&held("dml_1", 1, 8), &assignments).len(), 1, "there is no such channel");
    }
}

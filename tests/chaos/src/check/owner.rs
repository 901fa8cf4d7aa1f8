//! Compares the channels that streaming nodes hold with the committed assignments.

use std::collections::{BTreeMap, BTreeSet};

use crate::history::{Checker, Violation};

/// A pchannel that a streaming node holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Held {
    pub pchannel: String,
    pub term: i64,
    pub server_id: i64,
}

/// Checks that no node holds a newer term than the committed one, and that only the committed node holds that one.
/// `facts` contains term and node of the newest committed assignment by pchannel, read after the nodes were queried.
pub fn committed(held: &[Held], facts: &BTreeMap<String, (i64, i64)>) -> Vec<Violation> {
    let wrong = |one: &&Held| {
        let (term, node) = facts.get(&one.pchannel).copied().unwrap_or_default();
        one.term > term || one.term == term && one.server_id != node
    };
    let text = |one: &Held| format!("{one:?}, but committed is {:?}", facts.get(&one.pchannel));
    held.iter().filter(wrong).map(|one| Checker::Committed.found(text(one))).collect()
}

/// Checks that no pchannel was open on two nodes with sessions. The nodes are not queried at one instant, so `held` and
/// `again` are two successive answers: what both contain was held between them. `live` was read after them.
pub fn one_writer(held: &[Held], again: &[Held], live: &BTreeSet<i64>) -> Vec<Violation> {
    let mut writers = BTreeMap::new();
    let mut found = Vec::new();
    for one in held.iter().filter(|one| again.contains(one) && live.contains(&one.server_id)) {
        if let Some(other) = writers.insert(&one.pchannel, one) {
            found.push(Checker::Writers.found(format!("{other:?} and {one:?}")));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_holders_count_only_at_the_same_time_and_with_sessions() {
        let held = |term, server_id| Held { pchannel: "dml_0".into(), term, server_id };
        let (both, live) = ([held(4, 7), held(5, 8)], BTreeSet::from([7, 8]));
        assert_eq!(one_writer(&both, &both, &live).len(), 1);
        assert!(one_writer(&both, &both[1..], &live).is_empty(), "it moved while the nodes were queried");
        assert!(one_writer(&both, &both, &BTreeSet::from([8])).is_empty(), "one has outlived its session");
    }

    #[test]
    fn a_node_holds_nothing_that_was_not_committed() {
        let facts = BTreeMap::from([("dml_0".to_owned(), (5, 7))]);
        let held = |pchannel: &str, term, server_id| vec![Held { pchannel: pchannel.into(), term, server_id }];
        assert!(committed(&held("dml_0", 5, 7), &facts).is_empty());
        assert!(committed(&held("dml_0", 4, 8), &facts).is_empty(), "it has not released the channel yet");
        assert_eq!(committed(&held("dml_0", 6, 7), &facts).len(), 1, "it received the assignment too early");
        assert_eq!(committed(&held("dml_0", 5, 8), &facts).len(), 1, "the term belongs to another node");
        assert_eq!(committed(&held("dml_1", 1, 8), &facts).len(), 1, "there is no such channel");
    }
}

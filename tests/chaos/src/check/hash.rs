//! Checks that the state hashes of all nodes are equal at equal indexes.

use std::collections::BTreeMap;

use crate::history::{Checker, Violation};

/// The recent hashes of a node, by index.
pub type StateHashes = BTreeMap<u64, Vec<u8>>;

/// Checks that no two nodes have different hashes at one index.
pub fn check_equal(nodes: &[(String, StateHashes)]) -> Vec<Violation> {
    let mut first_seen: BTreeMap<u64, (&str, &[u8])> = BTreeMap::new();
    for (node, hashes) in nodes {
        for (index, hash) in hashes {
            let (first, expected) = *first_seen.entry(*index).or_insert((node, hash));
            if expected != hash {
                let message = format!("{first} and {node} have different states at index {index}");
                return vec![Checker::Hash.violation(message)];
            }
        }
    }
    Vec::new()
}

/// Returns the newest index at which all nodes have a hash.
pub fn last_common_index(nodes: &[(String, StateHashes)]) -> Option<u64> {
    let (first, others) = nodes.split_first()?;
    let is_common = |index: &&u64| others.iter().all(|(_, hashes)| hashes.contains_key(index));
    first.1.keys().rev().find(is_common).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(name: &str, hashes: &[(u64, u8)]) -> (String, StateHashes) {
        (name.into(), hashes.iter().map(|(index, hash)| (*index, vec![*hash])).collect())
    }

    #[test]
    fn a_different_hash_at_a_common_index_is_reported() {
        let one = node("one", &[(4, 40), (5, 50), (7, 70)]);
        let same = node("other", &[(5, 50), (6, 60)]);
        assert!(check_equal(&[one.clone(), same.clone()]).is_empty());
        assert_eq!(last_common_index(&[one.clone(), same]), Some(5));
        let other = node("other", &[(5, 51), (6, 60)]);
        assert!(check_equal(&[one.clone(), other])[0].message.contains("index 5"));
        assert_eq!(last_common_index(&[one, node("other", &[(6, 60)])]), None);
    }
}

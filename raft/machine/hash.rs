//! A hash over all replicated rows that does not depend on the order of changes. It is equal on all nodes at the same
//! applied index. It is updated incrementally and can be recomputed from a snapshot.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::kv::Space;

/// The sum of the rows' BLAKE3 digests, as four 64-bit words that each wrap around.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateHash([u64; 4]);

impl StateHash {
    /// Returns the hash of a state with only this row. A missing row, and one outside the hash, count as zero.
    pub fn of_row(space: Space, key: &[u8], value: Option<&[u8]>) -> Self {
        value.filter(|_| space.is_hashed()).map_or_default(|value| StateHash(digest(space, key, value)))
    }

    /// Replaces one row's part with another.
    pub fn replace(&mut self, old: StateHash, new: StateHash) {
        for ((word, old), new) in self.0.iter_mut().zip(old.0).zip(new.0) {
            *word = word.wrapping_sub(old).wrapping_add(new);
        }
    }

    /// Adds a row, if the hash covers its space.
    pub fn add(&mut self, space: Space, key: &[u8], value: &[u8]) {
        self.replace(StateHash::default(), StateHash::of_row(space, key, Some(value)));
    }

    /// Removes a row that was added before, if the hash covers its space.
    pub fn remove(&mut self, space: Space, key: &[u8], value: &[u8]) {
        self.replace(StateHash::of_row(space, key, Some(value)), StateHash::default());
    }
}

impl fmt::Display for StateHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|word| write!(f, "{word:016x}"))
    }
}

fn digest(space: Space, key: &[u8], value: &[u8]) -> [u64; 4] {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&[space.0]);
    // The length separates (key, value) pairs that concatenate to the same bytes.
    hasher.update(&(key.len() as u64).to_le_bytes());
    hasher.update(key);
    hasher.update(value);
    let mut words = [0; 4];
    for (word, bytes) in words.iter_mut().zip(hasher.finalize().as_bytes().as_chunks().0) {
        *word = u64::from_le_bytes(*bytes);
    }
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn order_does_not_matter_and_removal_undoes() {
        let rows = [(Space::STATE, &b"a"[..], &b"1"[..]), (Space::STATE, b"b", b"2"), (Space::SYSTEM, b"a", b"1")];
        let mut forward = StateHash::default();
        for (space, key, value) in rows.iter() {
            forward.add(*space, key, value);
        }
        let mut backward = StateHash::default();
        for (space, key, value) in rows.iter().rev() {
            backward.add(*space, key, value);
        }
        assert_eq!(forward, backward);
        for (space, key, value) in rows.iter() {
            forward.remove(*space, key, value);
        }
        assert_eq!(forward, StateHash::default());
    }

    #[test]
    fn key_and_value_do_not_run_together() {
        let mut left = StateHash::default();
        left.add(Space::STATE, b"ab", b"c");
        let mut right = StateHash::default();
        right.add(Space::STATE, b"a", b"bc");
        assert_ne!(left, right);
    }
}

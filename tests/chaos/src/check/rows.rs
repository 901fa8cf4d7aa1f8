//! A search of a loaded collection returns each of its rows once, and no other row.

use std::collections::BTreeSet;

use crate::history::{Checker, Violation};

/// Number of wrong keys of each kind in a violation.
const SHOWN: usize = 5;

/// The keys of a collection, as its writers know them. No key is inserted twice.
#[derive(Default)]
pub struct Rows {
    present: BTreeSet<i64>,
    /// The keys of writes that may take effect at any time, or never.
    unknown: BTreeSet<i64>,
    /// The keys of completed imports that no search has found yet. Query nodes load them a little later.
    imported: BTreeSet<i64>,
    used: i64,
}

impl Rows {
    pub fn write(&mut self, inserts: &[i64], deletes: &[i64], acknowledged: bool) {
        let deleted: Vec<i64> = deletes.iter().copied().filter(|key| self.present.remove(key)).collect();
        match acknowledged {
            true => self.present.extend(inserts),
            false => self.unknown.extend(inserts.iter().chain(&deleted)),
        }
    }

    /// Records the end of an import whose keys were written without an acknowledgement.
    pub fn import_ended(&mut self, keys: &[i64], completed: bool) {
        match completed {
            true => self.imported.extend(keys),
            false => self.unknown.retain(|key| !keys.contains(key)),
        }
    }

    pub fn imported(&self) -> &BTreeSet<i64> {
        &self.imported
    }

    /// Returns consecutive keys that were never used.
    pub fn new_keys(&mut self, count: i64) -> Vec<i64> {
        self.used += count;
        (self.used - count..self.used).collect()
    }

    /// Returns the oldest keys, without which `most` rows are left, and another one that `choice` selects. All are
    /// known to exist, because a delete may or may not affect the rows of an unfinished import.
    pub fn to_delete(&self, most: usize, choice: usize) -> Vec<i64> {
        let mut keys = self.present.iter().copied();
        let mut chosen: Vec<i64> = keys.by_ref().take(self.present.len().saturating_sub(most)).collect();
        chosen.extend(choice.checked_rem(keys.len()).and_then(|place| keys.nth(place)));
        chosen
    }

    /// Checks the ascending keys that a search has found after these writes. An imported key must then stay.
    pub fn exact(&mut self, found: &[i64]) -> Option<Violation> {
        for key in found.iter().filter(|key| self.imported.remove(key)) {
            self.unknown.remove(key);
            self.present.insert(*key);
        }
        let some = |keys: &mut dyn Iterator<Item = &i64>| keys.take(SHOWN).copied().collect::<Vec<_>>();
        let twice = some(&mut found.windows(2).filter(|pair| pair[0] == pair[1]).map(|pair| &pair[0]));
        let lost = some(&mut self.present.iter().filter(|key| found.binary_search(key).is_err()));
        let extra = some(&mut found.iter().filter(|key| !self.present.contains(key) && !self.unknown.contains(key)));
        let is_exact = twice.is_empty() && lost.is_empty() && extra.is_empty();
        (!is_exact).then(|| Checker::Rows.found(format!("twice {twice:?}, lost {lost:?}, deleted and found {extra:?}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn imported_keys_stay_once_found_and_those_of_a_failed_import_never_appear() {
        let mut rows = Rows::default();
        rows.write(&[1, 2, 3], &[], false);
        rows.import_ended(&[1, 2], true);
        rows.import_ended(&[3], false);
        assert!(rows.exact(&[]).is_none() && rows.exact(&[1]).is_none());
        assert_eq!((rows.imported(), rows.to_delete(5, 7)), (&BTreeSet::from([2]), vec![1]));
        for wrong in [&[][..], &[1, 3], &[1, 2, 2]] {
            assert!(rows.exact(wrong).is_some(), "{wrong:?}");
        }
    }

    #[test]
    fn only_keys_of_open_writes_may_differ() {
        let mut rows = Rows::default();
        rows.write(&[1, 2, 3], &[], true);
        rows.write(&[], &[2], true);
        rows.write(&[4], &[2, 3], false);
        for right in [&[1][..], &[1, 3], &[1, 3, 4]] {
            assert!(rows.exact(right).is_none(), "{right:?}");
        }
        for wrong in [&[3][..], &[1, 2], &[1, 4, 4], &[1, 5]] {
            assert!(rows.exact(wrong).is_some(), "{wrong:?}");
        }
    }
}

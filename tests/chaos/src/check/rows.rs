//! Checks that a search of a loaded collection returns each of its rows exactly once, and no other row.

use std::collections::BTreeSet;

use crate::history::{Checker, Violation};

/// Number of duplicate, lost and extra keys that a violation lists.
const KEYS_SHOWN: usize = 5;

/// The primary keys that the collection is expected to contain. No key is inserted twice.
#[derive(Default)]
pub struct RowModel {
    present: BTreeSet<i64>,
    /// The keys of writes that may take effect at any time, or never.
    unknown: BTreeSet<i64>,
    /// The keys of completed imports that no search has found yet. Query nodes load them a little later.
    imported: BTreeSet<i64>,
    next_key: i64,
}

impl RowModel {
    pub fn record_write(&mut self, inserts: &[i64], deletes: &[i64], acknowledged: bool) {
        let deleted: Vec<i64> = deletes.iter().copied().filter(|key| self.present.remove(key)).collect();
        if acknowledged { self.present.extend(inserts) } else { self.unknown.extend(inserts.iter().chain(&deleted)) }
    }

    /// Records the outcome of an import, whose keys were recorded earlier as an unacknowledged write.
    pub fn finish_import(&mut self, keys: &[i64], completed: bool) {
        if completed { self.imported.extend(keys) } else { self.unknown.retain(|key| !keys.contains(key)) }
    }

    pub fn imported(&self) -> &BTreeSet<i64> {
        &self.imported
    }

    /// Returns consecutive keys that were never used.
    pub fn new_keys(&mut self, count: i64) -> Vec<i64> {
        self.next_key += count;
        (self.next_key - count..self.next_key).collect()
    }

    /// Returns the oldest keys in excess of `max_rows`, plus one key selected by `choice`. Only keys known to exist are
    /// picked, because a delete may or may not affect the rows of an unfinished import.
    pub fn pick_deletes(&self, max_rows: usize, choice: usize) -> Vec<i64> {
        let mut keys = self.present.iter().copied();
        let mut chosen: Vec<i64> = keys.by_ref().take(self.present.len().saturating_sub(max_rows)).collect();
        chosen.extend(choice.checked_rem(keys.len()).and_then(|index| keys.nth(index)));
        chosen
    }

    /// Checks the sorted keys that a search returned. Once found, an imported key must stay visible.
    pub fn check_search(&mut self, found: &[i64]) -> Option<Violation> {
        for key in found.iter().filter(|key| self.imported.remove(key)) {
            self.unknown.remove(key);
            self.present.insert(*key);
        }
        let sample = |keys: &mut dyn Iterator<Item = &i64>| keys.take(KEYS_SHOWN).copied().collect::<Vec<_>>();
        let duplicates = sample(&mut found.windows(2).filter(|pair| pair[0] == pair[1]).map(|pair| &pair[0]));
        let lost = sample(&mut self.present.iter().filter(|key| found.binary_search(key).is_err()));
        let extra = sample(&mut found.iter().filter(|key| !self.present.contains(key) && !self.unknown.contains(key)));
        let is_exact = duplicates.is_empty() && lost.is_empty() && extra.is_empty();
        (!is_exact).then(|| {
            Checker::Rows.violation(format!("twice {duplicates:?}, lost {lost:?}, deleted and found {extra:?}"))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn imported_keys_stay_once_found_and_those_of_a_failed_import_never_appear() {
        let mut rows = RowModel::default();
        rows.record_write(&[1, 2, 3], &[], false);
        rows.finish_import(&[1, 2], true);
        rows.finish_import(&[3], false);
        assert!(rows.check_search(&[]).is_none() && rows.check_search(&[1]).is_none());
        assert_eq!((rows.imported(), rows.pick_deletes(5, 7)), (&BTreeSet::from([2]), vec![1]));
        for wrong in [&[][..], &[1, 3], &[1, 2, 2]] {
            assert!(rows.check_search(wrong).is_some(), "{wrong:?}");
        }
    }

    #[test]
    fn only_keys_of_open_writes_may_differ() {
        let mut rows = RowModel::default();
        rows.record_write(&[1, 2, 3], &[], true);
        rows.record_write(&[], &[2], true);
        rows.record_write(&[4], &[2, 3], false);
        for right in [&[1][..], &[1, 3], &[1, 3, 4]] {
            assert!(rows.check_search(right).is_none(), "{right:?}");
        }
        for wrong in [&[3][..], &[1, 2], &[1, 4, 4], &[1, 5]] {
            assert!(rows.check_search(wrong).is_some(), "{wrong:?}");
        }
    }
}

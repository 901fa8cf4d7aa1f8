//! A search of a loaded collection returns each of its rows once, and no other row.

use std::collections::BTreeSet;

use crate::history::{Checker, Violation};

/// Number of wrong keys of each kind in a violation.
const SHOWN: usize = 5;

/// The keys of a collection, as its only writer knows them. No key is inserted twice.
#[derive(Default)]
pub struct Rows {
    present: BTreeSet<i64>,
    /// The keys of writes that may take effect at any time, or never.
    unknown: BTreeSet<i64>,
}

impl Rows {
    pub fn write(&mut self, inserts: &[i64], deletes: &[i64], acknowledged: bool) {
        let deleted: Vec<i64> = deletes.iter().copied().filter(|key| self.present.remove(key)).collect();
        match acknowledged {
            true => self.present.extend(inserts),
            false => self.unknown.extend(inserts.iter().chain(&deleted)),
        }
    }

    /// Checks the ascending keys that a search has found after these writes.
    pub fn exact(&self, found: &[i64]) -> Option<Violation> {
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

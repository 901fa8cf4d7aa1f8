//! Checks that allocated numbers (timestamps, ids, revisions) are never reused and respect real-time order.

use crate::history::{Checker, Nanos, Violation};

/// A completed request for `count` consecutive numbers.
#[derive(Clone, Debug)]
#[allow(dead_code, reason = "shown in messages")]
pub struct Allocation {
    pub called: Nanos,
    pub returned: Nanos,
    pub first: u64,
    pub count: u64,
    /// The caller, for messages.
    pub by: String,
}

impl Allocation {
    /// Returns one past the last number.
    fn end(&self) -> u64 {
        self.first.saturating_add(self.count)
    }
}

/// Checks that no number was assigned twice.
pub fn check_unique(checker: Checker, allocs: &[Allocation]) -> Vec<Violation> {
    let mut by_first: Vec<&Allocation> = allocs.iter().collect();
    by_first.sort_by_key(|alloc| alloc.first);
    let overlap = by_first.windows(2).find_map(|pair| match pair {
        [prev, next] if prev.end() > next.first => Some(format!("assigned twice: {prev:?} and {next:?}")),
        _ => None,
    });
    overlap.map(|message| checker.violation(message)).into_iter().collect()
}

/// Checks that a call that started after another call returned got greater numbers. With a count of 0, numbers may be
/// equal.
pub fn check_ascending(checker: Checker, allocs: &[Allocation]) -> Vec<Violation> {
    let mut by_called: Vec<&Allocation> = allocs.iter().collect();
    let mut by_returned = by_called.clone();
    by_called.sort_by_key(|alloc| alloc.called);
    by_returned.sort_by_key(|alloc| alloc.returned);
    let mut returned = by_returned.into_iter().peekable();
    let mut greatest: Option<&Allocation> = None;
    for alloc in by_called {
        while let Some(earlier) = returned.next_if(|earlier| earlier.returned < alloc.called) {
            if greatest.is_none_or(|greatest| greatest.end() < earlier.end()) {
                greatest = Some(earlier);
            }
        }
        if let Some(earlier) = greatest
            && earlier.end() > alloc.first
        {
            return vec![checker.violation(format!("not ascending: {alloc:?} after {earlier:?}"))];
        }
    }
    Vec::new()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn alloc(called: Nanos, returned: Nanos, first: u64, count: u64) -> Allocation {
        Allocation { called, returned, first, count, by: String::new() }
    }

    #[test]
    fn a_reused_number_is_reported() {
        assert_eq!(check_unique(Checker::Ids, &[alloc(0, 1, 10, 5), alloc(0, 1, 15, 1)]).len(), 0);
        assert_eq!(check_unique(Checker::Ids, &[alloc(0, 1, 10, 5), alloc(0, 1, 14, 1)]).len(), 1);
    }

    #[test]
    fn descending_numbers_are_reported_only_for_successive_calls() {
        assert_eq!(check_ascending(Checker::Timestamps, &[alloc(0, 10, 100, 1), alloc(11, 12, 50, 1)]).len(), 1);
        assert_eq!(check_ascending(Checker::Timestamps, &[alloc(0, 10, 100, 1), alloc(9, 12, 50, 1)]).len(), 0);
        // Two reads of the same revision.
        assert_eq!(check_ascending(Checker::Revisions, &[alloc(0, 1, 100, 0), alloc(2, 3, 100, 0)]).len(), 0);
    }

    proptest! {
        #[test]
        fn both_agree_with_comparing_every_pair(
            made in proptest::collection::vec((0..50u64, 0..20u64, 0..60u64, 0..4u64), 0..12)
        ) {
            let all: Vec<Allocation> =
                made.into_iter().map(|(at, took, first, count)| alloc(at, at + took, first, count)).collect();
            let follows = |prev: &Allocation, next: &Allocation| prev.returned < next.called && prev.end() > next.first;
            let back = all.iter().any(|prev| all.iter().any(|next| follows(prev, next)));
            prop_assert_eq!(!check_ascending(Checker::Timestamps, &all).is_empty(), back);
            let counted: Vec<Allocation> = all.into_iter().filter(|alloc| alloc.count > 0).collect();
            let overlap = (0..counted.len()).any(|prev| (prev + 1..counted.len()).any(|next| {
                counted[prev].first < counted[next].end() && counted[next].first < counted[prev].end()
            }));
            prop_assert_eq!(!check_unique(Checker::Ids, &counted).is_empty(), overlap);
        }
    }
}

//! Checks the history of one run with the checkers of roost-chaos.

use roost_chaos::check::{collection, key, order};
use roost_chaos::history::{Checker, Violation};

use crate::workload::History;

/// Returns the violations, and the number of histories that were too long to decide.
pub fn check_history(history: &History) -> (Vec<Violation>, u64) {
    let mut all_violations = Vec::new();
    let mut undecided = 0;
    let keys = history.keys.iter().map(|(key, calls)| key::check_linearizable(key, calls));
    let names = history.collections.iter().map(|(name, calls)| collection::check_linearizable(name, calls));
    for (violations, decided) in keys.chain(names) {
        all_violations.extend(violations);
        undecided += u64::from(!decided);
    }
    all_violations.extend(order::check_unique(Checker::Timestamps, &history.timestamps));
    all_violations.extend(order::check_ascending(Checker::Timestamps, &history.timestamps));
    all_violations.extend(order::check_unique(Checker::Ids, &history.ids));
    all_violations.extend(order::check_ascending(Checker::Ids, &history.ids));
    (all_violations, undecided)
}

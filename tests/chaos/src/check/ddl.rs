//! Acknowledged DDL is never lost, and rejected DDL is never applied. Uses names that are each created at most once.

use std::collections::BTreeSet;

use crate::history::{Checker, Violation};

/// Collection names, grouped by the outcome of their create request.
#[derive(Clone, Debug, Default)]
pub struct CreateOutcomes {
    pub acknowledged: BTreeSet<String>,
    pub rejected: BTreeSet<String>,
    pub requested: BTreeSet<String>,
}

/// Checks the collections that a node lists against the recorded outcomes.
pub fn check_listing(names: &CreateOutcomes, listed: &BTreeSet<String>, node: &str) -> Vec<Violation> {
    let report = |problem: &str, offenders: Vec<&String>| {
        (!offenders.is_empty())
            .then(|| Checker::Ddl.violation(format!("{node} lists collections wrongly: {problem}: {offenders:?}")))
    };
    let lost = names.acknowledged.difference(listed).collect();
    let applied = names.rejected.intersection(listed).collect();
    let unexpected = listed.difference(&names.requested).collect();
    [
        report("acknowledged but missing", lost),
        report("rejected but present", applied),
        report("never requested", unexpected),
    ]
    .into_iter()
    .flatten()
    .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(names: &[&str]) -> BTreeSet<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    #[test]
    fn lost_wrongly_applied_and_unknown_names_are_reported() {
        let names =
            CreateOutcomes { acknowledged: set(&["a"]), rejected: set(&["r"]), requested: set(&["a", "r", "u"]) };
        assert!(check_listing(&names, &set(&["a"]), "n").is_empty());
        assert!(check_listing(&names, &set(&["a", "u"]), "n").is_empty(), "an unknown creation may have happened");
        for (listed, expected) in
            [(set(&[]), "missing"), (set(&["a", "r"]), "rejected"), (set(&["a", "x"]), "never requested")]
        {
            let found = check_listing(&names, &listed, "n");
            assert!(found.len() == 1 && found[0].message.contains(expected), "{found:?}");
        }
    }
}

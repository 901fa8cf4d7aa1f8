//! Invariants that the WAL histories must satisfy under any fault.

use std::collections::BTreeMap;

use roost_state_machine::pb::sim::Wal;

/// Describes each append under a stale term, each term with two owners, and each gap in the offsets.
pub fn violations(wals: &[Wal]) -> Vec<String> {
    wals.iter().flat_map(check_wal).collect()
}

fn check_wal(wal: &Wal) -> Vec<String> {
    let name = &wal.pchannel;
    let mut violations = Vec::new();
    let mut owners: BTreeMap<i64, i64> = BTreeMap::new();
    let mut highest = i64::MIN;
    let mut next = None;
    for epoch in &wal.epochs {
        let term = epoch.term;
        let id = epoch.server_id;
        let offset = epoch.first_offset;
        let owner = *owners.entry(term).or_insert(id);
        if owner != id {
            violations.push(format!("{name}: term {term} had two owners, nodes {owner} and {id}"));
        }
        if term < highest && epoch.accepted > 0 {
            violations.push(format!("{name}: offset {offset} was accepted under term {term}, after term {highest}"));
        }
        if next.is_some_and(|next| next != offset) {
            violations
                .push(format!("{name}: term {term} begins at offset {offset}, and not where the one before ended"));
        }
        highest = highest.max(term);
        next = Some(offset + epoch.accepted);
    }
    violations
}

#[cfg(test)]
mod tests {
    use roost_state_machine::pb::sim::Epoch;

    use super::*;

    fn wal(epochs: &[(i64, i64, u64, u64)]) -> Vec<Wal> {
        let epoch = |(term, server_id, first_offset, accepted): &(i64, i64, u64, u64)| Epoch {
            term: *term,
            server_id: *server_id,
            first_offset: *first_offset,
            accepted: *accepted,
        };
        let epochs = epochs.iter().map(epoch).collect();
        vec![Wal { pchannel: "dml_0".into(), epochs, ..Wal::default() }]
    }

    #[test]
    fn increasing_terms_are_valid() {
        assert!(violations(&wal(&[])).is_empty());
        assert!(violations(&wal(&[(2, 7, 0, 3), (3, 8, 3, 0), (5, 7, 3, 1)])).is_empty());
        assert!(violations(&wal(&[(2, 7, 40, 3)])).is_empty(), "earlier epochs may be forgotten");
    }

    #[test]
    fn violations_are_detected() {
        let late = violations(&wal(&[(2, 7, 0, 1), (3, 8, 1, 1), (2, 7, 2, 1)]));
        assert_eq!(late, ["dml_0: offset 2 was accepted under term 2, after term 3"]);
        let two = violations(&wal(&[(2, 7, 0, 1), (2, 8, 1, 0)]));
        assert_eq!(two, ["dml_0: term 2 had two owners, nodes 7 and 8"]);
        let gap = violations(&wal(&[(2, 7, 0, 1), (3, 8, 2, 1)]));
        assert_eq!(gap, ["dml_0: term 3 begins at offset 2, and not where the one before ended"]);
    }
}

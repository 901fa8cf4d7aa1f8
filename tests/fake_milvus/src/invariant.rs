//! Invariants that the WAL histories must satisfy under any fault. Integration and chaos tests share these checks.

use std::collections::{BTreeMap, BTreeSet};

use roost_state_machine::pb::sim::{BroadcastPart, Wal};

/// Describes each append under a stale term, each term with two owners, and each gap in the offsets.
pub fn violations(wals: &[Wal]) -> Vec<String> {
    wals.iter().flat_map(|wal| check_wal(wal, true)).collect()
}

/// Like [`violations`], for WALs without fencing, which accept appends from a node whose session has expired.
pub fn violations_without_fence(wals: &[Wal]) -> Vec<String> {
    wals.iter().flat_map(|wal| check_wal(wal, false)).collect()
}

fn check_wal(wal: &Wal, is_fenced: bool) -> Vec<String> {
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
        if is_fenced && term < highest && epoch.accepted > 0 {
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

/// Describes each finished broadcast that is missing from one of its vchannels, and each pair of conflicting broadcasts
/// that is not in id order. Two broadcasts conflict if they lock the same resource, at least one of them exclusively.
/// Checks the broadcasts up to `last_id`, all of which must have finished.
pub fn broadcast_violations(wals: &[Wal], last_id: u64) -> Vec<String> {
    let mut arrived: BTreeMap<u64, (BTreeSet<&str>, &BroadcastPart)> = BTreeMap::new();
    let mut violations = Vec::new();
    for wal in wals {
        let parts: Vec<&BroadcastPart> = wal.broadcasts.iter().filter(|part| part.broadcast_id <= last_id).collect();
        for part in &parts {
            arrived.entry(part.broadcast_id).or_insert_with(|| (BTreeSet::new(), part)).0.insert(&part.vchannel);
        }
        violations.extend(order_violations(&parts));
    }
    for (id, (vchannels, part)) in arrived {
        let missing: Vec<&str> =
            part.vchannels.iter().map(String::as_str).filter(|vchannel| !vchannels.contains(vchannel)).collect();
        if !missing.is_empty() {
            violations.push(format!("broadcast {id} is over, and not in {}", missing.join(", ")));
        }
    }
    violations
}

/// Checks the order of the broadcast parts in one WAL.
fn order_violations(parts: &[&BroadcastPart]) -> Vec<String> {
    let mut violations = Vec::new();
    // By vchannel and resource: the highest id so far of any broadcast, and of those with an exclusive lock.
    let mut latest: BTreeMap<(&str, i32, &str), (u64, u64)> = BTreeMap::new();
    for part in parts {
        for key in &part.keys {
            let (any, exclusive) = latest.entry((&part.vchannel, key.domain, &key.key)).or_default();
            let before = if key.shared { *exclusive } else { *any };
            if before > part.broadcast_id {
                let id = part.broadcast_id;
                let vchannel = &part.vchannel;
                let resource = &key.key;
                violations.push(format!("{vchannel}: broadcast {id} comes after {before}, and both need {resource}"));
            }
            *any = part.broadcast_id.max(*any);
            if !key.shared {
                *exclusive = part.broadcast_id.max(*exclusive);
            }
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use roost_state_machine::pb::messages::ResourceKey;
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

    /// Builds a WAL from (broadcast id, shared lock) pairs. Each broadcast targets both WALs and the same resource.
    fn wal_with_broadcasts(number: usize, parts: &[(u64, bool)]) -> Wal {
        let name = |number| format!("dml_{number}_7v0");
        let part = |(broadcast_id, shared): &(u64, bool)| BroadcastPart {
            broadcast_id: *broadcast_id,
            vchannel: name(number),
            vchannels: vec![name(0), name(1)],
            keys: vec![ResourceKey { domain: 2, key: "c".into(), shared: *shared }],
            offset: 0,
        };
        Wal { pchannel: format!("dml_{number}"), broadcasts: parts.iter().map(part).collect(), ..Wal::default() }
    }

    #[test]
    fn finished_broadcast_is_in_every_vchannel() {
        let both = [wal_with_broadcasts(0, &[(1, false), (2, false)]), wal_with_broadcasts(1, &[(1, false)])];
        assert!(broadcast_violations(&both, 1).is_empty(), "of the second it is not said that it is over");
        assert_eq!(broadcast_violations(&both, 2), ["broadcast 2 is over, and not in dml_1_7v0"]);
    }

    #[test]
    fn conflicting_broadcasts_are_ordered() {
        let of = |parts: &[(u64, bool)]| {
            broadcast_violations(&[wal_with_broadcasts(0, parts), wal_with_broadcasts(1, parts)], 9).len()
        };
        assert_eq!(of(&[(1, false), (2, false), (3, true), (4, true), (5, false)]), 0);
        assert_eq!(of(&[(2, true), (1, true), (3, false)]), 0, "those that share may come in any order");
        assert_eq!(of(&[(2, false), (1, false)]), 2, "in both logs");
        assert_eq!(of(&[(2, false), (1, true)]), 2);
        assert_eq!(of(&[(2, true), (1, false)]), 2);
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

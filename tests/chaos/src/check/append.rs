//! Checks acknowledged appends against the contents of the simulated WALs.

use std::collections::HashMap;

use roost_sim::invariant;
use roost_state_machine::pb::sim::{Epoch, Wal};

use crate::history::{Checker, Violation};

/// A message that a streaming node acknowledged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Append {
    pub pchannel: String,
    pub term: i64,
    pub server_id: i64,
    pub offset: u64,
}

/// Checks that the WALs satisfy their invariants and contain every acknowledged message exactly once, under the
/// requested term. Epochs that a WAL has discarded are skipped.
pub fn check(appends: &[Append], wals: &[Wal], has_fencing: bool) -> Vec<Violation> {
    let mut violations =
        if has_fencing { invariant::violations(wals) } else { invariant::violations_without_fence(wals) };
    let by_name: HashMap<&str, &[Epoch]> =
        wals.iter().map(|wal| (wal.pchannel.as_str(), wal.epochs.as_slice())).collect();
    let mut seen: HashMap<(&str, u64), &Append> = HashMap::new();
    for append in appends {
        let Append { pchannel, term, server_id, offset } = append;
        if let Some(other) = seen.insert((pchannel, *offset), append) {
            violations.push(format!("{pchannel}: offset {offset} was assigned twice: {append:?}, {other:?}"));
        }
        let epochs = by_name.get(pchannel.as_str()).copied().unwrap_or_default();
        let Some(epoch) = epochs.iter().rev().find(|epoch| epoch.first_offset <= *offset) else { continue };
        let is_in_epoch = *offset < epoch.first_offset + epoch.accepted;
        if !is_in_epoch || epoch.term != *term || epoch.server_id != *server_id {
            violations.push(format!("{append:?} was acknowledged, but the log has {epoch:?}"));
        }
    }
    violations.into_iter().map(|message| Checker::Channels.violation(message)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wal() -> Vec<Wal> {
        let first = Epoch { term: 2, server_id: 7, first_offset: 10, accepted: 2 };
        let epochs = vec![first, Epoch { term: 3, server_id: 8, first_offset: 12, accepted: 1 }];
        vec![Wal { pchannel: "dml_0".into(), epochs, epochs_forgotten: 1, ..Wal::default() }]
    }

    fn append(term: i64, server_id: i64, offset: u64) -> Append {
        Append { pchannel: "dml_0".into(), term, server_id, offset }
    }

    #[test]
    fn messages_in_the_log_are_accepted() {
        let acknowledged = [append(2, 7, 10), append(3, 8, 12), append(1, 5, 3)];
        assert!(check(&acknowledged, &wal(), true).is_empty(), "the log has discarded offset 3");
    }

    #[test]
    fn messages_missing_from_the_log_are_reported() {
        for wrong in [append(2, 7, 12), append(3, 7, 12), append(3, 8, 13)] {
            assert_eq!(check(std::slice::from_ref(&wrong), &wal(), true).len(), 1, "{wrong:?}");
        }
        assert_eq!(check(&[append(2, 7, 11), append(2, 7, 11)], &wal(), true).len(), 1, "one offset, two messages");
        let mut late = wal();
        late[0].epochs.push(Epoch { term: 2, server_id: 7, first_offset: 13, accepted: 1 });
        assert_eq!(check(&[], &late, true).len(), 1, "accepted under an older term");
        assert!(check(&[], &late, false).is_empty());
    }
}

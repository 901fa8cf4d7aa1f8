//! Checks acknowledged broadcasts against the contents of the simulated WALs.

use std::collections::BTreeMap;

use roost_sim::invariant;
use roost_state_machine::pb::sim::{BroadcastPart, Wal};

use crate::history::{Checker, Violation};

/// A broadcast that was acknowledged as delivered everywhere.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AckedBroadcast {
    pub id: u64,
    /// The vchannels listed in the response.
    pub vchannels: Vec<String>,
}

/// Checks that every acknowledged broadcast, and every broadcast with an id of at most `up_to` (all finished), reached
/// all of its vchannels, and that broadcasts on one resource have the same order everywhere. `wals` contains only the
/// broadcasts with an id above `after`.
pub fn check(acknowledged: &[AckedBroadcast], wals: &[Wal], after: u64, up_to: u64) -> Vec<Violation> {
    let mut violations = invariant::broadcast_violations(wals, up_to);
    let parts = wals.iter().flat_map(|wal| &wal.broadcasts);
    let parts: BTreeMap<(u64, &str), &BroadcastPart> =
        parts.map(|part| ((part.broadcast_id, part.vchannel.as_str()), part)).collect();
    for AckedBroadcast { id, vchannels } in acknowledged.iter().filter(|item| item.id > after) {
        let missing: Vec<&String> =
            vchannels.iter().filter(|vchannel| !parts.contains_key(&(*id, vchannel.as_str()))).collect();
        if !missing.is_empty() {
            violations.push(format!("broadcast {id} was acknowledged, but is missing in {missing:?}"));
        }
        let targets =
            parts.range((*id, "")..).next().filter(|((part_id, _), _)| part_id == id).map(|(_, part)| &part.vchannels);
        if let Some(omitted) = targets.and_then(|targets| targets.iter().find(|item| !vchannels.contains(item))) {
            violations.push(format!("broadcast {id} was acknowledged without {omitted}"));
        }
    }
    violations.into_iter().map(|message| Checker::Broadcasts.violation(message)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wals(first: &[u64], second: &[u64]) -> Vec<Wal> {
        let vchannels = vec!["a_7v0".to_owned(), "b_7v0".to_owned()];
        let wal = |at: usize, ids: &[u64]| Wal {
            broadcasts: ids
                .iter()
                .map(|id| BroadcastPart {
                    broadcast_id: *id,
                    vchannel: vchannels[at].clone(),
                    vchannels: vchannels.clone(),
                    ..BroadcastPart::default()
                })
                .collect(),
            ..Wal::default()
        };
        vec![wal(0, first), wal(1, second)]
    }

    fn acked_broadcast(id: u64, names: &[&str]) -> Vec<AckedBroadcast> {
        vec![AckedBroadcast { id, vchannels: names.iter().map(|name| (*name).to_owned()).collect() }]
    }

    #[test]
    fn broadcasts_in_all_logs_are_accepted() {
        let both = ["a_7v0", "b_7v0"];
        assert!(check(&acked_broadcast(5, &both), &wals(&[5, 6], &[5]), 4, 5).is_empty(), "6 is still pending");
        assert!(check(&acked_broadcast(4, &both), &wals(&[5], &[5]), 4, 5).is_empty(), "the logs have discarded 4");
    }

    #[test]
    fn missing_broadcasts_are_reported() {
        let both = ["a_7v0", "b_7v0"];
        assert_eq!(check(&acked_broadcast(5, &both), &wals(&[5], &[]), 4, 4).len(), 1, "acknowledged too early");
        assert_eq!(check(&[], &wals(&[5], &[]), 4, 5).len(), 1, "finished too early");
        assert_eq!(check(&acked_broadcast(5, &["a_7v0"]), &wals(&[5], &[5]), 4, 5).len(), 1, "an incomplete answer");
        assert_eq!(check(&acked_broadcast(5, &both), &wals(&[], &[]), 4, 5).len(), 1, "in no log");
    }
}

//! The deadlines of leases, in the leader's own time. The code is pure: the time is an argument.
//!
//! A renewal moves only the lease's deadline, not its place in the queue. A lease that is checked too early is put
//! back. So a keep-alive costs one hash table lookup, however many leases there are.

use std::collections::{BTreeSet, HashMap, HashSet};

use roost_raft::mutation;

use crate::state::keyspace::Lease;

/// Maximum number of leases that one command expires. The state machine limits the number of their keys.
const LEASES_EXPIRED_AT_ONCE: usize = 256;
/// Maximum number of leases whose remaining time one command stores.
const LEASES_CHECKPOINTED_AT_ONCE: usize = 1024;
/// A remaining time below this value is not worth a checkpoint.
const LEASE_CHECKPOINT_MIN_MS: u64 = 1000;

#[derive(Default)]
pub(super) struct LeaseDeadlines {
    leases: HashMap<i64, LeaseEntry>,
    /// (time of the next check, id). The time is never later than the lease's next event.
    queue: BTreeSet<(u64, i64)>,
    /// Leases that were renewed after their remaining time was stored in the log.
    outdated: BTreeSet<i64>,
}

struct LeaseEntry {
    generation: u64,
    ttl_s: i64,
    deadline_ms: u64,
    /// When the next checkpoint is due.
    checkpoint_ms: u64,
    queued_ms: u64,
    /// The log holds a checkpoint of the remaining time, or may hold one.
    checkpointed: bool,
    /// The lease ran out. It cannot be renewed any more and is being expired.
    ended: bool,
}

/// The outcome of a renewal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Renewed {
    Done,
    /// Must be answered only once [`LeaseDeadlines::checkpointed`] returns false, because a new leader would use the
    /// checkpoint.
    AfterCheckpoint,
    /// The lease had already run out.
    TooLate,
}

/// The leases that need a proposal now.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Due {
    /// Id and generation.
    pub expired: Vec<(i64, u64)>,
    /// Id, generation and remaining time in seconds.
    pub checkpoints: Vec<(i64, u64, i64)>,
}

impl LeaseEntry {
    fn new(now_ms: u64, lease: &Lease) -> Self {
        let left_s = if lease.remaining_ttl_s > 0 { lease.remaining_ttl_s } else { lease.granted_ttl_s };
        let mut held = LeaseEntry {
            generation: lease.generation,
            ttl_s: lease.granted_ttl_s,
            deadline_ms: 0,
            checkpoint_ms: 0,
            queued_ms: 0,
            checkpointed: lease.remaining_ttl_s > 0,
            ended: false,
        };
        // An expiry that an earlier leader began continues at once.
        held.extend(now_ms, if lease.ending { 0 } else { left_s });
        held.queued_ms = held.next_ms();
        held
    }

    fn extend(&mut self, now_ms: u64, left_s: i64) {
        let left_s = if mutation::active("lease-early") { left_s / 2 } else { left_s };
        self.deadline_ms = now_ms.saturating_add(u64::try_from(left_s).unwrap_or(0).saturating_mul(1000));
        self.plan_checkpoint(now_ms);
    }

    /// Plans the next checkpoint after half of the remaining time. So an unrenewed lease has only a few checkpoints. It
    /// ends after at most twice its TTL, even if leaders keep changing.
    fn plan_checkpoint(&mut self, now_ms: u64) {
        let left_ms = self.deadline_ms.saturating_sub(now_ms);
        // The last second is not worth a log entry.
        let worth = left_ms >= 2 * LEASE_CHECKPOINT_MIN_MS;
        self.checkpoint_ms = if worth { now_ms + left_ms / 2 } else { u64::MAX };
    }

    fn next_ms(&self) -> u64 {
        self.deadline_ms.min(self.checkpoint_ms)
    }
}

impl LeaseDeadlines {
    pub fn len(&self) -> usize {
        self.leases.len()
    }

    /// Adds a lease that the log holds. A lease that is already present keeps its deadline.
    pub fn insert(&mut self, now_ms: u64, lease: &Lease) {
        if self.leases.get(&lease.id).is_some_and(|held| held.generation >= lease.generation) {
            return;
        }
        self.remove(lease.id);
        let held = LeaseEntry::new(now_ms, lease);
        self.queue.insert((held.queued_ms, lease.id));
        self.leases.insert(lease.id, held);
    }

    /// Removes a lease that has ended.
    pub fn remove(&mut self, id: i64) {
        if let Some(held) = self.leases.remove(&id) {
            self.queue.remove(&(held.queued_ms, id));
            self.outdated.remove(&id);
        }
    }

    /// Removes a lease of this generation that has ended. A later lease with the same id stays.
    pub fn remove_generation(&mut self, id: i64, generation: u64) {
        if self.leases.get(&id).is_some_and(|held| held.generation == generation) {
            self.remove(id);
        }
    }

    /// Removes all leases that are not in `ids`.
    pub fn retain(&mut self, ids: &HashSet<i64>) {
        let gone: Vec<i64> = self.leases.keys().filter(|id| !ids.contains(id)).copied().collect();
        gone.into_iter().for_each(|id| self.remove(id));
    }

    /// Renews a lease that the log holds.
    pub fn renew(&mut self, now_ms: u64, lease: &Lease) -> Renewed {
        self.insert(now_ms, lease);
        let Some(held) = self.leases.get_mut(&lease.id) else { return Renewed::TooLate };
        if held.ended || held.deadline_ms <= now_ms || held.generation != lease.generation {
            return Renewed::TooLate;
        }
        held.extend(now_ms, held.ttl_s);
        if held.checkpointed {
            self.outdated.insert(lease.id);
            return Renewed::AfterCheckpoint;
        }
        Renewed::Done
    }

    /// Returns whether the log may hold a checkpoint of this lease.
    pub fn checkpointed(&self, id: i64, generation: u64) -> bool {
        self.leases.get(&id).is_some_and(|held| held.generation == generation && held.checkpointed)
    }

    /// Returns the remaining time of a lease in whole seconds.
    pub fn left_s(&self, now_ms: u64, id: i64) -> i64 {
        let left_ms = self.leases.get(&id).map_or(0, |held| held.deadline_ms.saturating_sub(now_ms));
        i64::try_from(left_ms / 1000).unwrap_or(i64::MAX)
    }

    /// Returns the time of the next check.
    pub fn next_ms(&self) -> Option<u64> {
        self.queue.first().map(|(at, _)| *at)
    }

    /// Returns the leases that are due, at most as many of each kind as one command takes. The caller must repeat the
    /// call until it returns none.
    pub fn due(&mut self, now_ms: u64) -> Due {
        let mut due = Due::default();
        while due.expired.len() < LEASES_EXPIRED_AT_ONCE && due.checkpoints.len() < LEASES_CHECKPOINTED_AT_ONCE {
            let Some((at, id)) = self.queue.first().copied().filter(|(at, _)| *at <= now_ms) else { break };
            self.queue.remove(&(at, id));
            let Some(held) = self.leases.get_mut(&id) else { continue };
            if held.deadline_ms <= now_ms {
                held.ended = true;
                due.expired.push((id, held.generation));
                continue;
            }
            if held.checkpoint_ms <= now_ms {
                let left_s = held.deadline_ms.saturating_sub(now_ms).div_ceil(1000);
                due.checkpoints.push((id, held.generation, i64::try_from(left_s).unwrap_or(i64::MAX)));
                held.checkpointed = true;
                held.plan_checkpoint(now_ms);
            }
            held.queued_ms = held.next_ms();
            self.queue.insert((held.queued_ms, id));
        }
        due
    }

    /// Returns the checkpoints that must be cleared, at most as many as one command takes.
    pub fn outdated(&self) -> Vec<(i64, u64, i64)> {
        let ids = self.outdated.iter().take(LEASES_CHECKPOINTED_AT_ONCE);
        ids.filter_map(|id| Some((*id, self.leases.get(id)?.generation, 0))).collect()
    }

    /// Records that these checkpoints were cleared.
    pub fn cleared(&mut self, checkpoints: &[(i64, u64, i64)]) {
        for (id, generation, _) in checkpoints {
            self.outdated.remove(id);
            if let Some(held) = self.leases.get_mut(id).filter(|held| held.generation == *generation) {
                held.checkpointed = false;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lease(id: i64, ttl_s: i64) -> Lease {
        Lease { id, generation: 1, granted_ttl_s: ttl_s, remaining_ttl_s: 0, ending: false }
    }

    fn deadlines(leases: &[Lease]) -> LeaseDeadlines {
        let mut deadlines = LeaseDeadlines::default();
        leases.iter().for_each(|lease| deadlines.insert(0, lease));
        deadlines
    }

    #[test]
    fn the_end_of_a_lease_does_not_end_a_later_lease_with_the_same_id() {
        let mut deadlines = deadlines(&[lease(1, 10)]);
        assert_eq!(deadlines.due(10_000).expired, [(1, 1)]);
        deadlines.insert(10_001, &Lease { generation: 2, ..lease(1, 10) });
        deadlines.remove_generation(1, 1);
        assert_eq!(deadlines.len(), 1);
        assert_eq!(deadlines.due(20_001).expired, [(1, 2)]);
        deadlines.remove_generation(1, 2);
        assert_eq!(deadlines.len(), 0);
    }

    #[test]
    fn a_lease_ends_at_its_deadline_and_a_renewal_moves_it() {
        let (short, long) = (lease(1, 10), lease(2, 60));
        let mut deadlines = deadlines(&[short.clone(), long.clone()]);
        assert_eq!(deadlines.next_ms(), Some(5000), "the first note");
        assert_eq!(deadlines.renew(4000, &short), Renewed::Done);
        assert_eq!(deadlines.due(8999), Due::default(), "it was renewed before its note");
        assert_eq!(deadlines.due(9000).checkpoints, [(1, 1, 5)]);
        assert_eq!((deadlines.left_s(9001, 1), deadlines.left_s(9000, 2)), (4, 51));
        assert_eq!(deadlines.due(11_499), Due::default());
        assert_eq!(deadlines.due(11_500).checkpoints, [(1, 1, 3)]);
        let mut ended = Due::default();
        for at in 11_500..=14_000 {
            assert!(ended.expired.is_empty(), "not before its time");
            ended = deadlines.due(at);
        }
        assert_eq!(ended.expired, [(1, 1)]);
        assert_eq!(deadlines.renew(14_000, &short), Renewed::TooLate);
        assert_eq!(deadlines.due(20_000), Due::default(), "it is on its way");
        deadlines.remove(1);
        assert_eq!(deadlines.len(), 1);
        assert_eq!(deadlines.queue.len(), 1);
    }

    #[test]
    fn a_lease_past_its_deadline_is_not_renewed_even_before_it_was_checked() {
        let mut deadlines = deadlines(&[lease(1, 10)]);
        assert_eq!(deadlines.renew(10_000, &lease(1, 10)), Renewed::TooLate);
    }

    #[test]
    fn a_checkpoint_is_cleared_before_a_renewal_is_answered() {
        let mut deadlines = deadlines(&[lease(1, 10)]);
        assert_eq!(deadlines.due(5000).checkpoints, [(1, 1, 5)]);
        assert!(deadlines.checkpointed(1, 1) && deadlines.outdated().is_empty());
        assert_eq!(deadlines.renew(6000, &lease(1, 10)), Renewed::AfterCheckpoint);
        let checkpoints = deadlines.outdated();
        assert_eq!(checkpoints, [(1, 1, 0)]);
        deadlines.cleared(&checkpoints);
        assert!(!deadlines.checkpointed(1, 1) && deadlines.outdated().is_empty());
        assert_eq!(deadlines.renew(6001, &lease(1, 10)), Renewed::Done);
        assert_eq!(deadlines.left_s(6001, 1), 10);
    }

    #[test]
    fn a_new_leader_uses_the_checkpoint() {
        let checkpointed = Lease { remaining_ttl_s: 7, ..lease(1, 60) };
        let mut deadlines = deadlines(&[checkpointed.clone(), lease(2, 60)]);
        assert_eq!((deadlines.left_s(0, 1), deadlines.left_s(0, 2)), (7, 60));
        assert_eq!(
            deadlines.renew(1, &checkpointed),
            Renewed::AfterCheckpoint,
            "the next leader would go by it as well"
        );
        let ending = Lease { ending: true, ..lease(3, 60) };
        deadlines.insert(1, &ending);
        assert_eq!(deadlines.renew(1, &ending), Renewed::TooLate);
        assert_eq!(deadlines.due(1).expired, [(3, 1)], "what was begun is finished");
    }

    #[test]
    fn leases_with_the_same_id_are_told_apart_by_generation() {
        let mut deadlines = deadlines(&[lease(1, 10)]);
        let second = Lease { generation: 2, ..lease(1, 20) };
        assert_eq!(deadlines.renew(5000, &second), Renewed::Done);
        assert_eq!(deadlines.renew(5000, &lease(1, 10)), Renewed::TooLate, "the first one is gone");
        assert_eq!(deadlines.left_s(5000, 1), 20);
        assert_eq!((deadlines.len(), deadlines.queue.len()), (1, 1));
        deadlines.retain(&HashSet::new());
        assert_eq!((deadlines.len(), deadlines.queue.len()), (0, 0));
    }

    #[test]
    fn due_leases_are_returned_in_batches() {
        let count = i64::try_from(LEASES_EXPIRED_AT_ONCE).unwrap() + 1;
        let leases: Vec<Lease> = (1..=count).map(|id| lease(id, 2)).collect();
        let mut deadlines = deadlines(&leases);
        assert_eq!(deadlines.due(5000).expired.len(), LEASES_EXPIRED_AT_ONCE);
        assert_eq!(deadlines.due(5000).expired.len(), 1);
        assert_eq!(deadlines.due(5000), Due::default());
    }
}

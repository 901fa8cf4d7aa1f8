//! Tracks lease deadlines on the leader's local clock. The code is pure: the current time is passed in.
//!
//! A renewal moves only the lease's deadline, not its position in the queue. A lease that comes up too early is
//! requeued. A keep-alive therefore costs one hash table lookup, regardless of the number of leases.

use std::collections::{BTreeSet, HashMap, HashSet};

use roost_raft::injected_bug;
use roost_state_machine::state::keyspace::Lease;

/// Maximum number of leases that one command expires. The state machine limits the number of their keys.
const EXPIRE_BATCH_MAX: usize = 256;
/// Maximum number of leases whose remaining time one command stores.
const CHECKPOINT_BATCH_MAX: usize = 1024;
/// A remaining time below this value is not worth a checkpoint.
const LEASE_CHECKPOINT_MIN_MS: u64 = 1000;

#[derive(Default)]
pub(super) struct LeaseDeadlines {
    leases: HashMap<i64, LeaseEntry>,
    /// (time of the next check, id). The time is never later than the lease's next event.
    queue: BTreeSet<(u64, i64)>,
    /// Leases that were renewed after a checkpoint, whose stored remaining time must therefore be cleared.
    outdated: BTreeSet<i64>,
}

struct LeaseEntry {
    generation: u64,
    ttl_s: i64,
    deadline_ms: u64,
    /// When the next checkpoint is due.
    checkpoint_ms: u64,
    queued_ms: u64,
    /// Whether the Raft log may contain a checkpoint of the remaining time.
    checkpointed: bool,
    /// The lease ran out. It cannot be renewed any more and is being expired.
    expired: bool,
}

/// The outcome of a renewal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RenewStatus {
    Done,
    /// The response must wait until [`LeaseDeadlines::has_checkpoint`] returns false, because a new leader would
    /// otherwise use the outdated checkpoint.
    AfterCheckpoint,
    Expired,
}

/// A lease's id and generation. The generation distinguishes successive leases with the same id.
pub(super) type LeaseRef = (i64, u64);
/// Id, generation and remaining time in seconds.
pub(super) type LeaseCheckpoint = (i64, u64, i64);

/// The leases that need a proposal now.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct DueLeases {
    pub expired: Vec<LeaseRef>,
    pub checkpoints: Vec<LeaseCheckpoint>,
}

impl LeaseEntry {
    fn new(now_ms: u64, lease: &Lease) -> Self {
        let remaining_s = if lease.remaining_ttl_s > 0 { lease.remaining_ttl_s } else { lease.granted_ttl_s };
        let mut entry = LeaseEntry {
            generation: lease.generation,
            ttl_s: lease.granted_ttl_s,
            deadline_ms: 0,
            checkpoint_ms: 0,
            queued_ms: 0,
            checkpointed: lease.remaining_ttl_s > 0,
            expired: false,
        };
        // An expiry that an earlier leader began continues at once.
        entry.extend(now_ms, if lease.ending { 0 } else { remaining_s });
        entry.queued_ms = entry.next_check_ms();
        entry
    }

    fn extend(&mut self, now_ms: u64, remaining_s: i64) {
        let remaining_s = if injected_bug::is_active("lease-early") { remaining_s / 2 } else { remaining_s };
        self.deadline_ms = now_ms.saturating_add(u64::try_from(remaining_s).unwrap_or(0).saturating_mul(1000));
        self.schedule_checkpoint(now_ms);
    }

    /// Schedules the next checkpoint after half of the remaining time. An unrenewed lease thus needs only a few
    /// checkpoints, and expires after at most twice its TTL even if leaders keep changing.
    fn schedule_checkpoint(&mut self, now_ms: u64) {
        let remaining_ms = self.deadline_ms.saturating_sub(now_ms);
        // The last second is not worth a Raft log entry.
        let is_worthwhile = remaining_ms >= 2 * LEASE_CHECKPOINT_MIN_MS;
        self.checkpoint_ms = if is_worthwhile { now_ms + remaining_ms / 2 } else { u64::MAX };
    }

    fn next_check_ms(&self) -> u64 {
        self.deadline_ms.min(self.checkpoint_ms)
    }
}

impl LeaseDeadlines {
    pub fn len(&self) -> usize {
        self.leases.len()
    }

    /// Starts tracking a stored lease. A lease that is already tracked keeps its deadline.
    pub fn insert(&mut self, now_ms: u64, lease: &Lease) {
        if self.leases.get(&lease.id).is_some_and(|entry| entry.generation >= lease.generation) {
            return;
        }
        self.remove(lease.id);
        let entry = LeaseEntry::new(now_ms, lease);
        self.queue.insert((entry.queued_ms, lease.id));
        self.leases.insert(lease.id, entry);
    }

    pub fn remove(&mut self, id: i64) {
        if let Some(entry) = self.leases.remove(&id) {
            self.queue.remove(&(entry.queued_ms, id));
            self.outdated.remove(&id);
        }
    }

    /// Removes a lease only if its generation matches, so that a newer lease with the same id is kept.
    pub fn remove_generation(&mut self, id: i64, generation: u64) {
        if self.leases.get(&id).is_some_and(|entry| entry.generation == generation) {
            self.remove(id);
        }
    }

    pub fn retain(&mut self, ids: &HashSet<i64>) {
        let stale: Vec<i64> = self.leases.keys().filter(|id| !ids.contains(id)).copied().collect();
        for id in stale {
            self.remove(id);
        }
    }

    /// Renews a stored lease, and starts tracking it if necessary.
    pub fn renew(&mut self, now_ms: u64, lease: &Lease) -> RenewStatus {
        self.insert(now_ms, lease);
        let Some(entry) = self.leases.get_mut(&lease.id) else { return RenewStatus::Expired };
        if entry.expired || entry.deadline_ms <= now_ms || entry.generation != lease.generation {
            return RenewStatus::Expired;
        }
        entry.extend(now_ms, entry.ttl_s);
        if entry.checkpointed {
            self.outdated.insert(lease.id);
            return RenewStatus::AfterCheckpoint;
        }
        RenewStatus::Done
    }

    /// Returns whether the Raft log may contain a checkpoint of this lease.
    pub fn has_checkpoint(&self, id: i64, generation: u64) -> bool {
        self.leases.get(&id).is_some_and(|entry| entry.generation == generation && entry.checkpointed)
    }

    pub fn remaining_s(&self, now_ms: u64, id: i64) -> i64 {
        let remaining_ms = self.leases.get(&id).map_or(0, |entry| entry.deadline_ms.saturating_sub(now_ms));
        i64::try_from(remaining_ms / 1000).unwrap_or(i64::MAX)
    }

    pub fn next_check_ms(&self) -> Option<u64> {
        self.queue.first().map(|(at, _)| *at)
    }

    /// Returns one batch of the leases that are due to expire or be checkpointed. Call it until the batch is empty.
    pub fn take_due(&mut self, now_ms: u64) -> DueLeases {
        let mut due = DueLeases::default();
        while due.expired.len() < EXPIRE_BATCH_MAX && due.checkpoints.len() < CHECKPOINT_BATCH_MAX {
            let Some((at, id)) = self.queue.first().copied().filter(|(at, _)| *at <= now_ms) else { break };
            self.queue.remove(&(at, id));
            let Some(entry) = self.leases.get_mut(&id) else { continue };
            if entry.deadline_ms <= now_ms {
                entry.expired = true;
                due.expired.push((id, entry.generation));
                continue;
            }
            if entry.checkpoint_ms <= now_ms {
                let remaining_s = entry.deadline_ms.saturating_sub(now_ms).div_ceil(1000);
                due.checkpoints.push((id, entry.generation, i64::try_from(remaining_s).unwrap_or(i64::MAX)));
                entry.checkpointed = true;
                entry.schedule_checkpoint(now_ms);
            }
            entry.queued_ms = entry.next_check_ms();
            self.queue.insert((entry.queued_ms, id));
        }
        due
    }

    /// Returns one batch of checkpoints to clear. A remaining time of 0 clears a checkpoint.
    pub fn outdated_checkpoints(&self) -> Vec<LeaseCheckpoint> {
        let ids = self.outdated.iter().take(CHECKPOINT_BATCH_MAX);
        ids.filter_map(|id| Some((*id, self.leases.get(id)?.generation, 0))).collect()
    }

    pub fn mark_cleared(&mut self, checkpoints: &[LeaseCheckpoint]) {
        for (id, generation, _) in checkpoints {
            self.outdated.remove(id);
            if let Some(entry) = self.leases.get_mut(id).filter(|entry| entry.generation == *generation) {
                entry.checkpointed = false;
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
        for lease in leases {
            deadlines.insert(0, lease);
        }
        deadlines
    }

    #[test]
    fn the_end_of_a_lease_does_not_end_a_later_lease_with_the_same_id() {
        let mut deadlines = deadlines(&[lease(1, 10)]);
        assert_eq!(deadlines.take_due(10_000).expired, [(1, 1)]);
        deadlines.insert(10_001, &Lease { generation: 2, ..lease(1, 10) });
        deadlines.remove_generation(1, 1);
        assert_eq!(deadlines.len(), 1);
        assert_eq!(deadlines.take_due(20_001).expired, [(1, 2)]);
        deadlines.remove_generation(1, 2);
        assert_eq!(deadlines.len(), 0);
    }

    #[test]
    fn a_lease_ends_at_its_deadline_and_a_renewal_moves_it() {
        let short = lease(1, 10);
        let long = lease(2, 60);
        let mut deadlines = deadlines(&[short.clone(), long.clone()]);
        assert_eq!(deadlines.next_check_ms(), Some(5000), "the first note");
        assert_eq!(deadlines.renew(4000, &short), RenewStatus::Done);
        assert_eq!(deadlines.take_due(8999), DueLeases::default(), "it was renewed before its note");
        assert_eq!(deadlines.take_due(9000).checkpoints, [(1, 1, 5)]);
        assert_eq!((deadlines.remaining_s(9001, 1), deadlines.remaining_s(9000, 2)), (4, 51));
        assert_eq!(deadlines.take_due(11_499), DueLeases::default());
        assert_eq!(deadlines.take_due(11_500).checkpoints, [(1, 1, 3)]);
        let mut expired = DueLeases::default();
        for at in 11_500..=14_000 {
            assert!(expired.expired.is_empty(), "not before its time");
            expired = deadlines.take_due(at);
        }
        assert_eq!(expired.expired, [(1, 1)]);
        assert_eq!(deadlines.renew(14_000, &short), RenewStatus::Expired);
        assert_eq!(deadlines.take_due(20_000), DueLeases::default(), "it is on its way");
        deadlines.remove(1);
        assert_eq!(deadlines.len(), 1);
        assert_eq!(deadlines.queue.len(), 1);
    }

    #[test]
    fn a_lease_past_its_deadline_is_not_renewed_even_before_it_was_checked() {
        let mut deadlines = deadlines(&[lease(1, 10)]);
        assert_eq!(deadlines.renew(10_000, &lease(1, 10)), RenewStatus::Expired);
    }

    #[test]
    fn a_checkpoint_is_cleared_before_a_renewal_is_answered() {
        let mut deadlines = deadlines(&[lease(1, 10)]);
        assert_eq!(deadlines.take_due(5000).checkpoints, [(1, 1, 5)]);
        assert!(deadlines.has_checkpoint(1, 1) && deadlines.outdated_checkpoints().is_empty());
        assert_eq!(deadlines.renew(6000, &lease(1, 10)), RenewStatus::AfterCheckpoint);
        let checkpoints = deadlines.outdated_checkpoints();
        assert_eq!(checkpoints, [(1, 1, 0)]);
        deadlines.mark_cleared(&checkpoints);
        assert!(!deadlines.has_checkpoint(1, 1) && deadlines.outdated_checkpoints().is_empty());
        assert_eq!(deadlines.renew(6001, &lease(1, 10)), RenewStatus::Done);
        assert_eq!(deadlines.remaining_s(6001, 1), 10);
    }

    #[test]
    fn a_new_leader_uses_the_checkpoint() {
        let checkpointed = Lease { remaining_ttl_s: 7, ..lease(1, 60) };
        let mut deadlines = deadlines(&[checkpointed.clone(), lease(2, 60)]);
        assert_eq!((deadlines.remaining_s(0, 1), deadlines.remaining_s(0, 2)), (7, 60));
        assert_eq!(
            deadlines.renew(1, &checkpointed),
            RenewStatus::AfterCheckpoint,
            "the next leader would go by it as well"
        );
        let ending = Lease { ending: true, ..lease(3, 60) };
        deadlines.insert(1, &ending);
        assert_eq!(deadlines.renew(1, &ending), RenewStatus::Expired);
        assert_eq!(deadlines.take_due(1).expired, [(3, 1)], "what was begun is finished");
    }

    #[test]
    fn leases_with_the_same_id_are_told_apart_by_generation() {
        let mut deadlines = deadlines(&[lease(1, 10)]);
        let second = Lease { generation: 2, ..lease(1, 20) };
        assert_eq!(deadlines.renew(5000, &second), RenewStatus::Done);
        assert_eq!(deadlines.renew(5000, &lease(1, 10)), RenewStatus::Expired, "the first one is gone");
        assert_eq!(deadlines.remaining_s(5000, 1), 20);
        assert_eq!((deadlines.len(), deadlines.queue.len()), (1, 1));
        deadlines.retain(&HashSet::new());
        assert_eq!((deadlines.len(), deadlines.queue.len()), (0, 0));
    }

    #[test]
    fn due_leases_are_returned_in_batches() {
        let count = i64::try_from(EXPIRE_BATCH_MAX).unwrap() + 1;
        let leases: Vec<Lease> = (1..=count).map(|id| lease(id, 2)).collect();
        let mut deadlines = deadlines(&leases);
        assert_eq!(deadlines.take_due(5000).expired.len(), EXPIRE_BATCH_MAX);
        assert_eq!(deadlines.take_due(5000).expired.len(), 1);
        assert_eq!(deadlines.take_due(5000), DueLeases::default());
    }
}

//! A fair queue that decides which tasks the leader drives now. Each active task holds a permit, and collections share
//! the permits evenly. A task that is backing off or blocked holds none, so no collection can starve another.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use roost_state_machine::pb::store::{self, TaskKind};
use roost_state_machine::state::data::task::{RANK_ASSIGNED, RANK_URGENT, is_compaction, kind_rank};
use tokio::time::Instant;

/// Maximum number of active tasks per pool, including those waiting for a node. Sorts have a separate pool, because
/// searches wait for them. Tests use a lower limit so that they can reach it.
const PERMITS: usize = if cfg!(test) { 64 } else { 1024 };
/// A collection with fewer permits than this may draw on the reserve when the regular permits are all taken.
const MIN_SHARE: usize = 4;
const RESERVE_PERMITS: usize = PERMITS / 2;
/// One in this many of a collection's permits goes to its oldest task, so that urgent tasks cannot starve the others.
const OLDEST_EVERY: u64 = 8;
/// Bounds of the exponential backoff before a failed task is retried.
const BACKOFF_MIN: Duration = Duration::from_millis(200);
const BACKOFF_MAX: Duration = Duration::from_secs(60);

/// A task's entry in the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Ticket {
    pub id: i64,
    pub collection_id: i64,
    pub kind: TaskKind,
    /// Whether a previous leader has assigned the task to a node.
    pub is_assigned: bool,
    /// The attempts that have failed in this term.
    pub failures: u32,
    /// The subset of `failures` that a node attributed to the task itself.
    pub task_faults: u32,
}

impl Ticket {
    pub fn new(task: &store::Task) -> Self {
        Ticket {
            id: task.id,
            collection_id: task.collection_id,
            kind: task.kind(),
            is_assigned: task.node != 0,
            failures: 0,
            task_faults: 0,
        }
    }

    /// Lower values go first. Tasks that keep failing get only the slots that no other task needs.
    pub fn priority(&self) -> u8 {
        match self.task_faults {
            _ if self.is_assigned => RANK_ASSIGNED,
            // A compaction keeps its priority: sorts may be waiting for it, and it is abandoned after a few attempts.
            _ if is_compaction(self.kind) => kind_rank(self.kind),
            0 => kind_rank(self.kind),
            1 => kind_rank(self.kind).max(kind_rank(TaskKind::Index)),
            _ => u8::MAX,
        }
    }

    fn backoff(&self) -> Duration {
        BACKOFF_MIN.saturating_mul(2_u32.saturating_pow(self.failures.saturating_sub(1))).min(BACKOFF_MAX)
    }
}

/// The outcome of driving one attempt of a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The task no longer exists.
    Removed,
    /// The task has not failed, but needs another attempt.
    Requeue,
    /// The node or Raft was unavailable, so the task keeps its priority.
    Interrupted,
    /// A node has reported a failure.
    Failed,
}

/// All unfinished tasks.
#[derive(Default)]
pub(super) struct TaskQueue {
    urgent: Pool,
    normal: Pool,
    delayed: BTreeMap<(Instant, i64), Ticket>,
    /// The tasks that wait for another task of their collection.
    blocked: HashMap<i64, Vec<Ticket>>,
}

impl TaskQueue {
    pub fn add(&mut self, ticket: Ticket) {
        self.pool(&ticket)
            .update(ticket.collection_id, |share| _ = share.waiting.insert((ticket.priority(), ticket.id), ticket));
    }

    /// Grants a permit to the next task, which holds it until [`Self::finish`] or [`Self::block`].
    pub fn next(&mut self, now: Instant) -> Option<Ticket> {
        while let Some(first) = self.delayed.first_entry().filter(|first| first.key().0 <= now) {
            let ticket = first.remove();
            self.add(ticket);
        }
        self.urgent.next().or_else(|| self.normal.next())
    }

    /// Parks a task until another task of its collection finishes an attempt.
    pub fn block(&mut self, ticket: Ticket) {
        self.release(&ticket);
        self.blocked.entry(ticket.collection_id).or_default().push(ticket);
    }

    pub fn unblock(&mut self, collection_id: i64) {
        for blocked in self.blocked.remove(&collection_id).unwrap_or_default() {
            self.add(blocked);
        }
    }

    pub fn finish(&mut self, ticket: Ticket, outcome: Outcome, now: Instant) {
        self.release(&ticket);
        self.unblock(ticket.collection_id);
        let ticket = Ticket { is_assigned: false, ..ticket };
        match outcome {
            Outcome::Removed => {}
            Outcome::Requeue => self.add(ticket),
            Outcome::Interrupted | Outcome::Failed => {
                let task_faults = ticket.task_faults.saturating_add(u32::from(outcome == Outcome::Failed));
                let ticket = Ticket { failures: ticket.failures.saturating_add(1), task_faults, ..ticket };
                self.delayed.insert((now + ticket.backoff(), ticket.id), ticket);
            }
        }
    }

    /// Returns when the earliest backoff ends.
    pub fn next_retry(&self) -> Option<Instant> {
        self.delayed.first_key_value().map(|((until, _), _)| *until)
    }

    fn release(&mut self, ticket: &Ticket) {
        let pool = self.pool(ticket);
        pool.active = pool.active.saturating_sub(1);
        pool.update(ticket.collection_id, |share| share.active = share.active.saturating_sub(1));
    }

    fn pool(&mut self, ticket: &Ticket) -> &mut Pool {
        if ticket.priority() <= RANK_URGENT { &mut self.urgent } else { &mut self.normal }
    }
}

/// A pool of permits, and the tasks that wait for them.
#[derive(Default)]
struct Pool {
    active: usize,
    shares: HashMap<i64, Share>,
    /// The collections with waiting tasks, fewest permits first.
    ready: BTreeSet<(Rank, i64)>,
}

/// A collection's sort key: its number of active tasks, then the priority and id of its first waiting task.
type Rank = (usize, (u8, i64));

/// The tasks of one collection.
#[derive(Default)]
struct Share {
    active: usize,
    /// The number of permits granted so far.
    granted: u64,
    waiting: BTreeMap<(u8, i64), Ticket>,
}

impl Share {
    fn rank(&self) -> Option<Rank> {
        self.waiting.first_key_value().map(|(first, _)| (self.active, *first))
    }

    fn grant(&mut self) -> Option<Ticket> {
        self.active += 1;
        self.granted += 1;
        let first = *self.waiting.first_key_value()?.0;
        let next_priority =
            |(priority, _): &(u8, i64)| Some(*self.waiting.range((priority.checked_add(1)?, i64::MIN)..).next()?.0);
        let oldest = || std::iter::successors(Some(first), next_priority).min_by_key(|(_, id)| *id);
        let key = if self.granted.is_multiple_of(OLDEST_EVERY) { oldest()? } else { first };
        self.waiting.remove(&key)
    }
}

impl Pool {
    fn next(&mut self) -> Option<Ticket> {
        let ((active, _), collection_id) = *self.ready.first()?;
        let limit = if active < MIN_SHARE { PERMITS + RESERVE_PERMITS } else { PERMITS };
        if self.active >= limit {
            return None;
        }
        self.active += 1;
        self.update(collection_id, Share::grant)
    }

    /// Updates a collection's share, and keeps its entry in `ready` in sync.
    fn update<T>(&mut self, collection_id: i64, update: impl FnOnce(&mut Share) -> T) -> T {
        let share = self.shares.entry(collection_id).or_default();
        if let Some(rank) = share.rank() {
            self.ready.remove(&(rank, collection_id));
        }
        let result = update(share);
        match share.rank() {
            Some(rank) => _ = self.ready.insert((rank, collection_id)),
            None if share.active == 0 => _ = self.shares.remove(&collection_id),
            None => {}
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ticket(id: i64, collection_id: i64, kind: TaskKind) -> Ticket {
        Ticket { id, collection_id, kind, is_assigned: false, failures: 0, task_faults: 0 }
    }

    fn take_all(queue: &mut TaskQueue, now: Instant) -> Vec<Ticket> {
        std::iter::from_fn(|| queue.next(now)).collect()
    }

    #[test]
    fn a_collection_gets_its_share_while_another_has_all_permits() {
        let mut queue = TaskQueue::default();
        let now = Instant::now();
        for id in 0..5000 {
            queue.add(ticket(id, 1, TaskKind::Index));
        }
        let first = take_all(&mut queue, now);
        assert_eq!(first.len(), PERMITS);
        for id in 5000..5100 {
            queue.add(ticket(id, 2, TaskKind::Index));
        }
        assert_eq!(
            take_all(&mut queue, now).iter().map(|ticket| ticket.collection_id).collect::<Vec<_>>(),
            [2; MIN_SHARE]
        );
        for ticket in &first[..PERMITS / 4] {
            queue.finish(*ticket, Outcome::Removed, now);
        }
        assert_eq!(
            take_all(&mut queue, now).iter().filter(|ticket| ticket.collection_id == 2).count(),
            PERMITS / 4 - MIN_SHARE
        );
        queue.add(ticket(6000, 1, TaskKind::Sort));
        assert_eq!(queue.next(now).unwrap().id, 6000, "sorts have their own places");
    }

    #[test]
    fn a_failed_task_backs_off_without_a_permit_and_then_goes_last() {
        let mut queue = TaskQueue::default();
        let mut now = Instant::now();
        queue.add(ticket(1, 1, TaskKind::Sort));
        for backoff_ms in [200, 400, 800] {
            let failing = queue.next(now).unwrap();
            queue.finish(failing, Outcome::Failed, now);
            assert_eq!((queue.next(now), queue.urgent.active + queue.normal.active), (None, 0));
            now += Duration::from_millis(backoff_ms);
            assert_eq!(queue.next_retry(), Some(now));
        }
        queue.add(ticket(2, 1, TaskKind::Json));
        assert_eq!(take_all(&mut queue, now).iter().map(|ticket| ticket.id).collect::<Vec<_>>(), [2, 1]);
        assert_eq!(Ticket { failures: u32::MAX, ..ticket(1, 1, TaskKind::Sort) }.backoff(), BACKOFF_MAX);
    }

    #[test]
    fn steady_index_builds_leave_permits_to_an_older_task() {
        let mut queue = TaskQueue::default();
        queue.add(ticket(1, 1, TaskKind::Json));
        for id in 2..5000 {
            queue.add(ticket(id, 1, TaskKind::Index));
        }
        let granted = take_all(&mut queue, Instant::now());
        assert_eq!(granted.iter().position(|ticket| ticket.id == 1), Some(7));
    }

    #[test]
    fn an_interrupted_task_backs_off_and_keeps_its_priority() {
        let mut queue = TaskQueue::default();
        let mut now = Instant::now();
        queue.add(ticket(2, 1, TaskKind::Sort));
        for _ in 0..3 {
            let interrupted = queue.next(now).unwrap();
            queue.finish(interrupted, Outcome::Interrupted, now);
            assert_eq!(queue.next(now), None);
            now = queue.next_retry().unwrap();
        }
        queue.add(ticket(1, 1, TaskKind::Index));
        assert_eq!(take_all(&mut queue, now).iter().map(|ticket| ticket.id).collect::<Vec<_>>(), [2, 1]);
    }

    #[test]
    fn a_blocked_task_is_requeued_when_another_of_its_collection_ends() {
        let mut queue = TaskQueue::default();
        let now = Instant::now();
        queue.add(ticket(1, 1, TaskKind::L0Compaction));
        queue.add(ticket(2, 1, TaskKind::Sort));
        let [l0, sort] = take_all(&mut queue, now)[..] else { panic!() };
        queue.block(sort);
        assert_eq!(queue.next(now), None);
        queue.finish(l0, Outcome::Removed, now);
        assert_eq!(queue.next(now), Some(sort));
    }
}

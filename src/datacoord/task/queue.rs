//! Decides which tasks the leader handles now. Collections take turns, and a task that pauses after a failure or waits
//! for another task takes no place. So the tasks of one collection never stop those of another.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use roost_core::pb::store::{self, TaskKind};
use roost_core::state::task::{ASSIGNED, SORTS, is_compaction, place_of};
use tokio::time::Instant;

/// Maximum number of tasks that the leader handles at the same time, including those that wait for a node. Sorts have
/// as many places of their own, because searches wait for them. Tests have fewer, so that they reach the limit.
const PLACES: usize = if cfg!(test) { 64 } else { 1024 };
/// A collection gets this many further places while others have taken all, until the reserve is used up too.
const SHARE: usize = 4;
const RESERVE: usize = PLACES / 2;
/// Pause before a failed task is tried again; doubles from the first to the second.
const PAUSE_MIN: Duration = Duration::from_millis(200);
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// What the queue knows about a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Ticket {
    pub id: i64,
    pub collection_id: i64,
    pub kind: TaskKind,
    /// A previous leader has given the task to a node.
    pub is_assigned: bool,
    /// The attempts that have failed in this term.
    pub failures: u32,
    /// Those of them for which a node has blamed the task.
    pub faults: u32,
}

impl Ticket {
    pub fn of(task: &store::Task) -> Self {
        Ticket {
            id: task.id,
            collection_id: task.collection_id,
            kind: task.kind(),
            is_assigned: task.node != 0,
            failures: 0,
            faults: 0,
        }
    }

    /// Returns the task's rank; lower ones go first. Tasks that keep failing get the slots that no other task wants.
    pub fn place(&self) -> u8 {
        match self.faults {
            _ if self.is_assigned => ASSIGNED,
            // Sorts may wait for a compaction, and it is given up after a few attempts.
            _ if is_compaction(self.kind) => place_of(self.kind),
            0 => place_of(self.kind),
            1 => place_of(self.kind).max(place_of(TaskKind::Index)),
            _ => u8::MAX,
        }
    }

    fn pause(&self) -> Duration {
        PAUSE_MIN.saturating_mul(2_u32.saturating_pow(self.failures.saturating_sub(1))).min(PAUSE_MAX)
    }
}

/// How the leader's turn with a task has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ended {
    /// The task no longer exists.
    Gone,
    /// It needs another attempt, without a failure.
    Again,
    /// The node or the log was unavailable, so the task keeps its rank.
    Interrupted,
    /// A node has reported a failure.
    Failed,
}

/// All unfinished tasks.
#[derive(Default)]
pub(super) struct Queue {
    urgent: Pool,
    others: Pool,
    paused: BTreeMap<(Instant, i64), Ticket>,
    /// The tasks that wait for another task of their collection.
    held: HashMap<i64, Vec<Ticket>>,
}

impl Queue {
    pub fn add(&mut self, ticket: Ticket) {
        self.pool(&ticket)
            .change(ticket.collection_id, |share| _ = share.waiting.insert((ticket.place(), ticket.id), ticket));
    }

    /// Returns the next task that gets a place. It has the place until [`Self::end`] or [`Self::hold`].
    pub fn next(&mut self, now: Instant) -> Option<Ticket> {
        while let Some(first) = self.paused.first_entry().filter(|first| first.key().0 <= now) {
            let ticket = first.remove();
            self.add(ticket);
        }
        self.urgent.next().or_else(|| self.others.next())
    }

    /// Puts a task aside until another task of its collection has ended its turn.
    pub fn hold(&mut self, ticket: Ticket) {
        self.free(&ticket);
        self.held.entry(ticket.collection_id).or_default().push(ticket);
    }

    pub fn end(&mut self, ticket: Ticket, ended: Ended, now: Instant) {
        self.free(&ticket);
        for held in self.held.remove(&ticket.collection_id).unwrap_or_default() {
            self.add(held);
        }
        let ticket = Ticket { is_assigned: false, ..ticket };
        match ended {
            Ended::Gone => {}
            Ended::Again => self.add(ticket),
            Ended::Interrupted | Ended::Failed => {
                let faults = ticket.faults.saturating_add(u32::from(ended == Ended::Failed));
                let ticket = Ticket { failures: ticket.failures.saturating_add(1), faults, ..ticket };
                self.paused.insert((now + ticket.pause(), ticket.id), ticket);
            }
        }
    }

    /// Returns when the first pause ends.
    pub fn pause_ends(&self) -> Option<Instant> {
        self.paused.first_key_value().map(|((until, _), _)| *until)
    }

    fn free(&mut self, ticket: &Ticket) {
        let pool = self.pool(ticket);
        pool.taken = pool.taken.saturating_sub(1);
        pool.change(ticket.collection_id, |share| share.taken = share.taken.saturating_sub(1));
    }

    fn pool(&mut self, ticket: &Ticket) -> &mut Pool {
        if ticket.place() <= SORTS { &mut self.urgent } else { &mut self.others }
    }
}

/// Places, and the tasks that wait for them.
#[derive(Default)]
struct Pool {
    taken: usize,
    shares: HashMap<i64, Share>,
    /// The collections with waiting tasks, those with the fewest places first.
    turns: BTreeSet<(Turn, i64)>,
}

/// The places that a collection has, and the rank and the id of its first waiting task.
type Turn = (usize, (u8, i64));

/// The tasks of one collection.
#[derive(Default)]
struct Share {
    taken: usize,
    waiting: BTreeMap<(u8, i64), Ticket>,
}

impl Share {
    fn turn(&self) -> Option<Turn> {
        self.waiting.first_key_value().map(|(first, _)| (self.taken, *first))
    }
}

impl Pool {
    fn next(&mut self) -> Option<Ticket> {
        let ((own, _), collection_id) = *self.turns.first()?;
        let places = if own < SHARE { PLACES + RESERVE } else { PLACES };
        if self.taken >= places {
            return None;
        }
        self.taken += 1;
        self.change(collection_id, |share| {
            share.taken += 1;
            share.waiting.pop_first().map(|(_, ticket)| ticket)
        })
    }

    /// Changes a collection's share, and its turn with it.
    fn change<T>(&mut self, collection_id: i64, change: impl FnOnce(&mut Share) -> T) -> T {
        let share = self.shares.entry(collection_id).or_default();
        if let Some(turn) = share.turn() {
            self.turns.remove(&(turn, collection_id));
        }
        let result = change(share);
        match share.turn() {
            Some(turn) => _ = self.turns.insert((turn, collection_id)),
            None if share.taken == 0 => _ = self.shares.remove(&collection_id),
            None => {}
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ticket(id: i64, collection_id: i64, kind: TaskKind) -> Ticket {
        Ticket { id, collection_id, kind, is_assigned: false, failures: 0, faults: 0 }
    }

    fn take_all(queue: &mut Queue, now: Instant) -> Vec<Ticket> {
        std::iter::from_fn(|| queue.next(now)).collect()
    }

    #[test]
    fn a_collection_gets_its_share_while_another_has_all_places() {
        let mut queue = Queue::default();
        let now = Instant::now();
        (0..5000).for_each(|id| queue.add(ticket(id, 1, TaskKind::Index)));
        let first = take_all(&mut queue, now);
        assert_eq!(first.len(), PLACES);
        (5000..5100).for_each(|id| queue.add(ticket(id, 2, TaskKind::Index)));
        assert_eq!(take_all(&mut queue, now).iter().map(|ticket| ticket.collection_id).collect::<Vec<_>>(), [2; SHARE]);
        first[..PLACES / 4].iter().for_each(|ticket| queue.end(*ticket, Ended::Gone, now));
        assert_eq!(
            take_all(&mut queue, now).iter().filter(|ticket| ticket.collection_id == 2).count(),
            PLACES / 4 - SHARE
        );
        queue.add(ticket(6000, 1, TaskKind::Sort));
        assert_eq!(queue.next(now).unwrap().id, 6000, "sorts have their own places");
    }

    #[test]
    fn a_failed_task_pauses_without_a_place_and_then_goes_last() {
        let mut queue = Queue::default();
        let mut now = Instant::now();
        queue.add(ticket(1, 1, TaskKind::Sort));
        for pause_ms in [200, 400, 800] {
            let failing = queue.next(now).unwrap();
            queue.end(failing, Ended::Failed, now);
            assert_eq!((queue.next(now), queue.urgent.taken + queue.others.taken), (None, 0));
            now += Duration::from_millis(pause_ms);
            assert_eq!(queue.pause_ends(), Some(now));
        }
        queue.add(ticket(2, 1, TaskKind::Json));
        assert_eq!(take_all(&mut queue, now).iter().map(|ticket| ticket.id).collect::<Vec<_>>(), [2, 1]);
        assert_eq!(Ticket { failures: u32::MAX, ..ticket(1, 1, TaskKind::Sort) }.pause(), PAUSE_MAX);
    }

    #[test]
    fn an_interrupted_task_pauses_and_keeps_its_rank() {
        let mut queue = Queue::default();
        let mut now = Instant::now();
        queue.add(ticket(2, 1, TaskKind::Sort));
        for _ in 0..3 {
            let interrupted = queue.next(now).unwrap();
            queue.end(interrupted, Ended::Interrupted, now);
            assert_eq!(queue.next(now), None);
            now = queue.pause_ends().unwrap();
        }
        queue.add(ticket(1, 1, TaskKind::Index));
        assert_eq!(take_all(&mut queue, now).iter().map(|ticket| ticket.id).collect::<Vec<_>>(), [2, 1]);
    }

    #[test]
    fn a_held_task_returns_when_another_of_its_collection_ends() {
        let mut queue = Queue::default();
        let now = Instant::now();
        queue.add(ticket(1, 1, TaskKind::L0Compaction));
        queue.add(ticket(2, 1, TaskKind::Sort));
        let [deletes, sort] = take_all(&mut queue, now)[..] else { panic!() };
        queue.hold(sort);
        assert_eq!(queue.next(now), None);
        queue.end(deletes, Ended::Gone, now);
        assert_eq!(queue.next(now), Some(sort));
    }
}

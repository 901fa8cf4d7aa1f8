//! Orders that are not complete. Loads wait in a queue for their node, the most urgent first. An order is complete when
//! the nodes that it changed have confirmed the change, in a report requested after the order.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use roost_core::process::backoff::Backoff;
use tokio::task::AbortHandle;

use super::load_queue::{Key, LoadQueue, Ticket};
use super::order::{Order, OrderKey, Purpose};
use super::target::Target;
use crate::limits;

/// Pause before an order is repeated if the node has executed it without the expected result.
const SERVING_REPEATED: Duration = Duration::from_secs(1);
/// The longest such pause for upkeep, which doubles each time. Nodes ignore statistics that their settings turn off.
const UPKEEP_REPEATED_MAX: Duration = Duration::from_secs(600);
/// An order that has failed this often in a row is reported to operators.
const FAILURES_REPORTED: u32 = 3;

/// Tracks orders by collection and subject.
#[derive(Default)]
pub struct Runs {
    open: BTreeMap<Key, Run>,
    failed: BTreeMap<Key, Failure>,
    /// By node.
    queues: BTreeMap<i64, LoadQueue>,
    tickets: u64,
    /// The last orders that do not change a node's report, with their target and time.
    repeatable: BTreeMap<Key, (i64, Instant)>,
    /// The upkeep that nodes have executed, by collection, and when it may be ordered again.
    executed: BTreeMap<(i64, Order), (Backoff, Instant)>,
}

struct Run {
    order: Order,
    stage: Stage,
    since: Instant,
}

enum Stage {
    Waiting(Ticket),
    /// The call's task is missing until its request is built.
    Running(Option<AbortHandle>),
    /// These nodes must still report.
    Done {
        at: Instant,
        nodes: BTreeSet<i64>,
    },
}

struct Failure {
    backoff: Backoff,
    retry_at: Instant,
    count: u32,
    error: String,
    is_upkeep: bool,
    /// The delegator that cannot search the target without this order.
    delegator: Option<i64>,
}

fn of<T>(map: &BTreeMap<Key, T>, collection: i64) -> impl Iterator<Item = (&OrderKey, &T)> {
    let all = map.range((collection, OrderKey::Shard(String::new(), i64::MIN))..);
    all.take_while(move |((id, _), _)| *id == collection).map(|((_, key), value)| (key, value))
}

impl Runs {
    /// Returns the subjects whose orders are not complete or wait for their next attempt, with the worker of a load.
    pub fn busy(&self, collection: i64) -> BTreeMap<OrderKey, Option<i64>> {
        let paused = of(&self.failed, collection).filter(|(_, failure)| failure.retry_at > Instant::now());
        let open = of(&self.open, collection).map(|(key, run)| (key, run.order.loads().and(run.order.worker())));
        paused.map(|(key, _)| (key, None)).chain(open).map(|(key, worker)| (key.clone(), worker)).collect()
    }

    pub fn concerns(&self, collection: i64) -> bool {
        of(&self.open, collection).next().is_some()
    }

    /// Whether an open order changes which data the nodes have. Upkeep counts only if it delays a segment's release.
    pub fn holds_up(&self, collection: i64, target: &Target) -> bool {
        let is_spare = |key: &OrderKey| matches!(key, OrderKey::Segment(segment, _) if !target.has(*segment));
        of(&self.open, collection).any(|(key, run)| !run.order.is_upkeep() || is_spare(key))
    }

    /// Whether open orders bring the delegators closer to searching this target. Those that have failed before may
    /// never end, and a delegator that is still to start needs the newest target.
    pub fn advance_to(&self, collection: i64, target: &Target) -> bool {
        let mut advance = false;
        for (key, run) in of(&self.open, collection) {
            let is_needed = match &run.order {
                Order::Watch { .. } if matches!(run.stage, Stage::Waiting(_)) => return false,
                Order::Load { purpose: Purpose::Drain | Purpose::Balance, .. } => false,
                Order::Load { segment, .. } | Order::Route { segment, .. } => !advance && target.has(*segment),
                Order::Sync { .. } => true,
                _ => false,
            };
            advance |= is_needed && !self.failed.contains_key(&(collection, key.clone()));
        }
        advance
    }

    /// Whether an order other than upkeep waits for its next attempt.
    pub fn is_retrying(&self, collection: i64) -> bool {
        of(&self.failed, collection).any(|(_, failure)| !failure.is_upkeep && failure.retry_at > Instant::now())
    }

    /// Whether a load of the collection waits for its node.
    pub fn is_waiting(&self, collection: i64) -> bool {
        of(&self.open, collection).any(|(_, run)| matches!(run.stage, Stage::Waiting(_)))
    }

    /// Whether a node executes an order of the collection, other than upkeep.
    pub fn is_running(&self, collection: i64) -> bool {
        of(&self.open, collection).any(|(_, run)| matches!(run.stage, Stage::Running(_)) && !run.order.is_upkeep())
    }

    /// Returns the oldest order other than upkeep, whether it was sent, and its age.
    pub fn oldest(&self, collection: i64) -> Option<(&Order, bool, Duration)> {
        let runs = of(&self.open, collection).map(|(_, run)| run).filter(|run| !run.order.is_upkeep());
        let run = runs.min_by_key(|run| run.since)?;
        Some((&run.order, !matches!(run.stage, Stage::Waiting(_)), run.since.elapsed()))
    }

    /// Returns the number of an order's failures in a row.
    pub fn failures(&self, collection: i64, order: &Order) -> u32 {
        self.failed.get(&(collection, order.key())).map_or(0, |failure| failure.count)
    }

    /// Returns the delegators whose orders towards the target keep failing.
    pub fn failing_delegators(&self, collection: i64) -> BTreeSet<i64> {
        let failures = of(&self.failed, collection).map(|(_, failure)| failure);
        failures.filter(|failure| failure.count >= FAILURES_REPORTED).filter_map(|failure| failure.delegator).collect()
    }

    /// Returns the delegators that were sent a segment's files and have not answered yet, as subjects of their orders.
    pub fn loading_through(&self, collection: i64) -> BTreeSet<OrderKey> {
        let running = of(&self.open, collection).filter(|(_, run)| matches!(run.stage, Stage::Running(_)));
        let shard = |order: &Order| match order {
            Order::Load { channel, delegator, .. } | Order::Route { channel, delegator, .. } => {
                Some(OrderKey::Shard(channel.clone(), *delegator))
            }
            _ => None,
        };
        running.filter_map(|(_, run)| shard(&run.order)).collect()
    }

    /// Whether an order of the collection has failed lately.
    pub fn has_failed(&self, collection: i64) -> bool {
        of(&self.failed, collection).next().is_some()
    }

    /// Returns the error of an order that keeps failing.
    pub fn failure(&self, collection: i64) -> Option<String> {
        let is_needed = |key: &OrderKey, failure: &Failure| {
            failure.retry_at > Instant::now() || self.open.contains_key(&(collection, key.clone()))
        };
        let found =
            of(&self.failed, collection).find(|(key, one)| one.count >= FAILURES_REPORTED && is_needed(key, one));
        found.map(|(_, failure)| failure.error.clone())
    }

    /// Returns all orders with their collections, and whether they were sent.
    pub fn all(&self) -> impl ExactSizeIterator<Item = (i64, &Order, bool)> {
        self.open.iter().map(|((id, _), run)| (*id, &run.order, !matches!(run.stage, Stage::Waiting(_))))
    }

    /// Returns the number of a node's running and waiting loads.
    pub fn loading(&self, node: i64) -> usize {
        self.queues.get(&node).map_or(0, LoadQueue::len)
    }

    /// Adds an order, unless its subject has one. Returns whether it must be sent now, because it needs no queue.
    pub fn add(&mut self, collection: i64, order: &Order) -> bool {
        let key = (collection, order.key());
        if self.open.contains_key(&key) {
            return false;
        }
        let stage = order.queue().map_or(Stage::Running(None), |(node, purpose)| {
            self.tickets += 1;
            self.queues.entry(node).or_default().add((purpose, self.tickets), key.clone());
            Stage::Waiting((purpose, self.tickets))
        });
        self.open.insert(key, Run { order: order.clone(), stage, since: Instant::now() });
        order.queue().is_none()
    }

    /// Takes the most urgent waiting order whose node has room. It must be sent or cancelled.
    pub fn take(&mut self) -> Option<(i64, Order)> {
        let ready = self.queues.values_mut().filter_map(|queue| Some((queue.first()?, queue)));
        let (ticket, queue) = ready.min_by_key(|(ticket, _)| *ticket)?;
        let key = queue.start(ticket)?;
        let run = self.open.get_mut(&key)?;
        run.stage = Stage::Running(None);
        Some((key.0, run.order.clone()))
    }

    pub fn sent(&mut self, key: &Key, task: AbortHandle) {
        if let Some(run) = self.open.get_mut(key) {
            run.stage = Stage::Running(Some(task));
        }
    }

    /// Whether the same order was sent a moment ago for this version of the target. Otherwise records the order.
    pub fn is_repeated(&mut self, key: Key, target: i64) -> bool {
        let now = Instant::now();
        match self.repeatable.get(&key) {
            Some((version, at)) if *version == target && now < *at + SERVING_REPEATED => true,
            _ => {
                self.repeatable.insert(key, (target, now));
                false
            }
        }
    }

    /// Returns the end of the pause of an upkeep that was executed before, unless that has passed.
    pub fn rests_until(&self, collection: i64, order: &Order) -> Option<Instant> {
        self.executed.get(&(collection, order.clone())).map(|(_, at)| *at).filter(|at| *at > Instant::now())
    }

    fn rest(&mut self, collection: i64, order: &Order, now: Instant) {
        let first = (Backoff::new(SERVING_REPEATED, UPKEEP_REPEATED_MAX), now);
        let (backoff, again_at) = self.executed.entry((collection, order.clone())).or_insert(first);
        // No report shows the effect of this order.
        if matches!(order, Order::Define { .. }) {
            backoff.slow_down();
        }
        *again_at = now + backoff.pause();
    }

    /// Forgets the upkeep of a released collection. Its next load may need the same at once.
    pub fn forget_upkeep(&mut self, collection: i64) {
        let first = (collection, Order::Watch { channel: String::new(), node: 0, replica: 0 });
        let keys = self.executed.range(first..).map(|(key, _)| key).take_while(|(id, _)| *id == collection);
        for key in keys.cloned().collect::<Vec<_>>() {
            self.executed.remove(&key);
        }
    }

    /// Records the result of a call. A failed order is retried after a pause that grows with each failure.
    pub fn ended(&mut self, collection: i64, order: &Order, outcome: Result<(), String>) {
        let (key, now) = ((collection, order.key()), Instant::now());
        // The order may have been cancelled just after its call ended.
        if !self.open.get(&key).is_some_and(|run| run.order == *order && matches!(run.stage, Stage::Running(_))) {
            return;
        }
        self.cancel(&key);
        let first = (Backoff::new(limits::SERVING_RETRY_MIN, limits::SERVING_RETRY_MAX), 0);
        let (mut backoff, count) = self.failed.remove(&key).map_or(first, |last| (last.backoff, last.count));
        if let Err(error) = outcome {
            let (retry_at, error) = (now + backoff.pause(), format!("{order}: {error}"));
            let is_upkeep = order.is_upkeep();
            let delegator = match order {
                Order::Load { purpose: Purpose::Drain | Purpose::Balance, .. } => None,
                Order::Load { .. } | Order::Route { .. } | Order::Watch { .. } | Order::Sync { .. } => {
                    Some(order.callee())
                }
                _ => None,
            };
            let count = count.saturating_add(1);
            self.failed.insert(key, Failure { backoff, retry_at, count, error, is_upkeep, delegator });
            return;
        }
        if order.is_upkeep() {
            self.rest(collection, order, now);
        }
        order.nodes().for_each(|node| self.queues.entry(node).or_default().unconfirmed.push_back((now, key.clone())));
        let stage = Stage::Done { at: now, nodes: order.nodes().collect() };
        self.open.insert(key, Run { order: order.clone(), stage, since: now });
    }

    /// Forgets an order, and aborts its call.
    pub fn cancel(&mut self, key: &Key) {
        let Some(Run { order, stage, .. }) = self.open.remove(key) else { return };
        if let Stage::Running(Some(task)) = &stage {
            task.abort();
        }
        match (stage, order.queue().and_then(|(node, _)| self.queues.get_mut(&node))) {
            (Stage::Waiting(ticket), Some(queue)) => _ = queue.remove(ticket),
            (Stage::Running(_), Some(queue)) => queue.end(key.0),
            _ => {}
        }
    }

    /// Cancels the orders that `is_void` selects, which also learns whether they were sent. Returns their collections.
    pub fn cancel_where(&mut self, is_void: impl Fn(&Order, bool) -> bool) -> Vec<i64> {
        let void = self.all().filter(|(_, order, sent)| is_void(order, *sent));
        let keys: Vec<Key> = void.map(|(id, order, _)| (id, order.key())).collect();
        keys.iter().for_each(|key| self.cancel(key));
        keys.into_iter().map(|(id, _)| id).collect()
    }

    /// Cancels the waiting orders of a collection.
    pub fn cancel_waiting(&mut self, collection: i64) {
        let waiting = of(&self.open, collection).filter(|(_, run)| matches!(run.stage, Stage::Waiting(_)));
        let keys: Vec<Key> = waiting.map(|(key, _)| (collection, key.clone())).collect();
        keys.iter().for_each(|key| self.cancel(key));
    }

    /// Processes a node's report that was requested at `asked`. Returns the collections whose orders it completes.
    pub fn confirm(&mut self, node: i64, asked: Instant) -> Vec<i64> {
        let Some(LoadQueue { unconfirmed, .. }) = self.queues.get_mut(&node) else { return Vec::new() };
        let mut completed = Vec::new();
        for (_, key) in unconfirmed.drain(..unconfirmed.partition_point(|(done, _)| *done <= asked)) {
            if let Some(Run { stage: Stage::Done { at, nodes }, .. }) = self.open.get_mut(&key)
                && *at <= asked
                && nodes.remove(&node)
                && nodes.is_empty()
            {
                self.open.remove(&key);
                completed.push(key.0);
            }
        }
        completed
    }

    /// Whether a report of this node is needed to complete an order.
    pub fn awaits(&self, node: i64) -> bool {
        self.queues.get(&node).is_some_and(|queue| !queue.unconfirmed.is_empty())
    }

    /// Cancels the orders of a node that is dead or silent. Returns their collections.
    pub fn remove_node(&mut self, node: i64) -> Vec<i64> {
        let collections = self.cancel_where(|order, _| order.nodes().any(|one| one == node));
        self.queues.remove(&node);
        // Orders to other nodes may have failed because of this one.
        self.failed.clear();
        collections
    }

    /// Deletes old failures and pauses.
    pub fn sweep(&mut self) {
        self.failed.retain(|_, failure| failure.retry_at.elapsed() < limits::SERVING_ROUND);
        self.repeatable.retain(|_, (_, at)| at.elapsed() < SERVING_REPEATED);
        self.executed.retain(|_, (_, again_at)| again_at.elapsed() < limits::SERVING_ROUND);
    }
}

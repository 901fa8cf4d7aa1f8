//! Tracks pending query node actions and their retries. Loads wait in a per-node priority queue. An action is complete
//! once every node that it changed has answered a distribution poll sent after the action finished.

mod status;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use roost_platform::process::backoff::Backoff;
use tokio::task::AbortHandle;

use super::action::{Action, ActionKey, LoadCause};
use super::head_start::RecoveryHeadStart;
use super::load_queue::{LoadQueue, QueueTicket, SearchRank, TrackerKey};
use crate::limits;

/// Delay before repeating an action that a node executed without the expected effect.
const REPEAT_DELAY: Duration = Duration::from_secs(1);
/// Maintenance (index and statistics updates) backs off up to this cap, since nodes may ignore statistics forever.
const REPEAT_DELAY_MAX: Duration = Duration::from_secs(600);
/// The number of consecutive failures after which an action is reported to operators.
pub const FAILURE_THRESHOLD: u32 = 3;
/// A collection counts as being searched for this long after a call of a proxy.
const SEARCH_TTL: Duration = Duration::from_secs(15);

/// Tracks actions by collection and action key.
#[derive(Default)]
pub struct ActionTracker {
    pending: BTreeMap<TrackerKey, Entry>,
    failed: BTreeMap<TrackerKey, Failure>,
    /// By node.
    queues: BTreeMap<i64, LoadQueue>,
    last_ticket: u64,
    /// By collection.
    ranks: BTreeMap<i64, SearchRank>,
    pub head_start: RecoveryHeadStart,
    /// The target version and send time of recent actions that may leave a node's report unchanged.
    repeatable: BTreeMap<TrackerKey, (i64, Instant)>,
    /// Executed maintenance actions by collection, and when each may be sent again.
    cooldowns: BTreeMap<(i64, Action), (Backoff, Instant)>,
}

struct Entry {
    action: Action,
    stage: Stage,
    since: Instant,
}

enum Stage {
    Waiting(QueueTicket),
    /// The handle is `None` until the request has been built and sent.
    Running(Option<AbortHandle>),
    /// The RPC succeeded, and `nodes` have yet to confirm it in a report.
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
    is_maintenance: bool,
    /// The delegator that cannot serve the target without this action.
    delegator: Option<i64>,
}

fn entries<T>(map: &BTreeMap<TrackerKey, T>, collection: i64) -> impl Iterator<Item = (&ActionKey, &T)> {
    let all = map.range((collection, ActionKey::Shard(String::new(), i64::MIN))..);
    all.take_while(move |((id, _), _)| *id == collection).map(|((_, key), value)| (key, value))
}

impl ActionTracker {
    /// Adds an action unless its key is taken. Returns true if the action is not queued and must be sent now.
    pub fn add(&mut self, collection: i64, action: &Action) -> bool {
        let key = (collection, action.key());
        if self.pending.contains_key(&key) {
            return false;
        }
        let stage = action.queue().map_or(Stage::Running(None), |(node, cause)| {
            self.last_ticket += 1;
            let rank = self.ranks.get(&collection).copied().filter(|_| cause == LoadCause::Missing).unwrap_or_default();
            // Watches are not held: those that arrive before the WAL is open share one reader of it.
            let may_be_held = matches!(action, Action::Load { cause: LoadCause::Missing, .. })
                && !matches!(rank, SearchRank::Current(_));
            let ticket = QueueTicket { cause, rank, sequence: self.last_ticket, may_be_held };
            self.queues.entry(node).or_default().add(ticket, key.clone());
            Stage::Waiting(ticket)
        });
        self.pending.insert(key, Entry { action: action.clone(), stage, since: Instant::now() });
        action.queue().is_none()
    }

    /// Ranks a collection by its last search. If that changes the rank, its queued loads must be planned again.
    pub fn rank(&mut self, collection: i64, searched_at: Option<Instant>) {
        let Some(searched_at) = searched_at else {
            self.ranks.remove(&collection);
            return;
        };
        let rank = match self.ranks.get(&collection) {
            _ if searched_at.elapsed() > SEARCH_TTL => SearchRank::Past(Reverse(searched_at)),
            Some(SearchRank::Current(_)) => return,
            _ => SearchRank::Current(searched_at),
        };
        if self.ranks.insert(collection, rank) != Some(rank) {
            self.cancel_tickets(collection, |ticket| ticket.cause == LoadCause::Missing);
        }
    }

    /// Records whether the searches of a collection fail. That matters only while some arrive.
    pub fn set_unserved(&mut self, collection: i64, is_unserved: bool) {
        let is_searched = matches!(self.ranks.get(&collection), Some(SearchRank::Current(_)));
        self.head_start.set_awaited(collection, is_searched && is_unserved);
    }

    /// Pops the most urgent queued action whose node has a free slot. The caller must send or cancel it.
    pub fn pop_ready(&mut self) -> Option<(i64, Action)> {
        let has_head_start = self.head_start.is_active(Instant::now());
        let ready = self.queues.values_mut().filter_map(|queue| Some((queue.peek(has_head_start)?, queue)));
        let (ticket, queue) = ready.min_by_key(|(ticket, _)| *ticket)?;
        let key = queue.start(ticket)?;
        let entry = self.pending.get_mut(&key)?;
        entry.stage = Stage::Running(None);
        Some((key.0, entry.action.clone()))
    }

    pub fn mark_sent(&mut self, key: &TrackerKey, task: AbortHandle) {
        if let Some(entry) = self.pending.get_mut(key) {
            entry.stage = Stage::Running(Some(task));
        }
    }

    /// Whether the same action was sent within `REPEAT_DELAY` for this target version. If not, records it.
    pub fn is_repeated(&mut self, key: TrackerKey, target: i64) -> bool {
        let now = Instant::now();
        match self.repeatable.get(&key) {
            Some((version, at)) if *version == target && now < *at + REPEAT_DELAY => true,
            _ => {
                self.repeatable.insert(key, (target, now));
                false
            }
        }
    }

    /// Returns when a maintenance action's cooldown ends, or `None` if it may run now.
    pub fn cooldown_end(&self, collection: i64, action: &Action) -> Option<Instant> {
        self.cooldowns.get(&(collection, action.clone())).map(|(_, at)| *at).filter(|at| *at > Instant::now())
    }

    fn start_cooldown(&mut self, collection: i64, action: &Action, now: Instant) {
        let initial = (Backoff::new(REPEAT_DELAY, REPEAT_DELAY_MAX), now);
        let (backoff, next_at) = self.cooldowns.entry((collection, action.clone())).or_insert(initial);
        // No report shows this action's effect, so it is always planned again.
        if matches!(action, Action::DefineIndex { .. }) {
            backoff.skip_to_max();
        }
        *next_at = now + backoff.next_delay();
    }

    /// Clears a released collection's cooldowns, because its next load may need the same maintenance immediately.
    pub fn clear_cooldowns(&mut self, collection: i64) {
        let first = (collection, Action::Watch { channel: String::new(), node: 0, replica: 0 });
        let keys = self.cooldowns.range(first..).map(|(key, _)| key).take_while(|(id, _)| *id == collection);
        for key in keys.cloned().collect::<Vec<_>>() {
            self.cooldowns.remove(&key);
        }
    }

    /// An action may have been cancelled just after its RPC finished.
    fn is_sent(&self, key: &TrackerKey, action: &Action) -> bool {
        self.pending.get(key).is_some_and(|entry| entry.action == *action && matches!(entry.stage, Stage::Running(_)))
    }

    /// Handles a load that a node had no room for. Returns true if it ran beside others, and is to be planned again.
    pub fn throttle(&mut self, collection: i64, action: &Action) -> bool {
        let key = (collection, action.key());
        let node = action.queue().filter(|_| self.is_sent(&key, action));
        let is_crowded =
            node.and_then(|(node, _)| self.queues.get_mut(&node)).is_some_and(|queue| queue.throttle(&key));
        is_crowded.then(|| self.cancel(&key)).is_some()
    }

    /// Records the result of an RPC. A failed action is retried with exponential backoff.
    pub fn record_result(&mut self, collection: i64, action: &Action, outcome: Result<(), String>) {
        let key = (collection, action.key());
        let now = Instant::now();
        if !self.is_sent(&key, action) {
            return;
        }
        self.cancel(&key);
        let initial = (Backoff::new(limits::SERVING_RETRY_MIN, limits::SERVING_RETRY_MAX), 0);
        let (mut backoff, count) = self.failed.remove(&key).map_or(initial, |last| (last.backoff, last.count));
        if let Err(error) = outcome {
            let retry_at = now + backoff.next_delay();
            let error = format!("{action}: {error}");
            let is_maintenance = action.is_maintenance();
            let delegator = match action {
                Action::Load { cause: LoadCause::Drain | LoadCause::Balance, .. } => None,
                Action::Load { .. } | Action::Route { .. } | Action::Watch { .. } | Action::Sync { .. } => {
                    Some(action.callee())
                }
                _ => None,
            };
            let count = count.saturating_add(1);
            self.failed.insert(key, Failure { backoff, retry_at, count, error, is_maintenance, delegator });
            return;
        }
        if action.is_maintenance() {
            self.start_cooldown(collection, action, now);
        }
        for node in action.nodes() {
            self.queues.entry(node).or_default().unconfirmed.push_back((now, key.clone()));
        }
        let stage = Stage::Done { at: now, nodes: action.nodes().collect() };
        self.pending.insert(key, Entry { action: action.clone(), stage, since: now });
    }

    /// Removes an action and aborts its RPC.
    pub fn cancel(&mut self, key: &TrackerKey) {
        let Some(Entry { action, stage, .. }) = self.pending.remove(key) else { return };
        if let Stage::Running(Some(task)) = &stage {
            task.abort();
        }
        match (stage, action.queue().and_then(|(node, _)| self.queues.get_mut(&node))) {
            (Stage::Waiting(ticket), Some(queue)) => _ = queue.remove(ticket),
            (Stage::Running(_), Some(queue)) => queue.finish(key.0),
            _ => {}
        }
    }

    /// Cancels the actions for which `predicate(action, was_sent)` holds. Returns their collections.
    pub fn cancel_where(&mut self, predicate: impl Fn(&Action, bool) -> bool) -> Vec<i64> {
        let matching = self.all().filter(|(_, action, sent)| predicate(action, *sent));
        let keys: Vec<TrackerKey> = matching.map(|(id, action, _)| (id, action.key())).collect();
        for key in &keys {
            self.cancel(key);
        }
        keys.into_iter().map(|(id, _)| id).collect()
    }

    pub fn cancel_waiting(&mut self, collection: i64) {
        self.cancel_tickets(collection, |_| true);
    }

    fn cancel_tickets(&mut self, collection: i64, predicate: impl Fn(QueueTicket) -> bool) {
        let waiting = entries(&self.pending, collection)
            .filter(|(_, entry)| matches!(entry.stage, Stage::Waiting(ticket) if predicate(ticket)));
        let keys: Vec<TrackerKey> = waiting.map(|(key, _)| (collection, key.clone())).collect();
        for key in &keys {
            self.cancel(key);
        }
    }

    /// Processes a node's report that was requested at `sent_at`. Returns the collections whose actions it completes.
    pub fn confirm(&mut self, node: i64, sent_at: Instant) -> Vec<i64> {
        let Some(LoadQueue { unconfirmed, .. }) = self.queues.get_mut(&node) else { return Vec::new() };
        let mut completed = Vec::new();
        for (_, key) in unconfirmed.drain(..unconfirmed.partition_point(|(done_at, _)| *done_at <= sent_at)) {
            if let Some(Entry { stage: Stage::Done { at, nodes }, .. }) = self.pending.get_mut(&key)
                && *at <= sent_at
                && nodes.remove(&node)
                && nodes.is_empty()
            {
                self.pending.remove(&key);
                completed.push(key.0);
            }
        }
        completed
    }

    /// Whether an action needs a report from this node to complete.
    pub fn needs_report(&self, node: i64) -> bool {
        self.queues.get(&node).is_some_and(|queue| !queue.unconfirmed.is_empty())
    }

    /// Cancels the actions of a dead or unresponsive node. Returns their collections.
    pub fn remove_node(&mut self, node: i64) -> Vec<i64> {
        let collections = self.cancel_where(|action, _| action.nodes().any(|id| id == node));
        self.queues.remove(&node);
        // Actions on other nodes may have failed because of this node.
        self.failed.clear();
        collections
    }

    /// Removes expired failures and cooldowns.
    pub fn prune(&mut self) {
        self.failed.retain(|_, failure| failure.retry_at.elapsed() < limits::FULL_CHECK_INTERVAL);
        self.repeatable.retain(|_, (_, at)| at.elapsed() < REPEAT_DELAY);
        self.cooldowns.retain(|_, (_, next_at)| next_at.elapsed() < limits::FULL_CHECK_INTERVAL);
    }
}

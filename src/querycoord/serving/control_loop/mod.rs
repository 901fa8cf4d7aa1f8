//! QueryCoord's control loop, which runs while this node is the leader. It polls query nodes for distribution reports,
//! checks changed collections, and sends actions.
//!
//! - `queue`: what to check next; `collection`: one check; `meta`: its committed input; `actions`: its output;
//! - `adopt`, `pacer`, `handoff`: when a newer target is adopted; `interim`: what precedes it;
//! - `record`: what a check commits; `changes`: what delegators with older targets lack;
//! - `nodes`: sessions and reports; `operator`: operator queries and transfers; `state`: kept between checks;
//! - `stalled`: loads that make no progress; `restarts`: delegators whose worker seems to have lost a segment;
//! - `faults`: node faults inferred from failed actions, and why a collection is waiting;
//! - `events`: what a committed change invalidates; `imports`: completed imports;
//! - `idle`: collections that nobody searches; `memory`: query nodes that are full;
//! - `replacement`: the progress of a replaced index.

mod actions;
mod adopt;
mod changes;
mod collection;
mod events;
mod faults;
mod handoff;
mod idle;
mod imports;
mod interim;
mod memory;
mod meta;
mod nodes;
mod operator;
mod pacer;
mod queue;
mod record;
mod replacement;
mod restarts;
mod stalled;
mod state;

pub use nodes::live_nodes;
pub use operator::{CollectionHealth, DataTransfer};

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use litemap::LiteMap;
use queue::CheckQueue;
use roost_cluster::leader::Leader;
use roost_config::{Config, SegmentPolicy};
use roost_state_machine::state::Event;
use roost_state_machine::state::engine::tables::LOADS;
use state::CollectionState;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::{JoinError, JoinSet};

use super::ServingTask;
use super::action::Action;
use super::layout::DataSize;
use super::node::{QueryNodeError, TrackedNode};
use super::plan::QueryNodeView;
use super::recovery::{RecoveryState, RecoveryTracker};
use super::report::NodeReport;
use super::switch::SwitchFence;
use super::tracker::ActionTracker;
use crate::limits;

/// How long a new leader waits for the first report of every query node before it decides anything.
const FIRST_REPORT_TIMEOUT: Duration = Duration::from_secs(6);
/// Delay before rechecking a collection that is not fully served, if no event triggers a check earlier.
const RECHECK_DELAY: Duration = Duration::from_secs(1);
/// Above this number of collections, the intervals of periodic work grow proportionally.
const SCALE_THRESHOLD: usize = 1000;
/// The loop yields to the runtime after working for this long.
const TIME_SLICE: Duration = Duration::from_millis(1);
/// Maximum number of callbacks queued for the loop.
const CALLBACKS_MAX: usize = 64;

/// A closure that an RPC handler sends to the loop to access its state.
pub type StateCallback = Box<dyn FnOnce(&mut ControlLoop<'_>) + Send>;

/// The loop's state for one term. Dropping it aborts in-flight RPCs, but nodes keep executing the actions.
pub struct ControlLoop<'t> {
    task: &'t ServingTask,
    leader: &'t Leader,
    config: Arc<Config>,
    started: Instant,
    /// Delays switching delegators to a new target while a switch sent by the previous leader may still execute.
    switch_fence: SwitchFence,
    nodes: BTreeMap<i64, TrackedNode>,
    /// The planner's view of `nodes`, rebuilt in each step.
    views: LiteMap<i64, QueryNodeView>,
    /// The resource group of each node.
    node_groups: LiteMap<i64, String>,
    /// The data of each worker, according to the last plans of all collections.
    totals: LiteMap<i64, DataSize>,
    sessions_changed: bool,
    /// The import jobs that have changed since the last step. A new leader has missed such events, and scans all jobs.
    changed_imports: BTreeSet<i64>,
    must_scan_imports: bool,
    policy: SegmentPolicy,
    is_suspended: bool,
    /// Why balancing is paused; `None` if it may run.
    balance_blocker: Option<&'static str>,
    /// When segments were last moved for balancing.
    balanced_at: Option<Instant>,
    state: BTreeMap<i64, CollectionState>,
    /// Released collections that still have data on responsive nodes.
    releasing: BTreeSet<i64>,
    /// The idle collections, and those that a caller wants to wake.
    idle: BTreeSet<i64>,
    wake_requests: BTreeSet<i64>,
    /// The collections that did not fit when they woke, and have not answered since.
    failed_wakes: BTreeMap<i64, idle::FailedWake>,
    evictions: Vec<memory::Eviction>,
    next_memory_check: Instant,
    queue: CheckQueue,
    next_round_at: Instant,
    /// When the current round started, if one is running. A round checks every collection once.
    round_started: Option<Instant>,
    pub first_round_done: bool,
    tracker: ActionTracker,
    /// Collections with a Raft proposal in flight. Id 0 stands for a proposal about resource groups.
    proposing: BTreeSet<i64>,
    /// Collections whose served changes are being confirmed.
    confirming: BTreeSet<i64>,
    recoveries: RecoveryTracker,
    /// Queued loads are held back until this time at most, while a node recovery is still being planned.
    planning_deadline: Instant,
    calls: JoinSet<Completion>,
    /// Large reports are decoded one at a time, so that they cannot occupy all cores.
    decode_permit: Arc<Semaphore>,
    /// The greatest target or action version (Unix nanoseconds) that was sent to or reported by any node.
    version: i64,
    last_msg_id: i64,
    /// The latest time at which any node was polled for its first report.
    first_poll_at: Instant,
}

/// The result of a background task in `calls`.
enum Completion {
    Report { node: i64, sent_at: Instant, response: Result<Option<NodeReport>, QueryNodeError> },
    NodeExited { node: i64 },
    SearchQueue { node: i64, count: Option<usize> },
    Action { collection: i64, action: Action, outcome: Result<(), QueryNodeError> },
    Proposed { collection: i64 },
    Confirmed { collection: i64 },
    Evicted,
}

pub(super) async fn run(task: &ServingTask, leader: &Leader) {
    // Clears the shared state when the leader's term ends, however it ends.
    scopeguard::defer! {
        task.cache.clear();
        task.metrics.clear();
    }
    let mut changes = leader.changes();
    let mut settings = task.config.subscribe();
    let (callback_tx, mut callback_rx) = mpsc::channel(CALLBACKS_MAX);
    *task.callbacks.lock() = Some(callback_tx);
    // Changes that another leader acknowledged must be applied here before nodes release anything.
    while leader.raft().read_barrier(Instant::now() + limits::QUERY_RPC_TIMEOUT).await.is_err() {
        tokio::time::sleep(limits::SERVING_RETRY_MIN).await;
    }
    let mut state = ControlLoop::new(task, leader);
    let mut callback: Option<StateCallback> = None;
    loop {
        let mut due = state.step().unwrap_or_else(|error| {
            tracing::error!(%error, "could not read the targets of query nodes");
            Instant::now() + limits::SERVING_RETRY_MAX
        });
        // Run the callback after a step, so that it sees the changes made before it was sent.
        if let Some(callback) = callback.take() {
            callback(&mut state);
            due = Instant::now();
        }
        tokio::task::yield_now().await;
        tokio::select! {
            change = changes.next() => state.handle_change(change),
            Some(completion) = state.calls.join_next() => state.handle_completion(completion),
            Ok(()) = settings.changed() => state.reload_config(),
            Some(received) = callback_rx.recv() => callback = Some(received),
            // A timer would round up to the next millisecond.
            () = async { if due > Instant::now() { tokio::time::sleep_until(due.into()).await } } => {}
        }
        for _ in 0..changes.backlog() {
            let Some(change) = changes.try_next() else { break };
            state.handle_change(change);
        }
        while let Some(completion) = state.calls.try_join_next() {
            state.handle_completion(completion);
        }
    }
}

impl<'t> ControlLoop<'t> {
    fn new(task: &'t ServingTask, leader: &'t Leader) -> Self {
        let now = Instant::now();
        ControlLoop {
            task,
            leader,
            config: task.config.get(),
            started: now,
            switch_fence: SwitchFence::new(now),
            nodes: BTreeMap::new(),
            views: LiteMap::new(),
            node_groups: LiteMap::new(),
            totals: LiteMap::new(),
            sessions_changed: true,
            changed_imports: BTreeSet::new(),
            must_scan_imports: true,
            policy: task.config.get().query.balancer,
            is_suspended: false,
            balance_blocker: None,
            balanced_at: None,
            state: BTreeMap::new(),
            releasing: BTreeSet::new(),
            idle: BTreeSet::new(),
            wake_requests: BTreeSet::new(),
            failed_wakes: BTreeMap::new(),
            evictions: Vec::new(),
            next_memory_check: now,
            queue: CheckQueue::default(),
            next_round_at: now,
            round_started: None,
            first_round_done: false,
            tracker: ActionTracker::default(),
            proposing: BTreeSet::new(),
            confirming: BTreeSet::new(),
            recoveries: RecoveryTracker::default(),
            planning_deadline: now,
            calls: JoinSet::new(),
            decode_permit: Arc::new(Semaphore::new(1)),
            version: 0,
            last_msg_id: 0,
            first_poll_at: now,
        }
    }

    /// Runs one time slice of pending work. Returns when the next step is due.
    fn step(&mut self) -> std::io::Result<Instant> {
        if self.sessions_changed {
            self.sync_nodes()?;
        }
        let due = self.poll_nodes();
        let now = Instant::now();
        self.update_views();
        self.update_balance_blocker();
        if !self.has_reports() {
            return Ok(due.min(now + limits::FAST_POLL_INTERVAL));
        }
        if let Err(error) = self.read_imports() {
            tracing::warn!(%error, "could not read the completed imports");
        }
        if self.next_round_at <= now && self.round_started.is_none() {
            self.next_round_at = now + limits::FULL_CHECK_INTERVAL;
            self.round_started = Some(now);
            self.begin_round()?;
        }
        while let Some(id) = self.queue.pop(now) {
            if let Err(error) = self.check_collection(id) {
                tracing::warn!(collection = id, %error, "could not serve a collection; retrying");
                self.check_later(id);
            }
            if now.elapsed() > TIME_SLICE {
                break;
            }
        }
        if let Some(started) = self.round_started.take_if(|_| self.queue.round.is_empty()) {
            self.task.metrics.round_seconds.set(started.elapsed().as_secs_f64());
            self.task.metrics.rounds.inc();
            self.first_round_done = true;
        }
        self.update_balance_blocker();
        self.relieve_full_nodes();
        self.task.metrics.idle.set(i64::try_from(self.idle.len()).unwrap_or(i64::MAX));
        // Hold loads back during recovery planning: they change node reports, and reading those would delay it.
        let is_planning = now < self.planning_deadline
            && !self.queue.changed.is_empty()
            && self.recoveries.any_in(RecoveryState::Planning);
        let has_more = is_planning || self.send_queued(now + TIME_SLICE);
        self.task.metrics.actions.set(i64::try_from(self.tracker.all().len()).unwrap_or(i64::MAX));
        Ok(if has_more { now } else { self.queue.next_due(now).unwrap_or(due).min(due).min(self.next_round_at) })
    }

    /// Decides whether balancing may run, and starts a round when it becomes unblocked.
    fn update_balance_blocker(&mut self) {
        let is_recovering =
            self.recoveries.any_in(RecoveryState::Planning) || self.recoveries.any_in(RecoveryState::Executing);
        let interval = Duration::from_millis(self.config.query.balance_interval_ms);
        let reasons = [
            (!self.config.query.auto_balance, "query.auto_balance is false"),
            (self.is_suspended, "an operator has suspended it"),
            (!self.first_round_done, "the new leader has not checked all collections yet"),
            (is_recovering, "a query node is being replaced"),
            (self.balanced_at.is_some_and(|at| at.elapsed() < interval), "query.balance_interval_ms has not passed"),
        ];
        let blocker = reasons.into_iter().find_map(|(applies, reason)| applies.then_some(reason));
        if std::mem::replace(&mut self.balance_blocker, blocker).is_some()
            && blocker.is_none()
            && !self.nodes.is_empty()
        {
            self.next_round_at = Instant::now();
        }
    }

    /// Whether every node has sent its first report or has timed out. A leader with incomplete reports would load data
    /// twice.
    fn has_reports(&self) -> bool {
        let is_resolved =
            |node: &TrackedNode| node.has_reported || node.is_gone() || node.is_unresponsive || node.channel.is_none();
        let is_decoding = self.decode_permit.available_permits() == 0;
        self.first_round_done
            || self.nodes.values().all(is_resolved)
            || (self.first_poll_at.elapsed() > FIRST_REPORT_TIMEOUT && !is_decoding)
    }

    /// Schedules all loaded collections, and those that still have data on any node.
    fn begin_round(&mut self) -> std::io::Result<()> {
        self.tracker.prune();
        self.totals.retain(|_, usage| usage.segments != 0);
        let loaded = LOADS.keys(self.leader.view()?.as_ref(), &0, &i64::MAX, usize::MAX)?.into_iter();
        self.queue.round = loaded.chain(self.task.cache.collections()).chain(self.state.keys().copied()).collect();
        Ok(())
    }

    fn invalidate_all(&mut self) {
        self.sessions_changed = true;
        for state in self.state.values_mut() {
            state.invalidate();
        }
        self.next_round_at = Instant::now();
    }

    fn reload_config(&mut self) {
        let old = std::mem::replace(&mut self.config, self.task.config.get());
        if old.query != self.config.query || old.compaction.json_shredding != self.config.compaction.json_shredding {
            self.invalidate_all();
        }
    }

    /// Marks the collection's target as stale and queues a check.
    pub fn invalidate_target(&mut self, collection: i64) {
        if let Some(state) = self.state.get_mut(&collection) {
            state.invalidate();
        }
        // Callers that wait for a change must not see the state from before it.
        self.task.cache.set_settled(collection, false);
        self.queue.changed.insert(collection);
    }

    fn handle_completion(&mut self, completion: Result<Completion, JoinError>) {
        // Aborted calls have already been removed.
        let Ok(completion) = completion else { return };
        match completion {
            Completion::Report { node, sent_at, response } => self.handle_report(node, sent_at, response),
            Completion::NodeExited { node } => {
                if let Some(node) = self.nodes.get_mut(&node) {
                    node.probe_now();
                }
            }
            Completion::SearchQueue { node, count } => {
                if let Some(node) = self.nodes.get_mut(&node) {
                    node.searches = count;
                }
            }
            Completion::Action { collection, action, outcome } => self.handle_result(collection, &action, outcome),
            Completion::Proposed { collection } => {
                self.proposing.remove(&collection);
                self.sessions_changed |= collection == Event::CLUSTER_WIDE;
                self.invalidate_meta(collection);
            }
            Completion::Evicted => {}
            Completion::Confirmed { collection } => {
                self.confirming.remove(&collection);
                self.invalidate_meta(collection);
            }
        }
    }

    /// Lengthens an interval with the number of collections.
    fn scale_interval(&self, interval: Duration) -> Duration {
        interval.mul_f64(self.state.len().max(SCALE_THRESHOLD) as f64 / SCALE_THRESHOLD as f64)
    }

    /// Schedules another check of a collection, with jitter so that checks do not bunch up.
    fn check_later(&mut self, collection: i64) {
        let delay = self.scale_interval(RECHECK_DELAY).mul_f64(rand::random_range(0.5..1.0));
        self.queue.schedule(collection, Instant::now() + delay);
    }

    /// Returns a version above those of all nodes, which ignore older ones. Target versions are even, so the step is 2.
    fn next_version(&mut self) -> i64 {
        let now = i64::try_from(Duration::from_millis(self.task.clock.wall_ms()).as_nanos()).unwrap_or(i64::MAX);
        self.version = super::target::round_up_version(now.max(self.version.saturating_add(2)));
        self.version
    }
}

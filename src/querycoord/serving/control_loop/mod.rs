//! The main loop while this node leads. It requests reports from query nodes, checks changed collections, and sends
//! orders.
//!
//! - `agenda`: what to check next; `collection`: one check; `facts`: its input from the tables; `orders`: its output;
//! - `pursuit` and `handoff`: when a newer target is taken; `record`: what a check commits;
//! - `nodes`: sessions and reports; `operator`: the operators' questions and transfers;
//! - `stalled`: loads that make no progress; `restarts`: delegators whose worker seems to have lost a segment;
//! - `troubles`: what a collection's failed orders have shown, and what it waits for.

mod agenda;
mod collection;
mod facts;
mod handoff;
mod nodes;
mod operator;
mod orders;
mod pursuit;
mod record;
mod restarts;
mod stalled;
mod troubles;

pub use nodes::live;
pub use operator::{CollectionHealth, Transfer};

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use litemap::LiteMap;
use roost_core::cluster::leader::Leader;
use roost_core::cluster::replica::Change;
use roost_core::config::{Config, SegmentPolicy};
use roost_core::pb::common::LoadPriority;
use roost_core::state::Event;
use roost_core::state::tables::LOADS;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::{JoinError, JoinSet};

use super::ServingTask;
use super::layout::Share;
use super::node::{Node, NodeError};
use super::order::Order;
use super::plan::NodeView;
use super::recovery::{Recoveries, State};
use super::report::Report;
use super::runs::Runs;
use super::switch::LateSwitches;
use crate::limits;
use agenda::Agenda;
use collection::Known;

/// How long a new leader waits for the first report of every query node before it decides anything.
const DISTRIBUTION_FIRST_WAIT: Duration = Duration::from_secs(6);
/// Pause before a collection that is not fully served is checked again without an event.
const SERVING_AGAIN: Duration = Duration::from_secs(1);
/// Periodic work is spread further when there are more collections than this.
const COLLECTIONS_FEW: usize = 1000;
/// The loop lets other tasks of its thread run after this time.
const TURN: Duration = Duration::from_millis(1);
/// Maximum number of calls that wait for the loop.
const QUESTIONS_MAX: usize = 64;

/// A call's access to the loop's state.
pub type Question = Box<dyn FnOnce(&mut LeaderState<'_>) + Send>;

/// The state of one leader term. Dropping it aborts its calls, but nodes continue to execute their orders.
pub struct LeaderState<'t> {
    task: &'t ServingTask,
    leader: &'t Leader,
    /// The settings as of their last change.
    config: Arc<Config>,
    began: Instant,
    late_switches: LateSwitches,
    nodes: BTreeMap<i64, Node>,
    /// The same for the planner, as of this turn.
    views: LiteMap<i64, NodeView>,
    /// The resource group of each node.
    homes: LiteMap<i64, String>,
    /// The data of each worker, according to the last plans of all collections.
    totals: LiteMap<i64, Share>,
    sessions_changed: bool,
    policy: SegmentPolicy,
    is_suspended: bool,
    /// Why nothing moves for balance.
    balance_waits: Option<&'static str>,
    /// When segments last began to move for balance.
    balanced_at: Option<Instant>,
    /// Loaded collections.
    known: BTreeMap<i64, Known>,
    /// Collections whose last load has ended and still has data on nodes that answer.
    releasing: BTreeSet<i64>,
    agenda: Agenda,
    round_at: Instant,
    /// When the running round began, and whether one has ended.
    round_began: Option<Instant>,
    pub has_seen_all: bool,
    runs: Runs,
    /// Collections with a command in flight. 0 stands for the resource groups.
    proposing: BTreeSet<i64>,
    recoveries: Recoveries,
    /// Until then, loads wait for the remaining plans of a recovery.
    plans_until: Instant,
    calls: JoinSet<Ended>,
    /// Large reports are decoded one at a time, so that they cannot occupy all cores.
    decoding: Arc<Semaphore>,
    /// The greatest version that was sent to or reported by any node.
    version: i64,
    tasks: i64,
    /// When a node was last asked for the first time.
    greeted_at: Instant,
}

/// The result of a finished call.
enum Ended {
    Report { node: i64, asked: Instant, answer: Result<Option<Report>, NodeError> },
    Exited { node: i64 },
    Searches { node: i64, open: Option<usize> },
    Ordered { collection: i64, order: Order, outcome: Result<(), NodeError> },
    Proposed { collection: i64 },
}

/// Clears the shared state when the leader's term ends, however it ends.
struct CloseOnDrop<'t>(&'t ServingTask);

impl Drop for CloseOnDrop<'_> {
    fn drop(&mut self) {
        self.0.board.clear();
        self.0.metrics.clear();
    }
}

pub(super) async fn run(task: &ServingTask, leader: &Leader) {
    let _closing = CloseOnDrop(task);
    let mut changes = leader.changes();
    let mut settings = task.config.changes();
    let (asking, mut questions) = mpsc::channel(QUESTIONS_MAX);
    *task.questions.lock() = Some(asking);
    // Changes that another leader acknowledged must be applied here before nodes release anything.
    while leader.replica().read_barrier(Instant::now() + limits::QUERY_NODE_CALL_WAIT).await.is_err() {
        tokio::time::sleep(limits::SERVING_RETRY_MIN).await;
    }
    let mut state = LeaderState::new(task, leader);
    let mut question: Option<Question> = None;
    loop {
        let mut due = state.turn().unwrap_or_else(|error| {
            tracing::error!(%error, "could not read the targets of query nodes");
            Instant::now() + limits::SERVING_RETRY_MAX
        });
        // After a turn, so that the answer includes the changes before the question.
        if let Some(question) = question.take() {
            question(&mut state);
            due = Instant::now();
        }
        tokio::task::yield_now().await;
        tokio::select! {
            change = changes.next() => state.handle(change),
            Some(ended) = state.calls.join_next() => state.end(ended),
            Ok(()) = settings.changed() => state.adopt_settings(),
            Some(asked) = questions.recv() => question = Some(asked),
            // A timer would round up to the next millisecond.
            () = async { if due > Instant::now() { tokio::time::sleep_until(due.into()).await } } => {}
        }
        for _ in 0..changes.backlog() {
            let Some(change) = changes.try_next() else { break };
            state.handle(change);
        }
        while let Some(ended) = state.calls.try_join_next() {
            state.end(ended);
        }
    }
}

impl<'t> LeaderState<'t> {
    fn new(task: &'t ServingTask, leader: &'t Leader) -> Self {
        let now = Instant::now();
        LeaderState {
            task,
            leader,
            config: task.config.get(),
            began: now,
            late_switches: LateSwitches::since(now),
            nodes: BTreeMap::new(),
            views: LiteMap::new(),
            homes: LiteMap::new(),
            totals: LiteMap::new(),
            sessions_changed: true,
            policy: task.config.get().query.balancer,
            is_suspended: false,
            balance_waits: None,
            balanced_at: None,
            known: BTreeMap::new(),
            releasing: BTreeSet::new(),
            agenda: Agenda::default(),
            round_at: now,
            round_began: None,
            has_seen_all: false,
            runs: Runs::default(),
            proposing: BTreeSet::new(),
            recoveries: Recoveries::default(),
            plans_until: now,
            calls: JoinSet::new(),
            decoding: Arc::new(Semaphore::new(1)),
            version: 0,
            tasks: 0,
            greeted_at: now,
        }
    }

    /// Executes some of the work that is due. Returns when more is due.
    fn turn(&mut self) -> std::io::Result<Instant> {
        if self.sessions_changed {
            self.find_nodes()?;
        }
        let (due, now) = (self.ask_nodes(), Instant::now());
        self.view_nodes();
        self.review_balance();
        if !self.has_reports() {
            return Ok(due.min(now + limits::DISTRIBUTION_INTERVAL_AWAITED));
        }
        if self.round_at <= now && self.round_began.is_none() {
            (self.round_at, self.round_began) = (now + limits::SERVING_ROUND, Some(now));
            self.begin_round()?;
        }
        while let Some(id) = self.agenda.take(now) {
            if let Err(error) = self.check_collection(id) {
                tracing::warn!(collection = id, %error, "could not serve a collection; retrying");
                self.check_later(id);
            }
            if now.elapsed() > TURN {
                break;
            }
        }
        if let Some(began) = self.round_began.take_if(|_| self.agenda.round.is_empty()) {
            self.task.metrics.round_seconds.set(began.elapsed().as_secs_f64());
            self.task.metrics.rounds.inc();
            self.has_seen_all = true;
        }
        self.review_balance();
        // Loads change the reports of all nodes, and reading those would delay the other plans.
        let is_planning =
            now < self.plans_until && !self.agenda.changed.is_empty() && self.recoveries.any(State::Planning);
        let has_more = is_planning || self.send_waiting(now + TURN);
        self.task.metrics.orders.set(i64::try_from(self.runs.all().len()).unwrap_or(i64::MAX));
        Ok(if has_more { now } else { self.agenda.next_at(now).unwrap_or(due).min(due).min(self.round_at) })
    }

    /// Decides whether data may move for balance, and begins a round when it may again.
    fn review_balance(&mut self) {
        let is_recovering = self.recoveries.any(State::Planning) || self.recoveries.any(State::Executing);
        let interval = Duration::from_millis(self.config.query.balance_interval_ms);
        let reasons = [
            (!self.config.query.auto_balance, "query.auto_balance is false"),
            (self.is_suspended, "an operator has suspended it"),
            (!self.has_seen_all, "the new leader has not checked all collections yet"),
            (is_recovering, "a query node is being replaced"),
            (self.balanced_at.is_some_and(|at| at.elapsed() < interval), "query.balance_interval_ms has not passed"),
        ];
        let waits = reasons.into_iter().find_map(|(applies, reason)| applies.then_some(reason));
        if std::mem::replace(&mut self.balance_waits, waits).is_some() && waits.is_none() && !self.nodes.is_empty() {
            self.round_at = Instant::now();
        }
    }

    /// Whether every node has sent its first report or has timed out. A leader with incomplete reports would load data
    /// twice.
    fn has_reports(&self) -> bool {
        let is_known = |node: &Node| node.has_reported || node.is_gone() || node.is_silent || node.channel.is_none();
        let is_decoding = self.decoding.available_permits() == 0;
        self.has_seen_all
            || self.nodes.values().all(is_known)
            || (self.greeted_at.elapsed() > DISTRIBUTION_FIRST_WAIT && !is_decoding)
    }

    /// Schedules all loaded collections, and those that still have data on any node.
    fn begin_round(&mut self) -> std::io::Result<()> {
        self.runs.sweep();
        self.totals.retain(|_, share| share.segments != 0);
        let loaded = LOADS.keys(self.leader.view()?.as_ref(), &0, &i64::MAX, usize::MAX)?.into_iter();
        self.agenda.round = loaded.chain(self.task.board.collections()).chain(self.known.keys().copied()).collect();
        Ok(())
    }

    fn check_everything(&mut self) {
        self.sessions_changed = true;
        self.known.values_mut().for_each(Known::outdate);
        self.round_at = Instant::now();
    }

    fn adopt_settings(&mut self) {
        let old = std::mem::replace(&mut self.config, self.task.config.get());
        if old.query != self.config.query || old.compaction.json_shredding != self.config.compaction.json_shredding {
            self.check_everything();
        }
    }

    fn handle(&mut self, change: Change) {
        match change {
            Change::Events(events) => self.handle_events(&events),
            Change::Reset => self.check_everything(),
        }
    }

    fn handle_events(&mut self, events: &[Event]) {
        for event in events {
            match event {
                Event::WorkerChanged { .. } | Event::ServingChanged { collection_id: 0 } => {
                    self.sessions_changed = true
                }
                Event::LoadChanged { collection_id } | Event::LoadEnded { collection_id } => {
                    // They may be for replicas that no longer exist.
                    self.runs.cancel_waiting(*collection_id);
                    self.renew(*collection_id);
                }
                Event::IndexDropped { collection_id, .. }
                | Event::PartitionCreated { collection_id, .. }
                | Event::PartitionDropped { collection_id, .. } => self.renew(*collection_id),
                Event::CollectionDropped { collection_id, .. } => {
                    self.task.board.set_priority(*collection_id, LoadPriority::default());
                    self.renew(*collection_id);
                }
                // Every save of a streaming node has such an event, also for collections without a target.
                Event::SegmentsChanged { collection_id }
                | Event::UnsortedSegmentsChanged { collection_id }
                | Event::TasksChanged { collection_id }
                | Event::IndexCreated { collection_id, .. }
                    if self.known.contains_key(collection_id) =>
                {
                    self.renew(*collection_id);
                }
                // Only delegators that start later need the new positions.
                Event::CheckpointsChanged { collection_id } => {
                    let interval = self.spread(limits::SERVING_POSITIONS_INTERVAL);
                    if self.known.get(collection_id).is_some_and(|known| known.read_at.elapsed() > interval) {
                        self.renew(*collection_id);
                    }
                }
                // Delegators should run where their logs are written, but moving them is not urgent.
                Event::AssignmentsChanged { .. } => {
                    self.known.values_mut().for_each(|known| known.facts = None);
                    self.round_at = self.round_at.min(Instant::now() + limits::SERVING_RETRY_MIN);
                }
                Event::ServingChanged { collection_id } => self.reread(*collection_id),
                _ => {}
            }
        }
    }

    /// Marks the collection's target as outdated.
    pub fn renew(&mut self, collection: i64) {
        self.known.get_mut(&collection).into_iter().for_each(Known::outdate);
        // Callers that wait for a change must not see the state from before it.
        self.task.board.set_settled(collection, false);
        self.agenda.changed.insert(collection);
    }

    /// Marks the collection's serving state as changed.
    fn reread(&mut self, collection: i64) {
        self.known.get_mut(&collection).into_iter().for_each(|known| known.facts = None);
        self.agenda.changed.insert(collection);
        self.task.board.notify();
    }

    fn end(&mut self, ended: Result<Ended, JoinError>) {
        // Aborted calls have already been removed.
        let Ok(ended) = ended else { return };
        match ended {
            Ended::Report { node, asked, answer } => self.handle_report(node, asked, answer),
            Ended::Exited { node } => self.nodes.get_mut(&node).into_iter().for_each(Node::probe_now),
            Ended::Searches { node, open } => self.nodes.get_mut(&node).into_iter().for_each(|one| one.searches = open),
            Ended::Ordered { collection, order, outcome } => self.ordered(collection, &order, outcome),
            Ended::Proposed { collection } => {
                self.proposing.remove(&collection);
                self.sessions_changed |= collection == 0;
                self.reread(collection);
            }
        }
    }

    /// Lengthens an interval with the number of collections.
    fn spread(&self, interval: Duration) -> Duration {
        interval.mul_f64(self.known.len().max(COLLECTIONS_FEW) as f64 / COLLECTIONS_FEW as f64)
    }

    /// Schedules another check of a collection. The pause varies, so that many checks do not come at once.
    fn check_later(&mut self, collection: i64) {
        let pause = self.spread(SERVING_AGAIN).mul_f64(rand::random_range(0.5..1.0));
        self.agenda.schedule(collection, Instant::now() + pause);
    }

    /// Returns a version that is greater than those of all nodes, because nodes ignore older versions.
    fn next_version(&mut self) -> i64 {
        let now = i64::try_from(Duration::from_millis(self.task.clock.wall_ms()).as_nanos()).unwrap_or(i64::MAX);
        self.version = super::target::version_from(now.max(self.version.saturating_add(2)));
        self.version
    }
}

//! The main loop while this node leads. It requests reports from query nodes, checks changed collections, and sends
//! orders.

mod collection;
mod nodes;

pub use nodes::live;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use roost_raft::apply::AppliedEvents;
use tokio::sync::broadcast::error::RecvError;
use tokio::task::{JoinError, JoinSet};

use super::node::{Node, Trouble};
use super::order::{Matter, Order};
use super::runs::Runs;
use super::target::Target;
use super::{ServingStatus, ServingTask};
use crate::cluster::call_error::CallError;
use crate::cluster::leader::LeaderTerm;
use crate::limits;
use crate::pb::query::GetDataDistributionResponse;
use crate::state::{Event, View};

/// How long a new leader waits for the first report of every query node before it decides anything.
const HELD_FIRST_WAIT: Duration = Duration::from_secs(6);
/// Pause before a collection that is not fully served is checked again without an event.
const SERVING_AGAIN: Duration = Duration::from_secs(1);
/// With many collections the pause grows by this much for each.
const SERVING_AGAIN_EACH: Duration = Duration::from_millis(1);
/// A collection's target may be read again only after this many times the duration of the last read.
const SERVING_READ_REST: u32 = 20;
/// Maximum number of collections that are checked in one turn.
const SERVING_BATCH: usize = 64;

/// The state of one leader term. Dropping it aborts its calls, but nodes continue to execute their orders.
struct LeaderState<'t> {
    task: &'t ServingTask,
    leading: LeaderTerm,
    nodes: BTreeMap<i64, Node>,
    /// The resource group of each node.
    homes: BTreeMap<i64, String>,
    sessions_changed: bool,
    /// Loaded collections.
    known: BTreeMap<i64, Known>,
    /// Collections to check.
    dirty: BTreeSet<i64>,
    /// When to check a collection again without an event.
    again: BTreeMap<i64, Instant>,
    round_at: Instant,
    runs: Runs,
    calls: JoinSet<Ended>,
    /// The greatest version that was sent to or reported by any node.
    version: i64,
    tasks: i64,
    began: Instant,
}

/// The target of a collection, as it was last read from the tables.
struct Known {
    target: Option<Target>,
    stale: bool,
    /// When the target was read, and how long that took.
    read_at: Instant,
    took: Duration,
    /// The progress of the first load, and the time of the last progress.
    done: usize,
    moved_at: Instant,
}

impl Known {
    fn new() -> Self {
        let (read_at, took) = (Instant::now(), Duration::ZERO);
        Known { target: None, stale: true, read_at, took, done: 0, moved_at: read_at }
    }

    /// Returns when the target may be read again, so that frequent changes do not cause too many large reads.
    fn readable_at(&self) -> Instant {
        self.read_at + self.took * SERVING_READ_REST
    }
}

/// The result of a finished call.
enum Ended {
    Report { node: i64, at: Instant, since: i64, answer: Result<GetDataDistributionResponse, Trouble> },
    Ordered { collection: i64, order: Order, outcome: Result<(), Trouble> },
    Recorded { collection: i64, outcome: Result<(), CallError> },
}

/// Clears the shared state when the leader's term ends, however it ends.
struct Closing<'b>(&'b ServingStatus);

impl Drop for Closing<'_> {
    fn drop(&mut self) {
        self.0.clear();
    }
}

pub(super) async fn run(task: &ServingTask, leading: LeaderTerm) {
    let _closing = Closing(&task.board);
    let mut events = task.replica.events();
    task.proposer.clock_settled(leading.term).await;
    // Changes that another leader acknowledged must be applied here before nodes release anything.
    while task.replica.read_barrier(Instant::now() + limits::QUERY_NODE_CALL_WAIT).await.is_err() {
        tokio::time::sleep(limits::SERVING_RETRY_MIN).await;
    }
    let mut state = LeaderState::new(task, leading);
    loop {
        let due = match state.turn() {
            Ok(due) => due,
            Err(error) => {
                tracing::error!(%error, "could not read the targets of query nodes");
                Instant::now() + limits::SERVING_RETRY_MAX
            }
        };
        tokio::select! {
            batch = events.recv() => match batch {
                Ok(batch) => state.handle_events(&batch),
                Err(RecvError::Lagged(_)) => state.check_everything(),
                Err(RecvError::Closed) => return std::future::pending().await,
            },
            Some(ended) = state.calls.join_next() => state.end(ended),
            asked = task.board.asked() => asked.into_iter().for_each(|id| state.renew(id)),
            () = tokio::time::sleep_until(due.into()) => {}
        }
        while let Some(ended) = state.calls.try_join_next() {
            state.end(ended);
        }
    }
}

impl<'t> LeaderState<'t> {
    fn new(task: &'t ServingTask, leading: LeaderTerm) -> Self {
        let now = Instant::now();
        LeaderState {
            task,
            leading,
            nodes: BTreeMap::new(),
            homes: BTreeMap::new(),
            sessions_changed: true,
            known: BTreeMap::new(),
            dirty: BTreeSet::new(),
            again: BTreeMap::new(),
            round_at: now,
            runs: Runs::default(),
            calls: JoinSet::new(),
            version: 0,
            tasks: 0,
            began: now,
        }
    }

    /// Executes everything that is due. Returns when the next action is due.
    fn turn(&mut self) -> std::io::Result<Instant> {
        if self.sessions_changed {
            self.find_nodes()?;
        }
        let mut due = self.ask_nodes();
        if !self.has_reports() {
            return Ok(due.min(Instant::now() + limits::HELD_INTERVAL_AWAITED));
        }
        let now = Instant::now();
        if self.round_at <= now {
            self.round_at = now + limits::SERVING_ROUND;
            self.runs.sweep();
            self.every_collection()?;
        }
        self.dirty.extend(self.again.iter().filter(|(_, at)| **at <= now).map(|(id, _)| *id));
        self.again.retain(|_, at| *at > now);
        for _ in 0..SERVING_BATCH {
            let Some(id) = self.dirty.pop_first() else { break };
            if let Err(error) = self.check_collection(id) {
                tracing::warn!(collection = id, %error, "could not serve a collection; retrying");
                self.check_later(id);
            }
        }
        if !self.dirty.is_empty() {
            return Ok(now);
        }
        due = self.again.values().copied().fold(due.min(self.round_at), Instant::min);
        Ok(due)
    }

    /// Whether every node has sent its first report or has timed out. A leader with incomplete reports would load data
    /// twice.
    fn has_reports(&self) -> bool {
        let complete = self.nodes.values().all(|node| node.has_reported || node.is_gone() || node.client.is_none());
        complete || self.began.elapsed() > HELD_FIRST_WAIT
    }

    /// Marks all loaded collections, and those that still have data on any node, to be checked.
    fn every_collection(&mut self) -> std::io::Result<()> {
        let view = self.task.replica.view()?;
        let view = View::new(view.as_ref());
        let mut after = None;
        loop {
            let page = view.loads(after, limits::LIST_PAGE)?;
            let Some(last) = page.last() else { break };
            after = Some(last.collection_id);
            self.dirty.extend(page.iter().map(|load| load.collection_id));
        }
        self.dirty.extend(self.task.board.collections());
        self.dirty.extend(self.known.keys());
        Ok(())
    }

    fn check_everything(&mut self) {
        self.sessions_changed = true;
        self.known.values_mut().for_each(|known| known.stale = true);
        self.round_at = Instant::now();
    }

    fn handle_events(&mut self, batch: &AppliedEvents<Event>) {
        if batch.events.is_empty() {
            // A snapshot has replaced the state.
            return self.check_everything();
        }
        for event in &batch.events {
            match event {
                Event::WorkerChanged { .. } => self.sessions_changed = true,
                Event::LoadChanged { collection_id }
                | Event::LoadEnded { collection_id }
                | Event::IndexDropped { collection_id, .. }
                | Event::PartitionCreated { collection_id, .. }
                | Event::PartitionDropped { collection_id, .. }
                | Event::CollectionDropped { collection_id, .. } => self.renew(*collection_id),
                // Every save of a streaming node has such an event, also for collections without a target.
                Event::SegmentsChanged { collection_id } | Event::BuildsChanged { collection_id }
                    if self.known.contains_key(collection_id) =>
                {
                    self.renew(*collection_id);
                }
                // Only delegators that start later need the new positions.
                Event::CheckpointsChanged { collection_id } => {
                    let is_old = |known: &Known| known.read_at.elapsed() > limits::SERVING_POSITIONS_INTERVAL;
                    if self.known.get(collection_id).is_some_and(is_old) {
                        self.renew(*collection_id);
                    }
                }
                // Delegators should run where their logs are written, but moving them is not urgent.
                Event::AssignmentsChanged { .. } => {
                    self.round_at = self.round_at.min(Instant::now() + limits::SERVING_RETRY_MIN);
                }
                Event::ServingChanged { collection_id: 0 } => self.sessions_changed = true,
                Event::ServingChanged { collection_id } => {
                    self.dirty.insert(*collection_id);
                    self.task.board.notify();
                }
                _ => {}
            }
        }
    }

    /// Marks the collection's target as outdated.
    fn renew(&mut self, collection: i64) {
        if let Some(known) = self.known.get_mut(&collection) {
            known.stale = true;
        }
        // Callers that wait for a change must not see the state from before it.
        self.task.board.set_settled(collection, false);
        self.dirty.insert(collection);
    }

    fn end(&mut self, ended: Result<Ended, JoinError>) {
        // Aborted calls have already been removed.
        let Ok(ended) = ended else { return };
        match ended {
            Ended::Report { node, at, since, answer } => self.handle_report(node, at, since, answer),
            Ended::Ordered { collection, order, outcome } => self.ordered(collection, &order, outcome),
            Ended::Recorded { collection, outcome } => {
                let key = (collection, Matter::Facts);
                match outcome {
                    Ok(()) => self.runs.done(&key),
                    Err(error) => {
                        tracing::debug!(collection, %error, "could not record the serving state; retrying");
                        self.runs.failed(key);
                    }
                }
                self.dirty.insert(collection);
            }
        }
    }

    /// Schedules another check of a collection. The pause grows with the number of collections.
    fn check_later(&mut self, collection: i64) {
        let count = u32::try_from(self.known.len()).unwrap_or(u32::MAX);
        let pause = SERVING_AGAIN.max(SERVING_AGAIN_EACH.saturating_mul(count));
        let at = Instant::now() + pause.min(limits::SERVING_ROUND);
        let due = self.again.entry(collection).or_insert(at);
        *due = at.min(*due);
    }

    /// Returns a version that is greater than those of all nodes, because nodes ignore older versions.
    fn next_version(&mut self) -> i64 {
        let now = i64::try_from(Duration::from_millis(self.task.clock.wall_ms()).as_nanos()).unwrap_or(i64::MAX);
        self.version = now.max(self.version.saturating_add(1));
        self.version
    }
}

//! The balancer's main loop while this node leads. Decisions are proposed under the leader's term. Assignments in
//! progress are in the replicated state, so the next leader continues them.

mod events;
mod names;
mod reachable;
mod reconcile;
mod returns;
mod settings;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use roost_core::cluster::call_error::CallError;
use roost_core::cluster::leader::Leader;
use roost_core::cluster::replica::{Change, ChangeFeed};
use roost_core::config::Config;
use roost_core::error::Rejection;
use roost_core::nodes::streaming::NodeError;
use roost_core::pb::roost_streaming::PlanResponse;
use roost_core::pb::store::{self, PChannelState};
use roost_core::state::limits::MAX_PCHANNEL_ORDERS;
use roost_core::state::{Command, PChannelCommand, PChannelReply, Reply, quarantine};
use roost_raft::mutation;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::{AbortHandle, JoinError, JoinSet};
use tokio::time::sleep_until;
use tracing::Instrument;

use super::channel_collections::ChannelCollections;
use super::exits::Exits;
use super::failures::Failures;
use super::health::Health;
use super::metrics::Cause;
use super::operation::{Ended, Operation, Outcome, assign_before_commit};
use super::planning::{Planned, examined};
use super::previous_owners::PreviousOwners;
use super::snapshot::{ClusterSnapshot, Known, streaming_nodes};
use super::{Balancer, report};
use crate::policy::Policy;

/// The balancer collects events for this long before it plans.
const BALANCER_GATHER: Duration = Duration::from_millis(5);
/// How often the balancer of a restored cluster checks whether it may begin.
const BALANCER_QUARANTINE_CHECK: Duration = Duration::from_millis(200);

/// An operator's request.
pub(super) struct PlanOrder {
    pub execute: bool,
    pub force: bool,
    pub answer: oneshot::Sender<Result<PlanResponse, CallError>>,
}

/// The state of one leader term. Dropping it aborts all operations in progress.
pub(super) struct LeaderState<'b> {
    balancer: &'b Balancer,
    leader: &'b Leader,
    /// The settings as of their last change, and the policy that they name.
    config: Arc<Config>,
    policy: Arc<dyn Policy>,
    collections: ChannelCollections,
    failures: Failures,
    former: PreviousOwners,
    health: Health,
    exits: Exits,
    operations: JoinSet<Ended>,
    /// Requests for the load of nodes.
    measurements: JoinSet<()>,
    running: BTreeMap<String, Running>,
    /// Channels that were not taken under this term, and wait to be assigned again.
    failed: BTreeMap<String, i64>,
    /// Channels that nodes have taken, but that are not committed as taken yet.
    taken: Vec<(String, i64)>,
    /// The reasons to plan now; empty if no plan is due.
    due: BTreeSet<Cause>,
    /// When a delayed assignment may be retried.
    retry_at: Option<Instant>,
    /// When to plan for the vchannels of created and dropped collections.
    vchannels_at: Option<Instant>,
    /// Since when the channels of a plan are being assigned.
    moving_since: Option<Instant>,
    /// Whether the prefix of channels is settled, and whether their topics and their number are too.
    has_prefix: bool,
    named: bool,
}

struct Running {
    term: i64,
    task: AbortHandle,
}

impl Drop for Running {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl<'b> LeaderState<'b> {
    /// Creates the state, and reads the collections of all channels.
    pub(super) async fn begin(balancer: &'b Balancer, leader: &'b Leader) -> Result<Self, CallError> {
        let config = balancer.config.get();
        let mut state = LeaderState {
            balancer,
            leader,
            policy: settings::policy(balancer, &config),
            config,
            collections: ChannelCollections::default(),
            failures: Failures::default(),
            former: PreviousOwners::default(),
            health: Health::default(),
            exits: Exits::default(),
            operations: JoinSet::new(),
            measurements: JoinSet::new(),
            running: BTreeMap::new(),
            failed: BTreeMap::new(),
            taken: Vec::new(),
            due: BTreeSet::from([Cause::Begin]),
            retry_at: None,
            vchannels_at: None,
            moving_since: None,
            has_prefix: false,
            named: false,
        };
        state.read_collections().await?;
        Ok(state)
    }

    pub(super) async fn run(
        &mut self,
        mut changes: ChangeFeed,
        mut settings: watch::Receiver<()>,
        asks: &mut mpsc::Receiver<PlanOrder>,
    ) -> Result<(), CallError> {
        let mut check = self.check_interval();
        loop {
            self.advance().await?;
            let (retry_at, vchannels_at) = (self.retry_at, self.vchannels_at);
            tokio::select! {
                change = changes.next() => match change {
                    Change::Events(events) => self.handle_events(&events)?,
                    Change::Reset => self.read_collections().await?,
                },
                Some(ended) = self.operations.join_next(), if !self.operations.is_empty() => self.ended(ended),
                Ok(()) = settings.changed() => self.adopt_settings(&mut check),
                Some(ask) = asks.recv() => self.answer(ask).await?,
                answer = self.health.answer() => self.examine(answer).await?,
                () = self.exits.changed() => { self.due.insert(Cause::Nodes); }
                () = self.balancer.triggered.notified() => { self.due.insert(Cause::Operator); }
                () = due(retry_at), if retry_at.is_some() => {
                    self.retry_at = None;
                    self.due.insert(Cause::Retry);
                }
                () = due(vchannels_at), if vchannels_at.is_some() => {
                    self.vchannels_at = None;
                    self.due.insert(Cause::VChannels);
                }
                _ = check.tick() => {
                    self.due.insert(Cause::Timer);
                    self.ask_health()?;
                }
            }
        }
    }

    /// Commits the channels that nodes have taken, and plans if a plan is due.
    async fn advance(&mut self) -> Result<(), CallError> {
        while let Some(ended) = self.operations.try_join_next() {
            self.ended(ended);
        }
        while !self.taken.is_empty() {
            let taken = self.taken.drain(..self.taken.len().min(MAX_PCHANNEL_ORDERS)).collect();
            self.propose(PChannelCommand::AssignDone { taken }).await?;
        }
        if !self.due.is_empty() {
            // Events that occur together lead to one plan.
            tokio::time::sleep(BALANCER_GATHER).await;
            self.balancer.metrics.triggered(&std::mem::take(&mut self.due));
            self.round(false, true).await?;
        }
        Ok(())
    }

    /// Makes a plan, and executes it if `execute` is set. Returns `None` if there is nothing to plan.
    async fn round(&mut self, force: bool, execute: bool) -> Result<Option<Planned>, CallError> {
        if execute && quarantine::length(self.leader.view()?.as_ref())?.is_some() {
            self.retry_at = Some(Instant::now() + BALANCER_QUARANTINE_CHECK);
            return Ok(None);
        }
        if execute && !(self.name_channels().await? && self.add_channels().await?) {
            return Ok(None);
        }
        if execute {
            self.start_operations()?;
        }
        let (started, now) = (Instant::now(), Instant::now());
        let picture = self.picture(force, now)?;
        if let Some(wait) = picture.wait_for_nodes.filter(|_| execute) {
            self.retry_at = Some(now + wait);
            return Ok(None);
        }
        let policy = self.policy.clone();
        let planning = tokio::task::spawn_blocking(move || (policy.plan(&picture.view, &picture.settings), picture));
        let (plan, picture) = planning.await.map_err(|error| io::Error::other(error.to_string()))?;
        let interceptors = &self.balancer.interceptors;
        let name = self.policy.name();
        let planned = examined(name, plan, picture, &self.failures, interceptors, now, !execute);
        if !execute {
            return Ok(Some(planned));
        }
        let orders = self.reachable(planned.orders()).await?;
        let orders = self.released(orders).await?;
        self.retry_at = self.failures.next_due(now).or(self.retry_at.filter(|_| !self.named));
        self.balancer.metrics.planned(started.elapsed(), planned.vetoes.len(), !orders.is_empty());
        for chunk in orders.chunks(MAX_PCHANNEL_ORDERS) {
            if mutation::active("assign-before-commit") {
                assign_before_commit(&self.balancer.nodes, self.leader.replica().as_ref(), chunk).await?;
            }
            self.propose(PChannelCommand::Assign { orders: chunk.to_vec() }).await?;
        }
        if !orders.is_empty() {
            self.moving_since.get_or_insert(started);
            tracing::info!(channels = orders.len(), cost = planned.plan.cost_after, "assigning channels to nodes");
            self.start_operations()?;
        }
        Ok(Some(planned))
    }

    fn picture(&mut self, force: bool, now: Instant) -> io::Result<ClusterSnapshot> {
        let view = self.leader.view()?;
        let rows = view.pchannels()?;
        self.former.update(&view, &rows)?;
        for row in rows.iter().filter(|row| row.state() == PChannelState::Unavailable) {
            let node = row.node.as_ref().map_or(0, |node| node.server_id);
            self.failures.lost(&row.name, row.term, node, now);
        }
        let running = |channel: &str, term: i64| self.running.get(channel).is_some_and(|one| one.term == term);
        let known = Known {
            collections: &self.collections,
            failures: &self.failures,
            exited: &self.balancer.nodes.exited(),
            former: &self.former,
            running: &running,
            lagging: self.health.lagging(),
            loads: &self.balancer.loads,
            config: &self.config.streaming,
            now_ms: self.balancer.clock.wall_ms(),
            now,
            force,
        };
        ClusterSnapshot::take(&view, rows, &known)
    }

    /// Starts the assignments that the replicated state contains, and aborts all others.
    fn start_operations(&mut self) -> io::Result<()> {
        let (rows, workers) = {
            let view = self.leader.view()?;
            let watched = if self.config.streaming.fail_over_on_exit { view.workers()? } else { Vec::new() };
            self.exits.watch(self.balancer, watched);
            (view.pchannels_assigning()?, streaming_nodes(&view, &self.balancer.nodes.exited())?)
        };
        let lives = |row: &store::PChannel| row.node.as_ref().is_some_and(|node| workers.contains_key(&node.server_id));
        let wanted: BTreeMap<&str, i64> =
            rows.iter().filter(|row| lives(row)).map(|row| (row.name.as_str(), row.term)).collect();
        self.running.retain(|name, running| wanted.get(name.as_str()) == Some(&running.term));
        self.failed.retain(|name, term| wanted.get(name.as_str()) == Some(&*term));
        self.failures.keep_only(|node| workers.contains_key(&node), Instant::now());
        self.balancer.nodes.keep_only(&workers.keys().copied().collect());
        for row in rows.iter().filter(|row| lives(row)) {
            if !self.running.contains_key(&row.name) && !self.failed.contains_key(&row.name) {
                self.start(row.clone());
            }
        }
        Ok(())
    }

    fn start(&mut self, row: store::PChannel) {
        // The node has the channel already; only the commit is missing.
        if self.taken.iter().any(|(name, term)| *name == row.name && *term == row.term) {
            return;
        }
        let (name, term) = (row.name.clone(), row.term);
        let node = row.node.as_ref().map_or(0, |node| node.server_id);
        let span = tracing::info_span!("assignment", pchannel = name, term, node);
        let operation = Operation {
            nodes: self.balancer.nodes.clone(),
            leader: self.leader.clone(),
            root: self.balancer.root.clone(),
            wait: Duration::from_millis(self.config.streaming.balancer_operation_timeout_ms),
            row,
        };
        let task = self.operations.spawn(operation.run().instrument(span));
        self.running.insert(name, Running { term, task });
    }

    fn ended(&mut self, ended: Result<Ended, JoinError>) {
        let Ended { channel, term, node, outcome, took } = match ended {
            Ok(ended) => ended,
            Err(error) if error.is_cancelled() => return,
            Err(error) => {
                tracing::error!(%error, "assignment aborted");
                self.running.retain(|_, running| !running.task.is_finished());
                self.due.insert(Cause::Retry);
                return;
            }
        };
        if self.running.get(&channel).is_none_or(|running| running.term != term) {
            return;
        }
        self.running.remove(&channel);
        self.balancer.interceptors.after(&channel, term, node, &outcome, took);
        match outcome {
            Outcome::Taken => {
                self.balancer.metrics.ended("assigned", took);
                self.failures.answered(node);
                self.failures.taken(&channel, Instant::now());
                self.taken.push((channel, term));
                if self.running.is_empty() {
                    // Once all channels are placed, they can be balanced.
                    self.due.insert(Cause::Settled);
                    let since = self.moving_since.take();
                    since.into_iter().for_each(|since| self.balancer.metrics.rebalanced(since.elapsed()));
                }
            }
            Outcome::Failed(error) => {
                self.balancer.metrics.ended("failed", took);
                let (now, why) = (Instant::now(), error.to_string());
                if matches!(error, NodeError::Unreachable(_)) {
                    self.failures.unreachable(node, now, &why);
                }
                self.failures.not_taken(&channel, node, now, &why);
                self.failed.insert(channel, term);
                self.retry_at = self.failures.next_due(now);
            }
        }
    }

    async fn answer(&mut self, ask: PlanOrder) -> Result<(), CallError> {
        if ask.execute {
            self.balancer.metrics.triggered(&BTreeSet::from([Cause::Operator]));
        }
        let planned = self.round(ask.force, ask.execute).await?;
        // The operator may have stopped waiting.
        let _ = ask.answer.send(Ok(planned.map(|planned| report::planned(&planned)).unwrap_or_default()));
        Ok(())
    }

    async fn propose(&self, command: PChannelCommand) -> Result<PChannelReply, CallError> {
        let command = Command::PChannel(command);
        match self.leader.propose(command).await? {
            Reply::PChannel(reply) => Ok(reply),
            other => Err(Rejection::Internal { detail: format!("another command's reply: {other:?}") }.into()),
        }
    }
}

async fn due(at: Option<Instant>) {
    match at {
        Some(at) => sleep_until(at.into()).await,
        None => std::future::pending().await,
    }
}

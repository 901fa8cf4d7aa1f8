//! The balancer's main loop on the Raft leader. Assignments in progress are replicated, so the next leader continues
//! them. Each assignment increments the pchannel's term, which is unrelated to the Raft term.

mod channel_setup;
mod events;
mod reachability;
mod reconcile;
mod settings;
mod stale_instances;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use roost_cluster::call_error::CallError;
use roost_cluster::leader::Leader;
use roost_cluster::raft_node::{ChangeFeed, StateChange};
use roost_config::Config;
use roost_milvus::nodes::streaming::NodeError;
use roost_raft::injected_bug;
use roost_state_machine::pb::roost_streaming::PlanResponse;
use roost_state_machine::pb::store::{self, PChannelState};
use roost_state_machine::state::engine::limits::MAX_PCHANNEL_BATCH;
use roost_state_machine::state::streaming::pchannel::{AssignPChannels, FinishAssignments};
use roost_state_machine::state::streaming::quarantine;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::{AbortHandle, JoinError, JoinSet};
use tokio::time::sleep_until;
use tracing::Instrument;

use super::channel_collections::ChannelCollections;
use super::departures::ExitDeadlines;
use super::exits::ExitMonitor;
use super::failures::FailureTracker;
use super::health::HealthChecker;
use super::metrics::PlanTrigger;
use super::operation::{AssignOperation, AssignResult, Outcome, assign_before_commit};
use super::planning::{ReviewedPlan, review_plan};
use super::previous_owners::PreviousOwners;
use super::snapshot::{ClusterSnapshot, SnapshotContext, streaming_nodes};
use super::{Balancer, report};
use crate::policy::Policy;

/// How long the balancer batches events before it plans.
const PLAN_DEBOUNCE: Duration = Duration::from_millis(5);
/// Poll interval during the quarantine: a restored cluster assigns nothing until the old nodes must have exited.
const QUARANTINE_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// An operator's request to compute a plan and optionally execute it.
pub(super) struct PlanCommand {
    pub execute: bool,
    pub force: bool,
    pub reply: oneshot::Sender<PlanResponse>,
}

/// The state of one leader term. Dropping it aborts all operations in progress.
pub(super) struct ControlLoop<'b> {
    balancer: &'b Balancer,
    leader: &'b Leader,
    /// The latest configuration, and the balance policy that it selects.
    config: Arc<Config>,
    policy: Arc<dyn Policy>,
    collections: ChannelCollections,
    failures: FailureTracker,
    previous_owners: PreviousOwners,
    health: HealthChecker,
    exits: ExitMonitor,
    exit_deadlines: Arc<Mutex<ExitDeadlines>>,
    operations: JoinSet<AssignResult>,
    /// In-flight requests for node load.
    load_probes: JoinSet<()>,
    running: BTreeMap<String, RunningOperation>,
    /// Channels whose assignment failed, with the failed term. They wait to be reassigned.
    failed: BTreeMap<String, i64>,
    /// Channels, with their terms, that nodes have opened but whose `AssignDone` is not committed yet.
    opened: Vec<(String, i64)>,
    /// The reasons to plan now; empty if no plan is due.
    triggers: BTreeSet<PlanTrigger>,
    /// When a delayed assignment may be retried.
    retry_at: Option<Instant>,
    /// When to plan for the vchannels of created and dropped collections.
    vchannels_due_at: Option<Instant>,
    /// When the current rebalance started.
    moving_since: Option<Instant>,
    /// Whether the channel name prefix, the topics and the channel count are committed.
    channels_configured: bool,
}

struct RunningOperation {
    term: i64,
    task: AbortHandle,
}

impl Drop for RunningOperation {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl<'b> ControlLoop<'b> {
    pub(super) async fn new(balancer: &'b Balancer, leader: &'b Leader) -> Result<Self, CallError> {
        let config = balancer.deps.config.get();
        let mut state = ControlLoop {
            balancer,
            leader,
            policy: settings::policy(balancer, &config),
            config,
            collections: ChannelCollections::default(),
            failures: FailureTracker::default(),
            previous_owners: PreviousOwners::default(),
            health: HealthChecker::default(),
            exits: ExitMonitor::default(),
            exit_deadlines: Arc::new(Mutex::new(ExitDeadlines::new(Instant::now()))),
            operations: JoinSet::new(),
            load_probes: JoinSet::new(),
            running: BTreeMap::new(),
            failed: BTreeMap::new(),
            opened: Vec::new(),
            triggers: BTreeSet::from([PlanTrigger::Begin]),
            retry_at: None,
            vchannels_due_at: None,
            moving_since: None,
            channels_configured: false,
        };
        state.load_collections().await?;
        Ok(state)
    }

    pub(super) async fn run(
        &mut self,
        mut changes: ChangeFeed,
        mut settings: watch::Receiver<()>,
        requests: &mut mpsc::Receiver<PlanCommand>,
    ) -> Result<(), CallError> {
        let mut ticker = self.new_ticker();
        loop {
            self.advance().await?;
            let retry_at = self.retry_at;
            let vchannels_due_at = self.vchannels_due_at;
            tokio::select! {
                change = changes.next() => match change {
                    StateChange::Events(events) => self.handle_events(&events)?,
                    StateChange::Reset => self.load_collections().await?,
                },
                Some(done) = self.operations.join_next(), if !self.operations.is_empty() => self.handle_result(done),
                Ok(()) = settings.changed() => self.reload_settings(&mut ticker),
                Some(request) = requests.recv() => self.handle_request(request).await?,
                report = self.health.next_report() => self.handle_health_report(report).await?,
                () = self.exits.changed() => { self.triggers.insert(PlanTrigger::Nodes); }
                () = self.balancer.wake.notified() => { self.triggers.insert(PlanTrigger::Operator); }
                () = sleep_until_some(retry_at) => {
                    self.retry_at = None;
                    self.triggers.insert(PlanTrigger::Retry);
                }
                () = sleep_until_some(vchannels_due_at) => {
                    self.vchannels_due_at = None;
                    self.triggers.insert(PlanTrigger::VChannels);
                }
                _ = ticker.tick() => {
                    self.triggers.insert(PlanTrigger::Timer);
                    self.start_health_checks()?;
                }
            }
        }
    }

    /// Commits completed assignments, then plans if a trigger is pending.
    async fn advance(&mut self) -> Result<(), CallError> {
        while let Some(result) = self.operations.try_join_next() {
            self.handle_result(result);
        }
        while !self.opened.is_empty() {
            let opened = self.opened.drain(..self.opened.len().min(MAX_PCHANNEL_BATCH)).collect();
            self.leader.propose(FinishAssignments { accepted: opened }).await?;
        }
        if !self.triggers.is_empty() {
            // Debounce, so that a burst of events yields a single plan.
            tokio::time::sleep(PLAN_DEBOUNCE).await;
            self.balancer.metrics.record_triggers(&std::mem::take(&mut self.triggers));
            self.run_round(false, true).await?;
        }
        Ok(())
    }

    /// Makes a plan, and executes it if `execute` is set. Returns `None` if there is nothing to plan.
    async fn run_round(&mut self, force: bool, execute: bool) -> Result<Option<ReviewedPlan>, CallError> {
        if execute && quarantine::duration(self.leader.view()?.as_ref())?.is_some() {
            self.retry_at = Some(Instant::now() + QUARANTINE_POLL_INTERVAL);
            return Ok(None);
        }
        if execute {
            self.configure_channels().await?;
            if !self.add_channels().await? {
                return Ok(None);
            }
            self.start_operations()?;
        }
        let started = Instant::now();
        let now = Instant::now();
        let snapshot = self.snapshot(force, now)?;
        if let Some(wait) = snapshot.assign_delay.filter(|_| execute) {
            self.retry_at = Some(now + wait);
            return Ok(None);
        }
        let policy = self.policy.clone();
        let planning = tokio::task::spawn_blocking(move || (policy.plan(&snapshot.view, &snapshot.settings), snapshot));
        let (plan, snapshot) = planning.await.map_err(|error| io::Error::other(error.to_string()))?;
        let interceptors = &self.balancer.interceptors;
        let name = self.policy.name();
        let reviewed = review_plan(name, plan, snapshot, &self.failures, interceptors, now, !execute);
        if !execute {
            return Ok(Some(reviewed));
        }
        let assignments = self.filter_reachable(reviewed.assignments()).await?;
        let assignments = self.release_old_instances(assignments).await?;
        self.retry_at = self.failures.next_retry_at(now);
        self.balancer.metrics.record_plan(started.elapsed(), reviewed.vetoes.len(), !assignments.is_empty());
        for chunk in assignments.chunks(MAX_PCHANNEL_BATCH) {
            if injected_bug::is_active("assign-before-commit") {
                assign_before_commit(&self.balancer.deps.nodes, self.leader.raft().as_ref(), chunk).await?;
            }
            self.leader.propose(AssignPChannels { assignments: chunk.to_vec() }).await?;
        }
        if !assignments.is_empty() {
            self.moving_since.get_or_insert(started);
            tracing::info!(
                channels = assignments.len(),
                cost = reviewed.plan.cost_after,
                "assigning channels to nodes"
            );
            self.start_operations()?;
        }
        Ok(Some(reviewed))
    }

    fn snapshot(&mut self, force: bool, now: Instant) -> io::Result<ClusterSnapshot> {
        let view = self.leader.view()?;
        let rows = view.pchannels()?;
        self.previous_owners.update(&view, &rows)?;
        for row in rows.iter().filter(|row| row.state() == PChannelState::Unavailable) {
            let node = row.node.as_ref().map_or(0, |node| node.server_id);
            self.failures.record_lost(&row.name, row.term, node, now);
        }
        let running = |channel: &str, term: i64| self.running.get(channel).is_some_and(|op| op.term == term);
        let ctx = SnapshotContext {
            collections: &self.collections,
            failures: &self.failures,
            exited: &self.balancer.deps.nodes.exited(),
            prev_owners: &self.previous_owners,
            is_running: &running,
            lagging: self.health.lagging(),
            loads: &self.balancer.deps.loads,
            config: &self.config.streaming,
            now_ms: self.balancer.deps.clock.wall_ms(),
            now,
            force,
        };
        ClusterSnapshot::build(&view, rows, &ctx)
    }

    /// Starts an operation for each committed, unfinished assignment to a live node, and aborts all other operations.
    fn start_operations(&mut self) -> io::Result<()> {
        self.exit_deadlines.lock().update(&self.leader.view()?)?;
        let (rows, workers) = {
            let view = self.leader.view()?;
            let watched = if self.config.streaming.fail_over_on_exit { view.workers()? } else { Vec::new() };
            self.exits.watch(self.balancer, watched);
            (view.pchannels_assigning()?, streaming_nodes(&view, &self.balancer.deps.nodes.exited())?)
        };
        let has_live_node =
            |row: &store::PChannel| row.node.as_ref().is_some_and(|node| workers.contains_key(&node.server_id));
        let desired: BTreeMap<&str, i64> =
            rows.iter().filter(|row| has_live_node(row)).map(|row| (row.name.as_str(), row.term)).collect();
        self.running.retain(|name, running| desired.get(name.as_str()) == Some(&running.term));
        self.failed.retain(|name, term| desired.get(name.as_str()) == Some(&*term));
        self.failures.prune(|node| workers.contains_key(&node), Instant::now());
        self.balancer.deps.nodes.retain(&workers.keys().copied().collect());
        for row in rows.iter().filter(|row| has_live_node(row)) {
            if !self.running.contains_key(&row.name) && !self.failed.contains_key(&row.name) {
                self.start_operation(row.clone());
            }
        }
        Ok(())
    }

    fn start_operation(&mut self, row: store::PChannel) {
        // The node has already opened the channel; only the commit is missing.
        if self.opened.iter().any(|(name, term)| *name == row.name && *term == row.term) {
            return;
        }
        let name = row.name.clone();
        let term = row.term;
        let node = row.node.as_ref().map_or(0, |node| node.server_id);
        let span = tracing::info_span!("assignment", pchannel = name, term, node);
        let operation = AssignOperation {
            nodes: self.balancer.deps.nodes.clone(),
            leader: self.leader.clone(),
            proxies: self.balancer.deps.proxies.clone(),
            exit_deadlines: self.exit_deadlines.clone(),
            root: self.balancer.deps.root.clone(),
            collections: self.collections.get(&name),
            timeout: Duration::from_millis(self.config.streaming.balancer_operation_timeout_ms),
            row,
        };
        let task = self.operations.spawn(operation.run().instrument(span));
        self.running.insert(name, RunningOperation { term, task });
    }

    fn handle_result(&mut self, result: Result<AssignResult, JoinError>) {
        let AssignResult { channel, term, node, outcome, elapsed } = match result {
            Ok(result) => result,
            Err(error) if error.is_cancelled() => return,
            Err(error) => {
                tracing::error!(%error, "assignment aborted");
                self.running.retain(|_, running| !running.task.is_finished());
                self.triggers.insert(PlanTrigger::Retry);
                return;
            }
        };
        if self.running.get(&channel).is_none_or(|running| running.term != term) {
            return;
        }
        self.running.remove(&channel);
        self.balancer.interceptors.after(&channel, term, node, &outcome, elapsed);
        match outcome {
            Outcome::Taken => {
                self.balancer.metrics.record_assignment("assigned", elapsed);
                self.failures.record_reachable(node);
                self.failures.record_success(&channel, Instant::now());
                self.opened.push((channel, term));
                if self.running.is_empty() {
                    // Once all channels are placed, they can be balanced.
                    self.triggers.insert(PlanTrigger::Settled);
                    if let Some(since) = self.moving_since.take() {
                        self.balancer.metrics.record_rebalance(since.elapsed());
                    }
                }
            }
            Outcome::Failed(error) => {
                self.balancer.metrics.record_assignment("failed", elapsed);
                let now = Instant::now();
                let reason = error.to_string();
                if matches!(error, NodeError::Unreachable(_)) {
                    self.failures.record_unreachable(node, now, &reason);
                }
                self.failures.record_failure(&channel, node, now, &reason);
                self.failed.insert(channel, term);
                self.retry_at = self.failures.next_retry_at(now);
            }
        }
    }

    async fn handle_request(&mut self, request: PlanCommand) -> Result<(), CallError> {
        // The request may have timed out while the balancer was restarting.
        if request.reply.is_closed() {
            return Ok(());
        }
        if request.execute {
            self.balancer.metrics.record_triggers(&BTreeSet::from([PlanTrigger::Operator]));
        }
        let reviewed = self.run_round(request.force, request.execute).await?;
        // The operator may have stopped waiting.
        let _ = request.reply.send(reviewed.map(|reviewed| report::to_proto(&reviewed)).unwrap_or_default());
        Ok(())
    }
}

async fn sleep_until_some(at: Option<Instant>) {
    match at {
        Some(at) => sleep_until(at.into()).await,
        None => std::future::pending().await,
    }
}

//! Assigns physical channels to streaming nodes, in one leader task. It plans when a node joins, leaves or fails, when
//! a channel is lost, on a timer, and when an operator requests it. Each assignment is committed under a new term
//! before any node is notified.
//!
//! - `control_loop`: the main loop; `control_loop/reconcile`: health checks; `control_loop/names`: names of channels;
//!   `control_loop/returns`: channels that return to a previous owner; `control_loop/events`: reasons to plan;
//!   `control_loop/settings`: changes of the settings;
//! - `snapshot`: the policy's input; `planning`: turns its plan into orders; `report`: plans for operators;
//! - `channel_collections`: the collections of each channel; `previous_owners`; `health`: the state of the nodes;
//! - `arrivals`: nodes that start together;
//! - `operation`: one assignment on the nodes; `failures`: recent failures;
//! - `interceptor`: hooks before and after an assignment; `metrics`.

mod arrivals;
mod channel_collections;
mod control_loop;
mod exits;
mod failures;
mod file_resources;
mod health;
mod interceptor;
mod metrics;
mod operation;
mod planning;
mod previous_owners;
mod report;
mod snapshot;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{Notify, mpsc, oneshot, watch};

use control_loop::{LeaderState, PlanOrder};
pub use interceptor::{Audit, Intended, Interceptor, Interceptors, RateLimit};
pub use metrics::{BalancerMetrics, channel_series};
pub use operation::Outcome;

use roost_core::cluster::call::Call;
use roost_core::cluster::call_error::CallError;
use roost_core::cluster::leader::clock::Clock;
use roost_core::cluster::leader::{Leader, LeaderTask};
use roost_core::cluster::loads::Loads;
use roost_core::cluster::relay::Relay;
use roost_core::cluster::replica::{self, Replica};
use roost_core::config::LiveConfig;
use roost_core::error::Rejection;
use roost_core::nodes::streaming::Nodes;
use roost_core::nodes::wal_kind;
use roost_core::pb::roost_streaming::PlanResponse;
use roost_core::pb::store::PChannelState;
use roost_core::pb::streaming::PChannelInfo;
use roost_core::state::{Command, PChannelCommand};

use super::discovery::{Assignments, Published};
use super::policy::Registry;
use crate::limits;

/// Maximum number of operators' requests that wait for the balancer.
const BALANCER_QUESTIONS_MAX: usize = 64;

/// The components that the balancer uses.
pub struct Parts {
    pub replica: Arc<dyn Replica>,
    pub relay: Arc<Relay>,
    pub clock: Arc<dyn Clock>,
    pub nodes: Arc<Nodes>,
    /// The load that nodes reported to this leader.
    pub loads: Arc<Loads>,
    pub assignments: Arc<Assignments>,
    pub config: LiveConfig,
    /// The prefix of new channels' names.
    pub channel_prefix: String,
    /// Milvus' etcd.rootPath, below which streaming nodes keep their recovery state.
    pub root: String,
    pub policies: Registry,
}

/// The balancer's interface on every node, and its leader task.
pub struct Balancer {
    replica: Arc<dyn Replica>,
    relay: Arc<Relay>,
    clock: Arc<dyn Clock>,
    nodes: Arc<Nodes>,
    loads: Arc<Loads>,
    assignments: Arc<Assignments>,
    config: LiveConfig,
    channel_prefix: String,
    root: Arc<str>,
    policies: Registry,
    interceptors: Interceptors,
    metrics: BalancerMetrics,
    triggered: Notify,
    /// Sends operators' requests to the control loop while this node leads.
    asks: Mutex<Option<mpsc::Sender<PlanOrder>>>,
    closed: watch::Sender<bool>,
}

impl Balancer {
    pub fn new(parts: Parts) -> Arc<Self> {
        let Parts { replica, relay, clock, nodes, loads, assignments, config, channel_prefix, root, policies } = parts;
        let rate_limit = RateLimit::new(config.clone(), clock.clone());
        let interceptors = Interceptors::new(vec![Arc::new(rate_limit), Arc::new(Audit)]);
        Arc::new(Balancer {
            replica,
            relay,
            clock,
            nodes,
            loads,
            assignments,
            config,
            channel_prefix,
            root: root.into(),
            policies,
            interceptors,
            metrics: BalancerMetrics::default(),
            triggered: Notify::new(),
            asks: Mutex::default(),
            closed: watch::Sender::new(false),
        })
    }

    /// Adds an interceptor before the built-in ones.
    pub fn add_interceptor(&self, interceptor: Arc<dyn Interceptor>) {
        self.interceptors.add(interceptor);
    }

    pub fn metrics(&self) -> &BalancerMetrics {
        &self.metrics
    }

    /// Calls `notifier` once a streaming node has been given a channel, or at once if one already has.
    pub fn register_streaming_enabled_notifier(&self, notifier: impl FnOnce() + Send + 'static) {
        let mut published = self.assignments.watch();
        tokio::spawn(async move {
            // Without a sender the node has stopped, so the notifier is not called.
            if published.wait_for(|published| published.ever_enabled).await.is_ok() {
                notifier();
            }
        });
    }

    /// Returns the node that has the channel, and its term, from this node's replicated state.
    pub fn latest_wal_located(&self, pchannel: &str) -> io::Result<Option<(i64, i64)>> {
        let row = self.replica.view()?.pchannel(pchannel)?;
        let row = row.filter(|row| row.state() == PChannelState::Assigned);
        Ok(row.and_then(|row| Some((row.node?.server_id, row.term))))
    }

    /// Returns what the channel's new node waits for, in words. Empty if there is nothing.
    pub(crate) fn awaited(&self, pchannel: &str) -> io::Result<String> {
        Ok(wal_kind::awaited(self.replica.view()?.as_ref(), &self.root, pchannel)?.unwrap_or_default())
    }

    /// Returns the assignments that clients receive, and every later change. Slow receivers see only the latest.
    pub fn watch_channel_assignments(&self) -> watch::Receiver<Arc<Published>> {
        self.assignments.watch()
    }

    /// Reports that these channels are not served under these terms, so that they are reassigned. Works on any node.
    pub async fn mark_as_unavailable(&self, call: &Call, channels: &[PChannelInfo]) -> Result<(), CallError> {
        let lost = channels.iter().map(|channel| (channel.name.clone(), channel.term)).collect();
        self.relay.submit(call, Command::PChannel(PChannelCommand::MarkUnavailable { lost })).await?;
        Ok(())
    }

    /// Makes the balancer plan at once. Must run on the leader.
    pub fn trigger(&self) -> Result<(), CallError> {
        if self.asks.lock().is_none() {
            return Err(replica::Error::NotLeader.into());
        }
        self.triggered.notify_one();
        Ok(())
    }

    /// Returns what the balancer would order now. `force` ignores the minimum interval between moves. Must run on the
    /// leader.
    pub async fn plan(&self, call: &Call, force: bool) -> Result<PlanResponse, CallError> {
        self.ask(call, force, false).await
    }

    /// Balances now, including channels that were moved recently. Must run on the leader.
    pub async fn balance(&self, call: &Call) -> Result<PlanResponse, CallError> {
        self.ask(call, true, true).await
    }

    async fn ask(&self, call: &Call, force: bool, execute: bool) -> Result<PlanResponse, CallError> {
        let asks = self.asks.lock().clone().ok_or(replica::Error::NotLeader)?;
        let (answer, answered) = oneshot::channel();
        // A closed queue drops the request, which the receiver below reports.
        if let Err(TrySendError::Full(_)) = asks.try_send(PlanOrder { execute, force, answer }) {
            return Err(Rejection::TooManyRequests { detail: "too many requests to the balancer".into() }.into());
        }
        match tokio::time::timeout_at(call.deadline.into(), answered).await {
            Ok(Ok(planned)) => planned,
            // The leader's term is over, or the balancer is restarting.
            Ok(Err(_)) => Err(replica::Error::NotLeader.into()),
            Err(_) => Err(Rejection::Unavailable { detail: "the balancer did not answer in time".into() }.into()),
        }
    }

    /// Stops balancing on this node for good.
    pub fn close(&self) {
        self.closed.send_replace(true);
    }
}

/// Rejects operators' requests once the leader's term has ended, however it ends.
struct CloseOnDrop<'a>(&'a Balancer);

impl Drop for CloseOnDrop<'_> {
    fn drop(&mut self) {
        *self.0.asks.lock() = None;
        self.0.metrics.nodes_silent.set(0);
        // Only the leader needs connections to all streaming nodes.
        self.0.nodes.keep_only(&BTreeSet::new());
    }
}

async fn is_closed(closed: &mut watch::Receiver<bool>) {
    // The balancer holds the sender.
    let _ = closed.wait_for(|closed| *closed).await;
}

#[tonic::async_trait]
impl LeaderTask for Balancer {
    fn name(&self) -> &'static str {
        "balancer"
    }

    async fn run(&self, leader: &Leader) {
        let mut closed = self.closed.subscribe();
        if *closed.borrow() {
            return std::future::pending().await;
        }
        let closing = CloseOnDrop(self);
        // The queue outlives a restart of the control loop, so that requests wait for the next run.
        let (sender, mut asks) = mpsc::channel(BALANCER_QUESTIONS_MAX);
        *self.asks.lock() = Some(sender);
        loop {
            // Subscribe before the tables are read, so that no change is missed.
            let changes = leader.changes();
            let running = async {
                let settings = self.config.changes();
                let mut state = LeaderState::begin(self, leader).await?;
                state.run(changes, settings, &mut asks).await
            };
            let ended = tokio::select! {
                () = is_closed(&mut closed) => break,
                ended = running => ended,
            };
            if let Err(error) = ended {
                tracing::warn!(%error, term = leader.term(), "balancer failed; restarting");
            }
            tokio::time::sleep(limits::BALANCER_RETRY).await;
        }
        drop(closing);
        std::future::pending().await
    }
}

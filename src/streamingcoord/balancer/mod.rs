//! Assigns physical channels (pchannels) to streaming nodes, in one leader task. It plans when a node joins, leaves or
//! fails, when a channel is lost, on a timer, and when an operator requests it. Each assignment is committed under a
//! new pchannel term (a per-channel counter, unrelated to the Raft term) before any node is notified.
//!
//! - `control_loop`: the main loop, with its triggers, channel setup and pre-assignment checks;
//! - `snapshot`: the policy's input; `planning`: turns a plan into assignments; `report`: formats it for operators;
//! - `channel_collections`, `previous_owners`: in-memory indexes by channel;
//! - `health`, `exits`, `failures`: node health checks, exit detection and backoff;
//! - `arrivals`: rules for nodes that start together;
//! - `operation`: executes one assignment; `file_resources`: syncs analyzer files to the new owner first;
//! - `departures`: waits for previous owners that have lost their sessions;
//! - `interceptor`: hooks before and after an assignment; `metrics`.

mod arrivals;
mod channel_collections;
mod control_loop;
mod departures;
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

use control_loop::{ControlLoop, PlanCommand};
use interceptor::{AuditInterceptor, InterceptorChain, RateLimitInterceptor};
pub use interceptor::{Intended, Interceptor};
pub use metrics::{BalancerMetrics, channel_series};
pub use operation::Outcome;
use parking_lot::Mutex;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{Notify, mpsc, oneshot, watch};

use roost_cluster::call::Call;
use roost_cluster::call_error::CallError;
use roost_cluster::leader::clock::Clock;
use roost_cluster::leader::{Leader, LeaderTask};
use roost_cluster::loads::WorkerLoads;
use roost_cluster::raft_node::{RaftNode, RaftNodeError};
use roost_cluster::relay::Relay;
use roost_config::LiveConfig;
use roost_milvus::nodes::streaming::StreamingNodeClients;
use roost_milvus::nodes::wal_kind;
use roost_milvus::proxies::ProxyRegistry;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::roost_streaming::PlanResponse;
use roost_state_machine::pb::store::PChannelState;
use roost_state_machine::state::streaming::pchannel::MarkUnavailable;

use super::discovery::{AssignmentPublisher, PublishedAssignments};
use super::policy::PolicyRegistry;
use crate::limits;

/// Maximum number of operator requests queued for the balancer.
const QUEUED_REQUESTS_MAX: usize = 64;

pub struct BalancerDeps {
    pub raft: Arc<dyn RaftNode>,
    pub relay: Arc<Relay>,
    pub clock: Arc<dyn Clock>,
    pub nodes: Arc<StreamingNodeClients>,
    pub proxies: Arc<ProxyRegistry>,
    /// The load that nodes reported to this leader.
    pub loads: Arc<WorkerLoads>,
    pub assignments: Arc<AssignmentPublisher>,
    pub config: LiveConfig,
    /// The name prefix for new channels.
    pub channel_prefix: String,
    /// Milvus' etcd.rootPath, below which streaming nodes keep their recovery state.
    pub root: Arc<str>,
    pub policies: PolicyRegistry,
}

/// The balancer's interface on every node, and its leader task.
pub struct Balancer {
    deps: BalancerDeps,
    interceptors: InterceptorChain,
    metrics: BalancerMetrics,
    wake: Notify,
    /// Sends operator requests to the control loop; `None` unless this node is the leader.
    requests: Mutex<Option<mpsc::Sender<PlanCommand>>>,
    closed: watch::Sender<bool>,
}

impl Balancer {
    /// The custom `interceptors` run before the built-in ones.
    pub fn new(deps: BalancerDeps, mut interceptors: Vec<Arc<dyn Interceptor>>) -> Arc<Self> {
        let rate_limit = RateLimitInterceptor::new(deps.config.clone(), deps.clock.clone());
        // What a custom interceptor rejects takes no token of the rate limit, and is not audited as intended.
        interceptors.push(Arc::new(rate_limit));
        interceptors.push(Arc::new(AuditInterceptor));
        Arc::new(Balancer {
            deps,
            interceptors: InterceptorChain(interceptors),
            metrics: BalancerMetrics::default(),
            wake: Notify::new(),
            requests: Mutex::default(),
            closed: watch::Sender::new(false),
        })
    }

    pub fn metrics(&self) -> &BalancerMetrics {
        &self.metrics
    }

    /// Calls `notifier` once a streaming node has been given a channel, or at once if one already has.
    pub fn register_streaming_enabled_notifier(&self, notifier: impl FnOnce() + Send + 'static) {
        let mut published = self.deps.assignments.watch();
        tokio::spawn(async move {
            // A dropped sender means that the node has stopped, so skip the notifier.
            if published.wait_for(|published| published.ever_enabled).await.is_ok() {
                notifier();
            }
        });
    }

    /// Returns the channel's owner and term, according to this node's replicated state.
    pub fn latest_wal_located(&self, pchannel: &str) -> io::Result<Option<(i64, i64)>> {
        let row = self.deps.raft.view()?.pchannel(pchannel)?;
        let row = row.filter(|row| row.state() == PChannelState::Assigned);
        Ok(row.and_then(|row| Some((row.node?.server_id, row.term))))
    }

    /// Describes what the channel's new owner is waiting for. Empty if nothing blocks it.
    pub(crate) fn wait_reason(&self, pchannel: &str) -> io::Result<String> {
        Ok(wal_kind::pending_release(self.deps.raft.view()?.as_ref(), &self.deps.root, pchannel)?.unwrap_or_default())
    }

    /// Returns the assignments that clients receive, and every later change. Slow receivers see only the latest.
    pub fn watch_channel_assignments(&self) -> watch::Receiver<Arc<PublishedAssignments>> {
        self.deps.assignments.watch()
    }

    /// Reports that these channels are not served under these terms, so that they are reassigned. Works on any node.
    pub async fn mark_as_unavailable(&self, call: &Call, lost: Vec<(String, i64)>) -> Result<(), CallError> {
        self.deps.relay.submit(call, MarkUnavailable { lost }.into()).await?;
        Ok(())
    }

    /// Makes the balancer plan at once. Must run on the leader.
    pub fn trigger(&self) -> Result<(), CallError> {
        if self.requests.lock().is_none() {
            return Err(RaftNodeError::NotLeader.into());
        }
        self.wake.notify_one();
        Ok(())
    }

    /// Returns the plan that the balancer would execute now. `force` ignores the minimum interval between moves. Must
    /// run on the leader.
    pub async fn plan(&self, call: &Call, force: bool) -> Result<PlanResponse, CallError> {
        self.request_plan(call, force, false).await
    }

    /// Balances now, including channels that were moved recently. Must run on the leader.
    pub async fn balance(&self, call: &Call) -> Result<PlanResponse, CallError> {
        self.request_plan(call, true, true).await
    }

    async fn request_plan(&self, call: &Call, force: bool, execute: bool) -> Result<PlanResponse, CallError> {
        let requests = self.requests.lock().clone().ok_or(RaftNodeError::NotLeader)?;
        let (reply, receiver) = oneshot::channel();
        // A closed queue drops the request, which the receiver below reports.
        if let Err(TrySendError::Full(_)) = requests.try_send(PlanCommand { execute, force, reply }) {
            return Err(Rejection::TooManyRequests { detail: "too many requests to the balancer".into() }.into());
        }
        match tokio::time::timeout_at(call.deadline.into(), receiver).await {
            Ok(Ok(plan)) => Ok(plan),
            // The leader's term is over, or the balancer is restarting.
            Ok(Err(_)) => Err(RaftNodeError::NotLeader.into()),
            Err(_) => Err(Rejection::Unavailable { detail: "the balancer did not answer in time".into() }.into()),
        }
    }

    /// Stops balancing on this node permanently.
    pub fn close(&self) {
        self.closed.send_replace(true);
    }
}

async fn wait_closed(closed: &mut watch::Receiver<bool>) {
    // This cannot fail, because the balancer holds the sender.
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
        // Closes the operator request queue when the leader's term ends, even if the task is cancelled.
        let guard = scopeguard::guard((), |()| {
            *self.requests.lock() = None;
            self.metrics.unresponsive_nodes.set(0);
            // Only the leader needs connections to all streaming nodes.
            self.deps.nodes.retain(&BTreeSet::new());
        });
        // The queue outlives a restart of the control loop, so that requests wait for the next run.
        let (sender, mut requests) = mpsc::channel(QUEUED_REQUESTS_MAX);
        *self.requests.lock() = Some(sender);
        loop {
            // Subscribe before the tables are read, so that no change is missed.
            let changes = leader.changes();
            let running = async {
                let settings = self.deps.config.subscribe();
                let mut control = ControlLoop::new(self, leader).await?;
                control.run(changes, settings, &mut requests).await
            };
            let result = tokio::select! {
                () = wait_closed(&mut closed) => break,
                result = running => result,
            };
            if let Err(error) = result {
                tracing::warn!(%error, term = leader.term(), "balancer failed; restarting");
            }
            tokio::time::sleep(limits::BALANCER_RESTART_DELAY).await;
        }
        drop((guard, requests));
        std::future::pending().await
    }
}

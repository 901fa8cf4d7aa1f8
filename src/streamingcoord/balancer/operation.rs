//! Executes one committed channel assignment: the previous owners release the channel, then the new owner opens it.
//!
//! The operation waits until each previous owner (`row.histories`) has released the channel or lost its session. If the
//! WAL can fence off an old owner's appends, it also proceeds when that node exits or times out, and revokes an
//! unresponsive node's session. A node that has lost its session may still run, which `departures` waits for. Opening a
//! WAL may take many minutes; the balancer aborts if the new owner dies.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::try_join_all;
use parking_lot::Mutex;
use roost_cluster::leader::Leader;
use roost_cluster::raft_node::RaftNode;
use roost_milvus::nodes::streaming::{NodeError, StreamingNodeClients};
use roost_milvus::nodes::wal_kind;
use roost_milvus::proxies::ProxyRegistry;
use roost_platform::process::backoff::Backoff;
use roost_state_machine::limits;
use roost_state_machine::pb::store;
use roost_state_machine::pb::streaming::PChannelInfo;
use roost_state_machine::state::AssignPChannel;
use roost_state_machine::state::cluster::worker;
use roost_state_machine::state::cluster::worker::DeregisterWorker;

use super::departures::ExitDeadlines;

/// How long an unreachable previous owner may delay the assignment of a WAL with fencing: two session TTLs.
const UNRESPONSIVE_TIMEOUT: Duration = Duration::from_secs(30);
/// How often the operation checks whether a node that it waits for is still alive.
const LIVENESS_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Exponential backoff between requests to release a channel.
pub(super) const NODE_RETRY_MIN: Duration = Duration::from_millis(10);
pub(super) const NODE_RETRY_MAX: Duration = Duration::from_secs(1);

pub struct AssignOperation {
    pub nodes: Arc<StreamingNodeClients>,
    pub leader: Leader,
    pub proxies: Arc<ProxyRegistry>,
    pub exit_deadlines: Arc<Mutex<ExitDeadlines>>,
    /// Milvus' etcd.rootPath, below which streaming nodes keep their recovery state.
    pub root: Arc<str>,
    /// The channel's committed row, in state ASSIGNING.
    pub row: store::PChannel,
    /// The collections that have a shard on the channel.
    pub collections: Vec<i64>,
    /// Applies once to releasing the channel and again to opening it.
    pub timeout: Duration,
}

/// The result of an assignment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The node has opened the channel.
    Taken,
    /// The node failed to open the channel.
    Failed(NodeError),
}

#[derive(Debug)]
pub struct AssignResult {
    pub channel: String,
    pub term: i64,
    pub node: i64,
    pub outcome: Outcome,
    pub elapsed: Duration,
}

impl AssignOperation {
    pub async fn run(self) -> AssignResult {
        let started = Instant::now();
        let node = self.row.node.clone().unwrap_or_default();
        let channel = self.info(self.row.term);
        let assign = async {
            let holders = self.possible_holders().map_err(unreadable)?;
            try_join_all(holders.iter().map(|past| self.wait_for_release(past, started))).await?;
            self.sync_file_resources(node.server_id).await?;
            self.nodes.assign(&node, channel, self.timeout).await
        };
        let outcome = match assign.await {
            Ok(()) => Outcome::Taken,
            Err(error) => Outcome::Failed(error),
        };
        let AssignOperation { row: store::PChannel { name, term, .. }, .. } = self;
        let elapsed = started.elapsed();
        match &outcome {
            Outcome::Taken => tracing::info!(took_ms = elapsed.as_millis() as u64, "node took the channel"),
            Outcome::Failed(error) => tracing::warn!(%error, "node did not take the channel"),
        }
        AssignResult { channel: name, term, node: node.server_id, outcome, elapsed }
    }

    fn info(&self, term: i64) -> PChannelInfo {
        PChannelInfo { name: self.row.name.clone(), term, access_mode: self.row.access_mode }
    }

    pub(super) fn past_info(&self, past: &store::PChannelTerm) -> PChannelInfo {
        PChannelInfo { access_mode: past.access_mode, ..self.info(past.term) }
    }

    /// Waits until the previous owner has released the channel or died. With fencing, a timeout also ends the wait.
    async fn wait_for_release(&self, past: &store::PChannelTerm, started: Instant) -> Result<(), NodeError> {
        let node = past.node.clone().unwrap_or_default();
        let mut backoff = Backoff::new(NODE_RETRY_MIN, NODE_RETRY_MAX);
        let mut last_reply = Instant::now();
        let mut warned = false;
        while self.is_alive(node.server_id) {
            let remaining = self.timeout.saturating_sub(started.elapsed());
            if remaining.is_zero() || last_reply.elapsed() > UNRESPONSIVE_TIMEOUT {
                if self.supports_fencing() && self.try_bypass(&node).await? {
                    break;
                }
                if !std::mem::replace(&mut warned, true) {
                    tracing::warn!(
                        node = node.server_id,
                        term = past.term,
                        "previous owner keeps the channel; waiting"
                    );
                }
            }
            let remaining = if remaining.is_zero() { self.timeout } else { remaining };
            let result = tokio::select! {
                result = self.nodes.remove(&node, self.past_info(past), remaining) => result,
                () = self.wait_until_dead(node.server_id) => break,
            };
            match result {
                Ok(()) => return Ok(()),
                Err(error) => {
                    tracing::debug!(node = node.server_id, term = past.term, %error, "channel not released yet");
                    if matches!(error, NodeError::Refused { .. }) {
                        last_reply = Instant::now();
                    }
                }
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
        self.wait_for_departure(past).await.map_err(unreadable)
    }

    /// Returns whether the assignment may proceed without the previous owner. A node unaware of the new owner considers
    /// its WAL current, and its delegators serve strong reads without the new rows. So if it fails a health check, its
    /// session is revoked first, which stops it. Fails if the new owner is unresponsive too, because this leader may be
    /// the one that is partitioned.
    async fn try_bypass(&self, node: &store::StreamingNode) -> Result<bool, NodeError> {
        let id = node.server_id;
        if self.nodes.status(node).await.is_ok() {
            tracing::warn!(node = id, "previous owner kept the channel; going on without it");
            return Ok(true);
        }
        self.nodes.status(&self.row.node.clone().unwrap_or_default()).await?;
        tracing::warn!(node = id, "previous owner does not answer; ending its session");
        Ok(self.leader.propose(DeregisterWorker { id }).await.is_ok())
    }

    async fn wait_until_dead(&self, node: i64) {
        while self.is_alive(node) {
            tokio::time::sleep(LIVENESS_POLL_INTERVAL).await;
        }
    }

    /// Whether the node may still append: it is registered, and either has not exited or cannot be fenced.
    fn is_alive(&self, node: i64) -> bool {
        let registered = self.leader.view().and_then(|view| {
            worker::find(view.as_ref(), node, store::WorkerRole::StreamingNode).map(|worker| worker.is_some())
        });
        registered.unwrap_or(true) && !(self.nodes.exited().contains(&node) && self.supports_fencing())
    }

    /// Whether the channel's WAL supports fencing. False if the tables cannot be read.
    pub(super) fn supports_fencing(&self) -> bool {
        let fences = self.leader.view().and_then(|view| wal_kind::can_fence(view.as_ref(), &self.root, &self.row.name));
        fences.unwrap_or(false)
    }
}

fn unreadable(error: io::Error) -> NodeError {
    NodeError::Unreachable(format!("cannot read the channel's previous owners: {error}"))
}

/// A deliberate bug for mutation tests: nodes open channels under terms that may never be committed.
pub async fn assign_before_commit(
    nodes: &StreamingNodeClients,
    raft: &dyn RaftNode,
    assignments: &[AssignPChannel],
) -> io::Result<()> {
    for AssignPChannel { name, term, node } in assignments {
        let row = worker::find(raft.view()?.as_ref(), *node, store::WorkerRole::StreamingNode)?;
        let Some(worker) = row else { continue };
        let node = store::StreamingNode { server_id: worker.id, address: worker.address };
        let channel = PChannelInfo { name: name.clone(), term: term + 1, ..PChannelInfo::default() };
        // Ignore errors, because the regular operation sends the request again.
        let _ = nodes.assign(&node, channel, limits::NODE_STATUS_TIMEOUT).await;
    }
    tokio::time::sleep(limits::NODE_STATUS_TIMEOUT / 4).await;
    Ok(())
}

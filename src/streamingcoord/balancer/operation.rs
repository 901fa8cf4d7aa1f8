//! Executes one assignment, from its committed term until the node confirms that it has the channel. First the previous
//! owners release the channel, then the new owner takes it.
//!
//! The operation waits until each previous owner has released the channel or its session has ended. Only if the log
//! fences does it also go on when that node exits or takes too long, and end the session of one that is silent.
//! Taking a channel means opening its log, which may last many minutes. The balancer aborts the operation if the node
//! dies.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::try_join_all;
use roost_core::cluster::leader::Leader;
use roost_core::cluster::replica::Replica;
use roost_core::limits;
use roost_core::nodes::streaming::{NodeError, Nodes};
use roost_core::nodes::wal_kind;
use roost_core::pb::store;
use roost_core::pb::streaming::PChannelInfo;
use roost_core::process::backoff::Backoff;
use roost_core::state::{AssignOrder, Command, WorkerCommand, worker};

/// How long an unreachable previous owner may delay the assignment of a log that fences: as long as two sessions.
const NODE_SILENT_MAX: Duration = Duration::from_secs(30);
/// How often the operation checks whether a node that it waits for is still alive.
const NODE_LOOK: Duration = Duration::from_millis(200);
/// Pause before a node is asked again to release a channel; doubles from the first to the second.
const NODE_RETRY_MIN: Duration = Duration::from_millis(10);
const NODE_RETRY_MAX: Duration = Duration::from_secs(1);

/// One assignment of a channel.
pub struct Operation {
    pub nodes: Arc<Nodes>,
    pub leader: Leader,
    /// Milvus' etcd.rootPath.
    pub root: Arc<str>,
    /// The channel's committed row, in state ASSIGNING.
    pub row: store::PChannel,
    /// The timeout for the release, and again for the new owner.
    pub wait: Duration,
}

/// The result of an assignment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The node has the channel.
    Taken,
    /// The node did not take it.
    Failed(NodeError),
}

/// A finished operation.
#[derive(Debug)]
pub struct Ended {
    pub channel: String,
    pub term: i64,
    pub node: i64,
    pub outcome: Outcome,
    pub took: Duration,
}

impl Operation {
    pub async fn run(self) -> Ended {
        let started = Instant::now();
        let node = self.row.node.clone().unwrap_or_default();
        let channel = self.info(self.row.term);
        let taking = async {
            try_join_all(self.row.histories.iter().map(|past| self.removed(past, started))).await?;
            self.supply(node.server_id).await?;
            self.nodes.assign(&node, channel, self.wait).await
        };
        let outcome = match taking.await {
            Ok(()) => Outcome::Taken,
            Err(error) => Outcome::Failed(error),
        };
        let Operation { row: store::PChannel { name, term, .. }, .. } = self;
        let took = started.elapsed();
        match &outcome {
            Outcome::Taken => tracing::info!(took_ms = took.as_millis() as u64, "node took the channel"),
            Outcome::Failed(error) => tracing::warn!(%error, "node did not take the channel"),
        }
        Ended { channel: name, term, node: node.server_id, outcome, took }
    }

    fn info(&self, term: i64) -> PChannelInfo {
        PChannelInfo { name: self.row.name.clone(), term, access_mode: self.row.access_mode }
    }

    /// Returns when the node has released the channel or is dead. If the log fences, also when the time is up.
    async fn removed(&self, past: &store::PChannelTerm, started: Instant) -> Result<(), NodeError> {
        let node = past.node.clone().unwrap_or_default();
        let mut backoff = Backoff::new(NODE_RETRY_MIN, NODE_RETRY_MAX);
        let mut last_answer = Instant::now();
        let mut warned = false;
        while self.lives(node.server_id) {
            let left = self.wait.saturating_sub(started.elapsed());
            if left.is_zero() || last_answer.elapsed() > NODE_SILENT_MAX {
                if self.is_fenced() && self.may_bypass(&node).await? {
                    return Ok(());
                }
                if !std::mem::replace(&mut warned, true) {
                    tracing::warn!(
                        node = node.server_id,
                        term = past.term,
                        "previous owner keeps the channel; waiting"
                    );
                }
            }
            let left = if left.is_zero() { self.wait } else { left };
            let info = PChannelInfo { access_mode: past.access_mode, ..self.info(past.term) };
            let answer = tokio::select! {
                answer = self.nodes.remove(&node, info, left) => answer,
                () = self.gone(node.server_id) => break,
            };
            match answer {
                Ok(()) => break,
                Err(error) => {
                    tracing::debug!(node = node.server_id, term = past.term, %error, "channel not released yet");
                    if matches!(error, NodeError::Refused { .. }) {
                        last_answer = Instant::now();
                    }
                }
            }
            tokio::time::sleep(backoff.pause()).await;
        }
        Ok(())
    }

    /// A node that does not hear of the new owner takes its own log for the newest, and its delegators answer strong
    /// queries without the new rows. So one that answers no health check loses its session first, which ends it.
    /// Fails if the new owner is silent too: it may be this leader that is cut off.
    async fn may_bypass(&self, node: &store::StreamingNode) -> Result<bool, NodeError> {
        let id = node.server_id;
        if self.nodes.status(node).await.is_ok() {
            tracing::warn!(node = id, "previous owner kept the channel; going on without it");
            return Ok(true);
        }
        self.nodes.status(&self.row.node.clone().unwrap_or_default()).await?;
        tracing::warn!(node = id, "previous owner does not answer; ending its session");
        Ok(self.leader.propose(Command::Worker(WorkerCommand::Leave { id })).await.is_ok())
    }

    /// Returns when the node is no longer registered.
    async fn gone(&self, node: i64) {
        while self.lives(node) {
            tokio::time::sleep(NODE_LOOK).await;
        }
    }

    /// Whether the node may still append: it is registered, and has not exited from a log that fences.
    fn lives(&self, node: i64) -> bool {
        let found = self.leader.view().and_then(|view| {
            worker::find(view.as_ref(), node, store::WorkerRole::StreamingNode).map(|worker| worker.is_some())
        });
        found.unwrap_or(true) && !(self.nodes.exited().contains(&node) && self.is_fenced())
    }

    /// False if the tables cannot be read.
    fn is_fenced(&self) -> bool {
        let fences = self.leader.view().and_then(|view| wal_kind::fences(view.as_ref(), &self.root, &self.row.name));
        fences.unwrap_or(false)
    }
}

/// A deliberate error for mutation tests: nodes take channels under terms that may never be committed.
pub async fn assign_before_commit(nodes: &Nodes, replica: &dyn Replica, orders: &[AssignOrder]) -> io::Result<()> {
    for AssignOrder { name, term, node } in orders {
        let found = worker::find(replica.view()?.as_ref(), *node, store::WorkerRole::StreamingNode)?;
        let Some(worker) = found else { continue };
        let node = store::StreamingNode { server_id: worker.id, address: worker.address };
        let channel = PChannelInfo { name: name.clone(), term: term + 1, ..PChannelInfo::default() };
        // A node that fails here is asked again by the regular operation.
        let _ = nodes.assign(&node, channel, limits::NODE_STATUS_WAIT).await;
    }
    tokio::time::sleep(limits::NODE_STATUS_WAIT / 4).await;
    Ok(())
}

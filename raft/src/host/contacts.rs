//! Tracks when the leader last heard from each member, to tell whether an empty node may replace that member.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::node::RaftNode;
use crate::machine::Machine;
use crate::types::NodeId;

/// When the leader of `term` last heard from each member. A new leader counts from the start of its leadership.
#[derive(Default)]
struct LastContact {
    term: u64,
    times: BTreeMap<NodeId, Instant>,
}

/// The leader's record of its members' silence.
pub(super) struct Contacts<M: Machine> {
    node: Arc<RaftNode<M>>,
    last_contact: Mutex<LastContact>,
}

impl<M: Machine> Contacts<M> {
    pub fn new(node: &Arc<RaftNode<M>>) -> Self {
        Contacts { node: node.clone(), last_contact: Mutex::default() }
    }

    /// Fails unless the member has been unresponsive for long enough to be replaced.
    pub async fn check_replaceable(&self, node: NodeId) -> Result<(), String> {
        let Some(member) = self.node.member(node) else { return Ok(()) };
        // Query the member directly: it may be alive without accepting entries, e.g. with a full disk.
        let is_alive = self.node.query_can_serve(node, &member).await.is_some();
        if is_alive || node == self.node.node_id() {
            self.last_contact.lock().times.insert(node, Instant::now());
            return Err(format!(
                "node {node} at {member} has the same name and is alive; each needs its own node.name"
            ));
        }
        let wait = self.node.config.replace_after;
        if self.time_since_contact(node) < wait {
            return Err(format!(
                "it replaces node {node} once that has been silent for {wait:?} (cluster.replace_after_ms)"
            ));
        }
        Ok(())
    }

    pub fn time_since_contact(&self, node: NodeId) -> Duration {
        self.record_heartbeats();
        self.last_contact.lock().times.get(&node).map_or(Duration::ZERO, Instant::elapsed)
    }

    pub fn record_heartbeats(&self) {
        let metrics = self.node.raft.metrics();
        let metrics = metrics.borrow_watched();
        let mut contact = self.last_contact.lock();
        if contact.term != metrics.current_term || !metrics.state.is_leader() {
            *contact = LastContact { term: metrics.current_term, times: BTreeMap::new() };
        }
        let now = Instant::now();
        for (node, acked) in metrics.heartbeat.iter().flatten() {
            let at = contact.times.entry(*node).or_insert(now);
            if let Some(acked) = acked.as_ref().and_then(|acked| now.checked_sub(acked.elapsed())) {
                *at = acked.max(*at);
            }
        }
    }
}

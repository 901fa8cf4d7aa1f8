//! Probes the peers, and logs one line when a peer or the quorum is lost and one when it returns.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::node::RaftNode;
use crate::machine::Machine;
use crate::network::root_cause;
use crate::types::{Member, NodeId};

const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The interval until every peer has responded once, because the cluster does not count as healthy before that.
const FAST_PROBE_INTERVAL: Duration = Duration::from_millis(100);
/// A restart completes within this time, and does not deserve a warning.
const RESTART_GRACE: Duration = Duration::from_secs(5);
/// How long a peer may take to respond for the first time, since nodes do not all start together.
const STARTUP_GRACE: Duration = Duration::from_secs(60);
/// The minimum time between warnings about one peer, because the cause may differ on each attempt.
const WARN_COOLDOWN: Duration = Duration::from_secs(30);

#[derive(Debug, PartialEq, Eq)]
enum Transition {
    Waiting,
    Reached,
    Unreachable,
    Recovered,
}

#[derive(Default)]
struct PeerHealth {
    was_reached: bool,
    down_since: Option<Instant>,
    /// The time and cause of the last warning, while the peer is unreachable.
    last_warning: Option<(Instant, String)>,
}

impl PeerHealth {
    fn on_success(&mut self) -> Option<Transition> {
        let previous = std::mem::replace(self, PeerHealth { was_reached: true, ..PeerHealth::default() });
        match previous {
            PeerHealth { last_warning: Some(_), .. } => Some(Transition::Recovered),
            PeerHealth { was_reached: false, .. } => Some(Transition::Reached),
            _ => None,
        }
    }

    fn on_failure(&mut self, reason: &str, now: Instant) -> Option<Transition> {
        let Some(since) = self.down_since else {
            self.down_since = Some(now);
            return (!self.was_reached).then_some(Transition::Waiting);
        };
        let is_due = match &self.last_warning {
            Some((at, cause)) => cause != reason && now - *at >= WARN_COOLDOWN,
            None => now - since >= if self.was_reached { RESTART_GRACE } else { STARTUP_GRACE },
        };
        is_due.then(|| {
            self.last_warning = Some((now, reason.to_owned()));
            Transition::Unreachable
        })
    }

    fn log(&mut self, peer: NodeId, member: &Member, failure: Option<String>) {
        let transition = match &failure {
            Some(reason) => self.on_failure(reason, Instant::now()),
            None => self.on_success(),
        };
        let address = member.peer.as_str();
        let reason = failure.as_deref();
        match transition {
            Some(Transition::Waiting) => tracing::info!(peer, address, reason, "waiting for a peer"),
            Some(Transition::Reached) => tracing::info!(peer, address, "peer reached"),
            Some(Transition::Unreachable) => tracing::warn!(peer, address, reason, "peer unreachable"),
            Some(Transition::Recovered) => tracing::info!(peer, address, "peer is back"),
            None => {}
        }
    }
}

/// Knows which peers answer this node.
pub(super) struct Reachability<M: Machine> {
    node: Arc<RaftNode<M>>,
    reachable: Mutex<Vec<NodeId>>,
}

impl<M: Machine> Reachability<M> {
    pub fn new(node: &Arc<RaftNode<M>>) -> Self {
        Reachability { node: node.clone(), reachable: Mutex::default() }
    }

    /// Probes the other members periodically and logs changes, until this node is removed. Raft's own RPCs are not
    /// enough, because followers do not send any.
    pub(super) async fn probe_peers(self: Arc<Self>) {
        let mut health = BTreeMap::<NodeId, PeerHealth>::new();
        let mut had_quorum = true;
        while self.node.removal().borrow().is_none() {
            let mut peers = self.node.members();
            peers.retain(|(id, _)| *id != self.node.node_id());
            health.retain(|peer_id, _| peers.iter().any(|(id, _)| id == peer_id));
            let clients: Vec<_> = peers.iter().map(|(id, member)| self.node.transport.client(*id, member)).collect();
            let results = join_all(clients.iter().map(|client| client.probe())).await;
            for ((id, member), result) in peers.iter().zip(results) {
                health.entry(*id).or_default().log(*id, member, result.as_ref().err().map(root_cause));
            }
            had_quorum = self.log_quorum(&health, had_quorum);
            let reached = health.iter().filter(|(_, state)| state.was_reached && state.last_warning.is_none());
            *self.reachable.lock() = reached.map(|(id, _)| *id).collect();
            let deadline = Instant::now() + PROBE_INTERVAL;
            tokio::time::sleep(FAST_PROBE_INTERVAL).await;
            while Instant::now() < deadline && !self.awaits_first_contact(&health) {
                tokio::time::sleep(FAST_PROBE_INTERVAL).await;
            }
        }
    }

    fn awaits_first_contact(&self, health: &BTreeMap<NodeId, PeerHealth>) -> bool {
        let is_pending =
            |id: &NodeId| health.get(id).is_none_or(|state| !state.was_reached && state.last_warning.is_none());
        self.node.members().iter().any(|(id, _)| *id != self.node.node_id() && is_pending(id))
    }

    /// Returns the members that have never responded to this node, or not for several seconds.
    pub fn unreachable_peers(&self) -> Vec<NodeId> {
        let members = self.node.members();
        let reached = self.reachable.lock();
        members.iter().map(|(id, _)| *id).filter(|id| *id != self.node.node_id() && !reached.contains(id)).collect()
    }

    /// Logs the loss or return of the quorum, and returns whether this node reaches a majority.
    fn log_quorum(&self, health: &BTreeMap<NodeId, PeerHealth>, had_quorum: bool) -> bool {
        let ids = self.node.voters();
        let is_reached = |id: &&NodeId| health.get(id).is_none_or(|state| state.last_warning.is_none());
        let reached = ids.iter().filter(is_reached).count();
        let voters = ids.len();
        let has_quorum = voters == 0 || reached > voters / 2;
        match (had_quorum, has_quorum) {
            (true, false) => tracing::error!(reached, voters, "quorum lost: this node reaches no majority"),
            (false, true) => tracing::info!(reached, voters, "quorum regained"),
            _ => {}
        }
        has_quorum
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outage(state: &mut PeerHealth, seconds: u32, reason: fn(u32) -> String) -> Vec<(u32, Transition)> {
        let start = Instant::now();
        (0..seconds).filter_map(|at| Some((at, state.on_failure(&reason(at), start + PROBE_INTERVAL * at)?))).collect()
    }

    #[test]
    fn an_outage_is_one_warning_and_a_restart_is_none() {
        let mut state = PeerHealth::default();
        let refused = |_| "refused".to_owned();
        assert_eq!(outage(&mut state, 50, refused), [(0, Transition::Waiting)]);
        assert_eq!(state.on_success(), Some(Transition::Reached));
        assert_eq!(outage(&mut state, 4, refused), []);
        assert_eq!(state.on_success(), None);
        assert_eq!(outage(&mut state, 3600, refused), [(5, Transition::Unreachable)]);
        assert_eq!(state.on_success(), Some(Transition::Recovered));
        assert_eq!(
            outage(&mut state, 60, |at| at.to_string()),
            [(5, Transition::Unreachable), (35, Transition::Unreachable)]
        );
        assert_eq!(
            outage(&mut PeerHealth::default(), 99, refused),
            [(0, Transition::Waiting), (60, Transition::Unreachable)]
        );
    }
}

//! The Raft node that every part of the host builds on: Raft, its stores and its transport, and what they say about
//! this node and its cluster. It knows none of the parts.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::join_all;
use openraft::async_runtime::WatchReceiver;
use tokio::sync::{broadcast, watch};
use tokio::time::Instant;

use super::barrier::LeaderChecks;
use super::config::HostConfig;
use super::leaders::LeaderChanges;
use super::removal::{self, NodeRemoval};
use crate::apply::{AppliedEvents, SharedState, StateStore, StateView};
use crate::error::DiskFault;
use crate::join::rpc::JoinRpcClient;
use crate::join::{self, JoinState};
use crate::lineage::{self, Lineage};
use crate::log::LogStore;
use crate::machine::Machine;
use crate::network::proto::{HelloReply, HelloRequest};
use crate::network::{NodeIdentity, PeerTransport, SharedSecret};
use crate::storage::marker::ClusterId;
use crate::storage::wal::WalSyncer;
use crate::system::Alarm;
use crate::types::{Leadership, Member, NodeId, TypeConfig, Vote};

/// What the host's parts share. State that only one part changes belongs to that part.
pub struct RaftNode<M: Machine> {
    pub(crate) raft: openraft::Raft<TypeConfig, StateStore<M>>,
    pub(crate) shared: Arc<SharedState<M>>,
    pub(crate) identity: Arc<NodeIdentity>,
    pub(crate) leader_checks: LeaderChecks,
    pub(crate) config: HostConfig,
    pub(crate) transport: PeerTransport,
    pub(super) join_client: JoinRpcClient,
    pub(super) log: LogStore,
    pub(super) wal: WalSyncer,
    pub(super) leadership: watch::Receiver<Leadership>,
    pub(super) leader_changes: LeaderChanges,
    pub(super) retry_delay: Duration,
    pub(super) started: Instant,
    /// Set when Raft is stopped on purpose, so that its end is not a failure.
    pub(super) stopping: AtomicBool,
    pub(super) failure: watch::Sender<Option<String>>,
    pub(super) disk_fault: OnceLock<DiskFault>,
}

impl<M: Machine> RaftNode<M> {
    pub fn node_id(&self) -> NodeId {
        self.identity.node_id
    }

    /// Returns the cluster that this disk belongs to, if any.
    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.identity.cluster_id()
    }

    /// Returns the secret that authenticates calls between members.
    pub fn secret(&self) -> &SharedSecret {
        self.identity.secret()
    }

    /// Returns a member's addresses in the effective membership.
    pub fn member(&self, node: NodeId) -> Option<Member> {
        self.raft.metrics().borrow_watched().membership_config.get_node(&node).cloned()
    }

    /// Returns the voters and learners of the effective membership.
    pub fn members(&self) -> Vec<(NodeId, Member)> {
        let membership = self.raft.metrics().borrow_watched().membership_config.clone();
        membership.nodes().map(|(id, member)| (*id, member.clone())).collect()
    }

    /// Returns the voters of the effective membership.
    pub fn voters(&self) -> BTreeSet<NodeId> {
        self.raft.metrics().borrow_watched().membership_config.voter_ids().collect()
    }

    /// Returns the leader as this node sees it.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.clone()
    }

    /// Returns how many new leaders this node has seen in the last 15 minutes.
    pub fn recent_elections(&self) -> usize {
        self.leader_changes.recent()
    }

    pub(crate) fn stored_vote(&self) -> Option<Vote> {
        self.log.vote()
    }

    /// Subscribes to events, skipping entries that have only routine ones (see [`Machine::is_routine`]). A receiver
    /// must reread the state after `Lagged`, and after an empty batch, which means that a snapshot was installed.
    pub fn events(&self) -> broadcast::Receiver<Arc<AppliedEvents<M::Event>>> {
        self.shared.events.subscribe()
    }

    /// Like [`Self::events`], but includes the entries that have only routine events.
    pub fn all_events(&self) -> broadcast::Receiver<Arc<AppliedEvents<M::Event>>> {
        self.shared.all_events.subscribe()
    }

    /// Returns the active alarms in this node's applied state.
    pub fn alarms(&self) -> Vec<Alarm> {
        self.shared.system().alarms.clone()
    }

    /// Returns a consistent view of everything applied so far.
    pub fn view(&self) -> std::io::Result<StateView> {
        Ok(self.shared.view())
    }

    /// Whether this node's state has reached [`Machine::OLDEST_SERVED_VERSION`]. Until then it must not serve clients.
    pub fn has_served_version(&self) -> bool {
        self.shared.system().apply_version >= M::OLDEST_SERVED_VERSION
    }

    pub async fn wait_for_served_version(&self) {
        // This fails only without a sender, and `self` owns the sender.
        let _ = self.shared.applied.subscribe().wait_for(|_| self.has_served_version()).await;
    }

    /// Returns the identity of the cluster, once it has one.
    pub fn lineage(&self) -> io::Result<Option<Lineage>> {
        Lineage::read(&self.view()?)
    }

    /// Whether this disk was restored, and its cluster will have a lineage soon.
    pub fn awaits_lineage(&self) -> io::Result<bool> {
        let is_restored = lineage::pending_ancestors(self.shared.engine.as_ref())?.is_some();
        Ok(is_restored && self.lineage()?.is_none())
    }

    /// The join ticket is a record that stays on a joining node's disk until the node is first ready to serve.
    pub(super) fn has_join_ticket(&self) -> io::Result<bool> {
        join::disk::has_ticket(self.shared.engine.as_ref())
    }

    /// Returns a watch that is set once a member has reported this node's removal.
    pub fn removal(&self) -> watch::Receiver<Option<NodeRemoval>> {
        self.transport.removal().subscribe()
    }

    pub(super) fn record_removal(&self, node: NodeId) -> io::Result<()> {
        removal::record_time(self.shared.engine.as_ref(), node)
    }

    /// Records the removal of each node in `members` that has since left, and updates `members`.
    pub(super) fn check_removals(&self, members: &mut BTreeSet<NodeId>) -> io::Result<()> {
        let current: BTreeSet<NodeId> = self.members().into_iter().map(|(id, _)| id).collect();
        members.difference(&current).try_for_each(|id| self.record_removal(*id))?;
        *members = current;
        Ok(())
    }

    /// Returns this node's configured peer address, or an empty string.
    pub(super) fn local_address(&self) -> String {
        let from_profile = || Some(self.config.profile.as_ref()?.member.peer.clone());
        self.config.address.clone().or_else(from_profile).unwrap_or_default()
    }

    /// Returns the address at which a member is reached, which may differ from the one in the membership.
    pub fn peer_address(&self, node: NodeId) -> Option<String> {
        self.transport.addresses.current(node)
    }

    /// Queries the members concurrently. A reply may come from a different node that now has the member's address.
    pub(super) async fn query_members(&self, nodes: impl Iterator<Item = NodeId>) -> BTreeMap<NodeId, HelloReply> {
        self.send_hello(nodes, HelloRequest::default()).await
    }

    pub(super) async fn send_hello(
        &self,
        nodes: impl Iterator<Item = NodeId>,
        request: HelloRequest,
    ) -> BTreeMap<NodeId, HelloReply> {
        let query = async |node| {
            let client = self.transport.client(node, &self.member(node)?);
            let mut rpc = client.rpc().ok()?;
            let call = tokio::time::timeout(self.config.lease(), rpc.hello(client.sign(request.clone())));
            let result = call.await.inspect_err(|_| client.reconnect()).ok()?;
            Some((node, result.ok()?.into_inner()))
        };
        join_all(nodes.filter(|node| *node != self.node_id()).map(query)).await.into_iter().flatten().collect()
    }

    /// Returns those of `nodes` that say that they are blocked.
    pub(super) async fn query_blocked(&self, nodes: impl Iterator<Item = NodeId>) -> BTreeSet<NodeId> {
        self.query_members(nodes).await.into_iter().filter(|(_, reply)| reply.blocked).map(|(node, _)| node).collect()
    }

    /// Returns whether `node` is ready to serve, or `None` if that member does not respond at the given address.
    pub(super) async fn query_can_serve(&self, node: NodeId, member: &Member) -> Option<bool> {
        let Ok(JoinState::Member { identity, can_serve, .. }) = self.join_client.describe(&member.peer).await else {
            return None;
        };
        (identity.node == node && Some(identity.cluster) == self.cluster_id()).then_some(can_serve)
    }
}

//! The methods of [`Host`] that its parts implement and document. The others are those of the node that it derefs to.

use std::collections::BTreeMap;
use std::io;

use tokio::time::Instant;

use super::disk_pressure::LowDiskMode;
use super::entry::AppliedCommand;
use super::progress::HostProgress;
use super::propose::Proposal;
use super::start::Host;
use crate::error::{MembershipError, ProposeError, ReadError};
use crate::join::JoinService;
use crate::machine::Machine;
use crate::network::proto::join_server::JoinServer;
use crate::network::proto::peer_server::PeerServer;
use crate::network::{AppendService, PeerService, append_service};
use crate::storage::disk::DiskGuard;
use crate::storage::marker::ClusterId;
use crate::system::Alarm;
use crate::types::{Member, NodeId};

/// Writes and reads.
impl<M: Machine> Host<M> {
    pub async fn propose(&self, proposal: Proposal) -> Result<AppliedCommand, ProposeError> {
        self.proposer.propose(proposal).await
    }

    pub async fn commit(&self, proposal: Proposal) -> Result<(), ProposeError> {
        self.proposer.commit(proposal).await
    }

    pub async fn read_barrier(&self, deadline: Instant) -> Result<u64, ReadError> {
        self.reader.read_barrier(deadline).await
    }

    pub async fn can_reach_leader(&self, deadline: Instant) -> bool {
        self.reader.can_reach_leader(deadline).await
    }

    pub async fn confirm_leader(&self, term: u64) -> Result<(), ReadError> {
        self.reader.confirm_leader(term).await
    }
}

/// Membership.
impl<M: Machine> Host<M> {
    pub async fn initialize(&self, members: BTreeMap<NodeId, Member>) -> Result<ClusterId, MembershipError> {
        self.members.initialize(members).await
    }

    pub async fn add_learner(&self, id: NodeId, member: Member) -> Result<u64, MembershipError> {
        self.members.add_learner(id, member).await
    }

    pub async fn update_member(&self, id: NodeId, member: Member) -> Result<u64, MembershipError> {
        self.members.update_member(id, member).await
    }

    pub async fn promote(&self, id: NodeId, force: bool) -> Result<u64, MembershipError> {
        self.members.promote(id, force).await
    }

    pub async fn swap(&self, old: NodeId, new: NodeId, force: bool) -> Result<u64, MembershipError> {
        self.members.swap(old, new, force).await
    }

    pub async fn remove(&self, id: NodeId, force: bool) -> Result<u64, MembershipError> {
        self.members.remove(id, force).await
    }

    pub async fn start_transfer(&self, to: Option<NodeId>) -> Result<NodeId, MembershipError> {
        self.members.start_transfer(to).await
    }

    pub async fn clear_alarm(&self, alarm: Alarm) -> Result<(), MembershipError> {
        self.members.clear_alarm(alarm).await
    }

    pub async fn invite(&self, peer: &str) -> Result<(), String> {
        self.admission.invite(peer).await
    }

    pub fn is_joining(&self) -> io::Result<bool> {
        self.joiner.is_joining()
    }

    pub async fn catch_up(&self, on_wait: impl Fn(&str)) {
        self.joiner.catch_up(on_wait).await;
    }

    pub async fn wait_for_promotion(&self, on_wait: impl Fn(&str)) -> io::Result<()> {
        self.joiner.wait_for_promotion(on_wait).await
    }
}

/// The disk.
impl<M: Machine> Host<M> {
    pub fn disk(&self) -> &DiskGuard {
        self.disk.guard()
    }

    pub fn is_out_of_space(&self) -> bool {
        self.disk.is_out_of_space()
    }

    pub fn low_disk_mode(&self) -> Option<LowDiskMode> {
        self.disk.low_disk_mode()
    }

    pub fn has_checked_rows(&self) -> bool {
        self.scrubber.has_checked_rows()
    }

    pub async fn check_rows(&self) -> io::Result<Option<String>> {
        self.scrubber.check_rows().await
    }

    pub async fn wait_for_sweep(&self, index: u64) {
        self.sweeps.wait_for_sweep(index).await;
    }

    pub fn progress(&self) -> HostProgress {
        HostProgress::new(&self.node, self.elections.blocked_sender())
    }
}

/// Peers.
impl<M: Machine> Host<M> {
    /// Returns the service that empty nodes call, for the peer listener.
    pub fn join_service(&self) -> JoinServer<JoinService> {
        JoinService::server(self.admission.clone(), self.secret().clone())
    }

    /// Returns the service that peers call. It must be served on the peer listener, on [`Host::runtime`].
    pub fn peer_service(&self) -> PeerServer<PeerService<M>> {
        let service = PeerService {
            node: self.node.clone(),
            disk: self.disk.clone(),
            reader: self.reader.clone(),
            proposer: self.proposer.clone(),
            elections: self.elections.clone(),
            snapshot_slot: self.snapshot_slot.clone(),
        };
        service.into_server()
    }

    /// Returns the service that leaders append to, for the same listener: see [`crate::network::demux`].
    pub fn append_service(&self) -> AppendService {
        append_service(self.node.clone(), self.disk.clone())
    }

    /// Returns a task for [`Host::runtime`] that logs when a peer or the quorum is lost or regained.
    pub fn log_reachability(&self) -> impl Future<Output = ()> + use<M> {
        self.reachability.clone().probe_peers()
    }

    pub fn unreachable_peers(&self) -> Vec<NodeId> {
        self.reachability.unreachable_peers()
    }

    /// Whether this node is receiving or installing a snapshot.
    pub fn is_receiving_snapshot(&self) -> bool {
        self.snapshot_slot.available_permits() == 0
    }
}

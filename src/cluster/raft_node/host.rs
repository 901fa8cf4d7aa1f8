//! Implements `RaftNode` on top of the Raft host, and converts the host's errors to this crate's.

use std::io;
use std::sync::Arc;
use std::time::Instant;

use roost_platform::trace::{self, CallPhase};
use roost_raft::Host;
use roost_raft::error::{ProposeError, ReadError};
use roost_raft::host::LowDiskMode;
use roost_raft::types::{Leadership, Member};
use roost_state_machine::state::{Roost, View};
use tokio::sync::watch;

use super::{
    AppliedCommand, ChangeFeed, ClusterMember, NO_SERVED_VERSION, Proposal, RaftNode, RaftNodeError, removal_message,
};

/// The production `RaftNode`.
#[derive(Clone)]
pub struct HostRaftNode {
    host: Arc<Host<Roost>>,
}

impl HostRaftNode {
    pub fn new(host: Arc<Host<Roost>>) -> Self {
        HostRaftNode { host }
    }
}

#[tonic::async_trait]
impl RaftNode for HostRaftNode {
    fn node_id(&self) -> u64 {
        self.host.node_id()
    }

    async fn propose(&self, proposal: Proposal) -> Result<AppliedCommand, RaftNodeError> {
        Ok(self.host.propose(proposal).await?)
    }

    async fn commit(&self, proposal: Proposal) -> Result<(), RaftNodeError> {
        Ok(self.host.commit(proposal).await?)
    }

    async fn read_barrier(&self, deadline: Instant) -> Result<u64, RaftNodeError> {
        let _phase = trace::enter(CallPhase::ReadBarrier);
        if !self.has_served_version() {
            let waiting = tokio::time::timeout_at(deadline.into(), self.wait_for_served_version());
            waiting.await.map_err(|_| RaftNodeError::NoQuorum(NO_SERVED_VERSION.to_owned()))?;
        }
        Ok(self.host.read_barrier(deadline.into()).await?)
    }

    fn has_served_version(&self) -> bool {
        self.host.has_served_version()
    }

    async fn wait_for_served_version(&self) {
        self.host.wait_for_served_version().await;
    }

    async fn can_reach_leader(&self, deadline: Instant) -> bool {
        self.host.can_reach_leader(deadline.into()).await
    }

    async fn wait_compacted(&self, index: u64) {
        self.host.wait_for_sweep(index).await;
    }

    fn view(&self) -> io::Result<View<'_>> {
        Ok(View::pinned(self.host.view()?.into_rows()))
    }

    fn changes(&self) -> ChangeFeed {
        ChangeFeed::new(self.host.events())
    }

    fn all_changes(&self) -> ChangeFeed {
        ChangeFeed::new(self.host.all_events())
    }

    fn leadership(&self) -> watch::Receiver<Leadership> {
        self.host.leadership()
    }

    async fn confirm_leader(&self, term: u64) -> Result<(), RaftNodeError> {
        Ok(self.host.confirm_leader(term).await?)
    }

    fn members(&self) -> Vec<ClusterMember> {
        let voters = self.host.voters();
        let peer = |(id, Member { peer, client, internal })| {
            let peer = self.host.peer_address(id).unwrap_or(peer);
            ClusterMember { id, voter: voters.contains(&id), peer, client, internal }
        };
        self.host.members().into_iter().map(peer).collect()
    }

    fn alarms(&self) -> Vec<roost_raft::system::Alarm> {
        self.host.alarms()
    }

    fn is_disk_full(&self) -> bool {
        self.host.is_out_of_space()
    }

    fn low_space_state(&self) -> Option<LowDiskMode> {
        self.host.low_disk_mode()
    }

    fn removal_message(&self) -> Option<String> {
        removal_message(&self.host)
    }

    fn cluster_id(&self) -> String {
        self.host.cluster_id().map(|id| id.to_string()).unwrap_or_default()
    }

    fn restore_epoch(&self) -> Option<u64> {
        let lineage = self.host.lineage().ok().flatten()?;
        lineage.is_restored.then_some(lineage.epoch)
    }

    fn is_epoch_pending(&self) -> bool {
        self.host.awaits_lineage().unwrap_or(false)
    }

    fn has_checked_rows(&self) -> bool {
        self.host.has_checked_rows()
    }

    async fn check_rows(&self) -> io::Result<Option<String>> {
        self.host.check_rows().await
    }

    async fn transfer_leadership(&self) {
        let mut leadership = self.host.leadership();
        if !leadership.borrow().is_self {
            return;
        }
        match self.host.start_transfer(None).await {
            Ok(target) => {
                tracing::info!(target_node = target, "transferring leadership");
                let has_new_leader = |status: &Leadership| status.leader.is_some() && !status.is_self;
                // A closed channel means that the Raft node has stopped and no longer leads.
                let _ = leadership.wait_for(has_new_leader).await;
            }
            // The last node of a cluster has no other node to transfer leadership to.
            Err(error) => tracing::info!(%error, "leadership not transferred"),
        }
    }

    async fn wait_failed(&self) -> String {
        let mut failure = self.host.failure();
        match failure.wait_for(Option::is_some).await {
            Ok(reason) => reason.clone().unwrap_or_default(),
            Err(_) => "the Raft node was closed".into(),
        }
    }

    async fn close(&self) {
        self.host.stop().await;
    }
}

impl From<ProposeError> for RaftNodeError {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::NotLeader { .. } => RaftNodeError::NotLeader,
            ProposeError::Unknown => RaftNodeError::Unknown(error.to_string()),
            ProposeError::Busy => RaftNodeError::Busy,
            ProposeError::TooLarge { .. } => RaftNodeError::TooLarge(error.to_string()),
            ProposeError::NoSpace => RaftNodeError::DiskFull(error.to_string()),
            ProposeError::Unsupported { .. } => RaftNodeError::Unsupported(error.to_string()),
            // The node may have stopped after it sent the entry to the others.
            ProposeError::Stopped => RaftNodeError::Unknown(error.to_string()),
        }
    }
}

impl From<ReadError> for RaftNodeError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::NotLeader => RaftNodeError::NotLeader,
            ReadError::NoLeader | ReadError::NoQuorum | ReadError::Behind | ReadError::Paused => {
                RaftNodeError::NoQuorum(error.to_string())
            }
            ReadError::Stopped => RaftNodeError::Stopped(error.to_string()),
        }
    }
}

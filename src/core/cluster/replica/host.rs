//! The server's replica: `roost_raft::Host`, with its errors converted to those of this crate.

use std::io;
use std::sync::Arc;
use std::time::Instant;

use roost_raft::Host;
use roost_raft::error::{ProposeError, ReadError};
use roost_raft::host::Withdrawal;
use roost_raft::types::{Leadership, Member};
use tokio::sync::watch;

use super::{Applied, ChangeFeed, Error, Peer, Proposal, Replica, removal_text};
use crate::state::{Roost, View};
use crate::trace::{self, Phase};

/// One node of the real cluster.
#[derive(Clone)]
pub struct HostReplica {
    host: Arc<Host<Roost>>,
}

impl HostReplica {
    pub fn new(host: Arc<Host<Roost>>) -> Self {
        HostReplica { host }
    }
}

#[tonic::async_trait]
impl Replica for HostReplica {
    fn node_id(&self) -> u64 {
        self.host.node_id()
    }

    async fn propose(&self, proposal: Proposal) -> Result<Applied, Error> {
        Ok(self.host.propose(proposal).await?)
    }

    async fn commit(&self, proposal: Proposal) -> Result<(), Error> {
        Ok(self.host.commit(proposal).await?)
    }

    async fn read_barrier(&self, deadline: Instant) -> Result<u64, Error> {
        let _phase = trace::enter(Phase::ReadBarrier);
        Ok(self.host.read_barrier(deadline.into()).await?)
    }

    async fn reaches_leader(&self, deadline: Instant) -> bool {
        self.host.reaches_leader(deadline.into()).await
    }

    async fn swept(&self, index: u64) {
        self.host.swept(index).await;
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

    async fn confirm_leader(&self, term: u64) -> Result<(), Error> {
        Ok(self.host.confirm_leader(term).await?)
    }

    fn members(&self) -> Vec<Peer> {
        let voters = self.host.voters();
        let peer = |(id, Member { peer, client, internal })| {
            let peer = self.host.peer_address(id).unwrap_or(peer);
            Peer { id, voter: voters.contains(&id), peer, client, internal }
        };
        self.host.members().into_iter().map(peer).collect()
    }

    fn alarms(&self) -> Vec<roost_raft::system::Alarm> {
        self.host.alarms()
    }

    fn disk_full(&self) -> bool {
        self.host.is_out_of_space()
    }

    fn withdrawal(&self) -> Option<Withdrawal> {
        self.host.withdrawal()
    }

    fn removed(&self) -> Option<String> {
        removal_text(&self.host)
    }

    fn cluster_id(&self) -> String {
        self.host.cluster_id().map(|id| id.to_string()).unwrap_or_default()
    }

    fn restore_epoch(&self) -> Option<u64> {
        let lineage = self.host.lineage().ok().flatten()?;
        lineage.is_restored.then_some(lineage.epoch)
    }

    fn awaits_epoch(&self) -> bool {
        self.host.awaits_lineage().unwrap_or(false)
    }

    fn has_checked_rows(&self) -> bool {
        self.host.has_checked_rows()
    }

    async fn check_rows(&self) -> io::Result<Option<String>> {
        self.host.check_rows().await
    }

    async fn hand_over(&self) {
        let mut leadership = self.host.leadership();
        if !leadership.borrow().is_self {
            return;
        }
        match self.host.start_transfer(None).await {
            Ok(target) => {
                tracing::info!(target_node = target, "transferring leadership");
                let another = |seen: &Leadership| seen.leader.is_some() && !seen.is_self;
                // A closed channel means that the replica is closed and no longer leads.
                let _ = leadership.wait_for(another).await;
            }
            // The last node of a cluster has no other node to transfer leadership to.
            Err(error) => tracing::info!(%error, "leadership not transferred"),
        }
    }

    async fn failed(&self) -> String {
        let mut failure = self.host.failure();
        match failure.wait_for(Option::is_some).await {
            Ok(why) => why.clone().unwrap_or_default(),
            Err(_) => "the replica was closed".into(),
        }
    }

    async fn close(&self) {
        self.host.stop().await;
    }
}

impl From<ProposeError> for Error {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::NotLeader { .. } => Error::NotLeader,
            ProposeError::Unknown => Error::Unknown(error.to_string()),
            ProposeError::Busy => Error::Busy,
            ProposeError::TooLarge { .. } => Error::TooLarge(error.to_string()),
            ProposeError::NoSpace => Error::DiskFull(error.to_string()),
            ProposeError::Unsupported { .. } => Error::Refused(error.to_string()),
            // The node may have stopped after it sent the entry to the others.
            ProposeError::Stopped => Error::Unknown(error.to_string()),
        }
    }
}

impl From<ReadError> for Error {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::NotLeader => Error::NotLeader,
            ReadError::NoLeader | ReadError::NoQuorum | ReadError::Behind | ReadError::Paused => {
                Error::NoQuorum(error.to_string())
            }
            ReadError::Stopped => Error::Stopped(error.to_string()),
        }
    }
}

//! Writes commands to the log. Proposals are bounded and fenced by term, and an unknown outcome has its own error.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::impls::ProgressResponder;
use tokio::sync::Semaphore;

use super::batch::ProposalBatcher;
use super::disk_pressure::DiskMonitor;
use super::entry::{AppliedCommand, AppliedEntry, PendingWrite};
use super::node::RaftNode;
use crate::codec;
use crate::error::ProposeError;
use crate::machine::Machine;
use crate::network::proto::Record;
use crate::system::{SystemCommand, SystemReply};
use crate::types::{CommandKind, EntryOutcome};

/// The largest proposal, in bytes. It is smaller than a peer message and large enough for any schema.
pub const PROPOSAL_BYTES_MAX: usize = 16 << 20;
/// Every proposal counts as at least this many bytes toward the in-flight limit.
const PROPOSAL_BYTES_MIN: usize = 1024;
const SUBMIT_TIMEOUT: Duration = Duration::from_secs(2);

/// One command to be written to the log.
#[derive(Clone, Debug)]
pub struct Proposal {
    /// The encoded command of the state machine.
    pub command: Bytes,
    /// The lowest apply version (cluster-wide feature version) that supports the command.
    pub min_apply_version: u32,
    /// Accepted while the cluster is out of space, because it frees space or the cluster cannot run without it.
    pub urgent: bool,
    /// The term in which this node must be the leader. `None` accepts any term.
    pub term: Option<u64>,
}

/// Proposes the commands of the application and of the host. Clones share the limit and the queue.
pub(crate) struct Proposer<M: Machine> {
    node: Arc<RaftNode<M>>,
    disk: DiskMonitor<M>,
    /// A permit for each byte of the proposals that have no outcome yet.
    in_flight: Arc<Semaphore>,
    batcher: Arc<ProposalBatcher>,
}

impl<M: Machine> Clone for Proposer<M> {
    fn clone(&self) -> Self {
        Proposer {
            node: self.node.clone(),
            disk: self.disk.clone(),
            in_flight: self.in_flight.clone(),
            batcher: self.batcher.clone(),
        }
    }
}

impl<M: Machine> Proposer<M> {
    pub(super) fn new(node: &Arc<RaftNode<M>>, disk: &DiskMonitor<M>) -> Self {
        Proposer {
            node: node.clone(),
            disk: disk.clone(),
            in_flight: Arc::new(Semaphore::new(node.config.max_proposal_bytes_in_flight)),
            batcher: Arc::new(ProposalBatcher::new(node.config.batches)),
        }
    }

    pub(super) fn batcher(&self) -> &Arc<ProposalBatcher> {
        &self.batcher
    }

    /// Proposes a command of the application and waits until this node has executed it.
    pub async fn propose(&self, proposal: Proposal) -> Result<AppliedCommand, ProposeError> {
        self.check_proposal(&proposal)?;
        let cost = u32::try_from(proposal.command.len().max(PROPOSAL_BYTES_MIN)).unwrap_or(u32::MAX);
        let permit = self.in_flight.clone().try_acquire_many_owned(cost).map_err(|_| ProposeError::Busy)?;
        match self.batcher.try_acquire_slot() {
            Some(slot) => self.write(CommandKind::App, proposal.command, proposal.term, (permit, slot)).await,
            None => self.batcher.propose(proposal.command, proposal.term, permit).await,
        }
    }

    /// Proposes a command and waits only until it is committed; any later leader applies it before anything else. The
    /// call waits neither for apply nor for other proposals. Reads may not see the command yet, and its reply is
    /// discarded. Use this only for rare, small commands.
    pub async fn commit(&self, proposal: Proposal) -> Result<(), ProposeError> {
        self.check_proposal(&proposal)?;
        let (responder, committed, response) = ProgressResponder::new();
        let term = self.node.submit(CommandKind::App, proposal.command, proposal.term, responder).await?;
        let task = tokio::spawn(PendingWrite { term, response }.outcome());
        match committed.await {
            Ok(_) => Ok(()),
            // The entry was not committed: the outcome contains the reason.
            Err(_) => task.await.map_err(|_| ProposeError::Unknown)?.map(drop),
        }
    }

    fn check_proposal(&self, proposal: &Proposal) -> Result<(), ProposeError> {
        let bytes = proposal.command.len();
        if bytes > PROPOSAL_BYTES_MAX {
            return Err(ProposeError::TooLarge { bytes, limit: PROPOSAL_BYTES_MAX });
        }
        if !self.node.has_served_version() {
            // The version is about to rise, so callers should retry, as during an election.
            return Err(ProposeError::NotLeader { leader: None });
        }
        let needed = proposal.min_apply_version;
        let current = self.node.shared.system().apply_version;
        if needed > current {
            return Err(ProposeError::Unsupported { needed, current });
        }
        if !proposal.urgent && self.disk.is_out_of_space() {
            return Err(ProposeError::NoSpace);
        }
        Ok(())
    }

    pub(crate) async fn propose_system(&self, command: &SystemCommand) -> Result<SystemReply, ProposeError> {
        let data = codec::encode(command).map_err(|_| ProposeError::Stopped)?;
        let applied = self.write(CommandKind::System, data.into(), None, ()).await?;
        codec::decode(&applied.reply).map_err(|_| ProposeError::Stopped)
    }

    /// Writes a single-command entry. `permit` is held until the entry completes, even if the caller is cancelled.
    async fn write(
        &self,
        kind: CommandKind,
        data: Bytes,
        term: Option<u64>,
        permit: impl Send + 'static,
    ) -> Result<AppliedCommand, ProposeError> {
        self.node.leader_checks.wait_for_quorum_ack().await;
        let entry = self.node.start_write(kind, data, term).await?;
        let task = tokio::spawn(async move {
            let _permit = permit;
            entry.outcome().await
        });
        match task.await.map_err(|_| ProposeError::Unknown)?? {
            AppliedEntry { index, term, outcome: EntryOutcome::Reply(reply) } => {
                Ok(AppliedCommand { index, term, reply })
            }
            _ => Err(ProposeError::NotLeader { leader: self.node.leadership.borrow().leader }),
        }
    }

    /// Proposes a system command through the current leader.
    pub(super) async fn submit_system(&self, command: &SystemCommand) -> Result<SystemReply, ProposeError> {
        let leadership = *self.node.leadership.borrow();
        let no_leader = ProposeError::NotLeader { leader: leadership.leader };
        if leadership.is_self {
            return self.propose_system(command).await;
        }
        let leader = leadership.leader.ok_or(no_leader.clone())?;
        let member = self.node.member(leader).ok_or(no_leader.clone())?;
        let client = self.node.transport.client(leader, &member);
        let mut rpc = client.rpc().map_err(|_| no_leader.clone())?;
        let record = codec::encode(command).map_err(|_| ProposeError::Stopped)?.into();
        let reply = rpc.propose_system(client.sign_with_timeout(Record { record })).await.map_err(|_| no_leader)?;
        codec::decode(&reply.into_inner().record).map_err(|_| ProposeError::Unknown)
    }

    /// Submits a command, and returns whether it was accepted in time. If not, a later round submits it again.
    pub(super) async fn try_submit(&self, command: &SystemCommand) -> bool {
        matches!(tokio::time::timeout(SUBMIT_TIMEOUT, self.submit_system(command)).await, Ok(Ok(_)))
    }

    pub(super) async fn commit_system(&self, command: &SystemCommand) -> Result<(), String> {
        match self.propose_system(command).await.map_err(|error| error.to_string())? {
            SystemReply::Done => Ok(()),
            SystemReply::Refused(reason) => Err(reason),
        }
    }
}

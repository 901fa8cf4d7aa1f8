//! Writes commands to the log. Proposals are bounded and fenced by term, and an unknown outcome has its own error.

use bytes::Bytes;
use openraft::errors::ClientWriteError;
use openraft::impls::ProgressResponder;
use openraft::raft::ClientWriteResult;

use super::start::HostCore;
use crate::codec;
use crate::error::ProposeError;
use crate::machine::Machine;
use crate::system::{SystemCommand, SystemReply};
use crate::types::{CommandKind, CommittedLeaderId, EntryOutcome, LogCommand, TypeConfig};

/// The largest proposal, in bytes. It is smaller than a peer message and large enough for any schema.
pub const PROPOSAL_BYTES_MAX: usize = 16 << 20;
/// Every proposal counts as at least this many bytes toward the in-flight limit.
const PROPOSAL_BYTES_MIN: usize = 1024;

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

/// The result of an executed command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppliedCommand {
    pub index: u64,
    pub term: u64,
    pub reply: Vec<u8>,
}

impl<M: Machine> HostCore<M> {
    /// Proposes a command of the application and waits until this node has executed it.
    pub async fn propose(&self, proposal: Proposal) -> Result<AppliedCommand, ProposeError> {
        match self.check_proposal(&proposal) {
            Err(ProposeError::Unsupported { .. }) => {
                self.wait_for_bootstrap().await;
                self.check_proposal(&proposal)?;
            }
            result => result?,
        }
        let cost = u32::try_from(proposal.command.len().max(PROPOSAL_BYTES_MIN)).unwrap_or(u32::MAX);
        let permit = self.in_flight.clone().try_acquire_many_owned(cost).map_err(|_| ProposeError::Busy)?;
        if self.shared.system().apply_version < M::BATCHES_SINCE {
            return self.write(CommandKind::App, proposal.command, proposal.term, permit).await;
        }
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
        let term = self.submit(CommandKind::App, proposal.command, proposal.term, responder).await?;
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
        let system = self.shared.system();
        let needed = proposal.min_apply_version;
        let current = system.apply_version;
        if needed > current {
            return Err(ProposeError::Unsupported { needed, current });
        }
        if !proposal.urgent && self.is_out_of_space() {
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
        self.leader_checks.wait_for_quorum_ack().await;
        let entry = self.start_write(kind, data, term).await?;
        let task = tokio::spawn(async move {
            let _permit = permit;
            entry.outcome().await
        });
        match task.await.map_err(|_| ProposeError::Unknown)?? {
            AppliedEntry { index, term, outcome: EntryOutcome::Reply(reply) } => {
                Ok(AppliedCommand { index, term, reply })
            }
            _ => Err(ProposeError::NotLeader { leader: self.leadership.borrow().leader }),
        }
    }

    /// Passes an entry to Raft, if this node is the leader (of `term`, if given).
    pub(super) async fn start_write(
        &self,
        kind: CommandKind,
        data: Bytes,
        term: Option<u64>,
    ) -> Result<PendingWrite, ProposeError> {
        let (responder, response) = ProgressResponder::complete_only();
        let term = self.submit(kind, data, term, responder).await?;
        Ok(PendingWrite { term, response })
    }

    /// Like [`Self::start_write`], but with the caller's responder. Returns the term in which the entry is valid.
    async fn submit(
        &self,
        kind: CommandKind,
        data: Bytes,
        term: Option<u64>,
        responder: ProgressResponder<TypeConfig, ClientWriteResult<TypeConfig>>,
    ) -> Result<u64, ProposeError> {
        let leadership = *self.leadership.borrow();
        if !leadership.is_self || term.is_some_and(|term| term != leadership.term) {
            return Err(ProposeError::NotLeader { leader: leadership.leader });
        }
        let term = leadership.term;
        let command = LogCommand { kind, term, proposer: self.identity.node_id, data };
        let write = self.raft.write(command).with_leader(CommittedLeaderId::new(term)).responder(responder);
        write.await.map_err(|_| ProposeError::Stopped)?;
        Ok(term)
    }
}

/// An entry that was executed, or skipped because it was appended in another term than it was proposed in.
#[derive(Clone, Debug)]
pub(super) struct AppliedEntry {
    pub index: u64,
    pub term: u64,
    pub outcome: EntryOutcome,
}

type Response = openraft::type_config::alias::OneshotReceiverOf<TypeConfig, ClientWriteResult<TypeConfig>>;

/// An entry in flight.
pub(super) struct PendingWrite {
    term: u64,
    response: Response,
}

impl PendingWrite {
    pub async fn outcome(self) -> Result<AppliedEntry, ProposeError> {
        // A dropped responder means that the core stopped while the entry was in flight.
        match self.response.await.map_err(|_| ProposeError::Unknown)? {
            Ok(response) => {
                Ok(AppliedEntry { index: response.log_id.index(), term: self.term, outcome: response.data })
            }
            Err(ClientWriteError::ForwardToLeader(forward)) => {
                Err(ProposeError::NotLeader { leader: forward.leader_id })
            }
            Err(ClientWriteError::LogEntryDiscarded(_)) => Err(ProposeError::Unknown),
            Err(ClientWriteError::ChangeMembershipError(_) | ClientWriteError::PreconditionFailed(_)) => {
                Err(ProposeError::NotLeader { leader: None })
            }
        }
    }
}

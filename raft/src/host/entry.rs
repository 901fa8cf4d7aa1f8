//! Passes one entry to Raft, fenced by the leader's term, and waits for its outcome.

use bytes::Bytes;
use openraft::errors::ClientWriteError;
use openraft::impls::ProgressResponder;
use openraft::raft::ClientWriteResult;

use super::node::RaftNode;
use crate::error::ProposeError;
use crate::machine::Machine;
use crate::types::{CommandKind, CommittedLeaderId, EntryOutcome, LogCommand, TypeConfig};

/// The result of an executed command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppliedCommand {
    pub index: u64,
    pub term: u64,
    pub reply: Vec<u8>,
}

/// An entry that was executed, or skipped because it was appended in another term than it was proposed in.
#[derive(Clone, Debug)]
pub(super) struct AppliedEntry {
    pub index: u64,
    pub term: u64,
    pub outcome: EntryOutcome,
}

impl<M: Machine> RaftNode<M> {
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
    pub(super) async fn submit(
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

type Response = openraft::type_config::alias::OneshotReceiverOf<TypeConfig, ClientWriteResult<TypeConfig>>;

/// An entry in flight.
pub(super) struct PendingWrite {
    pub term: u64,
    pub response: Response,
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

//! The types that openraft is instantiated with, and small public types around them.

use std::fmt;

use bytes::Bytes;
use openraft::impls::{ProgressResponder, leader_id_std};
use serde::{Deserialize, Serialize};

pub use roost_machine::NodeId;

/// The addresses of a member. Stored in the replicated membership.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// `host:port` of the peer listener: Raft and forwarded calls.
    pub peer: String,
    /// `host:port` that clients connect to.
    pub client: String,
    /// `host:port` of the internal listener: RootCoord and the admin API.
    pub internal: String,
}

impl fmt::Display for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.peer)
    }
}

/// The owner of a command: the application, or the host itself (see `system.rs`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommandKind {
    App,
    System,
    /// Several commands of the application, executed in order (see `codec::encode_batch`).
    AppBatch,
}

/// One proposal in the log. The proposer encodes the payload once; from then on it is shared.
#[derive(Clone, PartialEq, Eq)]
pub struct LogCommand {
    pub kind: CommandKind,
    /// The term in which the proposer was the leader. An entry that is appended in another term is not executed.
    pub term: u64,
    /// The node that proposed it.
    pub proposer: NodeId,
    pub data: Bytes,
}

impl fmt::Debug for LogCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}(term {}, node {}, {} bytes)", self.kind, self.term, self.proposer, self.data.len())
    }
}

impl fmt::Display for LogCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// The result of executing an entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EntryOutcome {
    /// Nothing to execute: a blank or membership entry.
    Empty,
    /// The reply of the state machine, or of a system command.
    Reply(Vec<u8>),
    /// The command was skipped, because the entry was appended in a different term than it was proposed in.
    Fenced,
    /// The replies to a batch, in the order of its commands.
    Replies(Vec<Vec<u8>>),
}

impl EntryOutcome {
    /// Returns the total size of all replies.
    pub fn bytes(&self) -> usize {
        match self {
            EntryOutcome::Empty | EntryOutcome::Fenced => 0,
            EntryOutcome::Reply(reply) => reply.len(),
            EntryOutcome::Replies(replies) => replies.iter().map(Vec::len).sum(),
        }
    }
}

/// The instantiation of openraft that Roost runs on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct TypeConfig;

impl openraft::RaftTypeConfig for TypeConfig {
    type D = LogCommand;
    type R = EntryOutcome;
    type NodeId = NodeId;
    type Node = Member;
    type Term = u64;
    // One leader per term, so that a fence by term is also a fence by leader.
    type LeaderId = leader_id_std::LeaderId<u64, u64>;
    type Vote = openraft::impls::Vote<Self::LeaderId>;
    type Membership = RaftMembership;
    type MembershipEdit = openraft::ChangeMembers<NodeId, Member>;
    type Payload = openraft::EntryPayload<LogCommand, RaftMembership>;
    type Entry = openraft::Entry<<Self::LeaderId as openraft::vote::RaftLeaderId>::Committed, Self::Payload>;
    type AsyncRuntime = crate::runtime::RaftRuntime;
    type Responder<T>
        = ProgressResponder<Self, T>
    where
        T: openraft::OptionalSend + 'static;
    type Batch<T>
        = openraft::impls::InlineBatch<T>
    where
        T: openraft::OptionalSend + 'static;
    type ErrorSource = openraft::impls::BoxedErrorSource;
}

/// With standard leader ids, a committed leader is identified by its term.
pub type CommittedLeaderId = openraft::type_config::alias::CommittedLeaderIdOf<TypeConfig>;
pub type LogId = openraft::type_config::alias::LogIdOf<TypeConfig>;
pub type Vote = openraft::type_config::alias::VoteOf<TypeConfig>;
pub type LogEntry = openraft::type_config::alias::EntryOf<TypeConfig>;
pub type Payload = openraft::type_config::alias::EntryPayloadOf<TypeConfig>;
pub type RaftMembership = openraft::Membership<NodeId, Member>;
pub type StoredMembership = openraft::type_config::alias::StoredMembershipOf<TypeConfig>;
pub type SnapshotMeta = openraft::type_config::alias::SnapshotMetaOf<TypeConfig>;

/// The leader as this node sees it. Changes are published in order, and the term never decreases.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    pub term: u64,
    pub leader: Option<NodeId>,
    pub is_self: bool,
}

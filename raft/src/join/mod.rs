//! Joining by address: an empty node gets its id from the nodes in its join list.
//!
//! An id is bound to one disk permanently, so no node can forget a vote. `founding` defines how empty nodes form a new
//! cluster, and `admission` how a leader admits a node to an existing one.

pub(crate) mod admission;
pub(crate) mod disk;
mod founding;
mod joiner;
mod majority;
pub(crate) mod rpc;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};

use crate::storage::marker::ClusterId;
use crate::types::{Member, NodeId};

pub use disk::JoinDisk;
pub use joiner::ClusterJoiner;
pub use majority::has_live_quorum;
pub use rpc::JoinService;

/// The configured name and addresses of a node that joins by address.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeProfile {
    pub name: String,
    pub member: Member,
    /// The join list (`cluster.join`): the sorted peer addresses at which the node looks for its cluster.
    pub list: Vec<String>,
}

/// A node with an empty disk that wants to form or join a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Applicant {
    pub profile: NodeProfile,
    /// The random id (incarnation) of the node's disk.
    pub disk: u64,
    pub apply_version: u32,
    /// The cluster that the node has promised to form. It may not be a founder of any other.
    pub promised: Option<ClusterId>,
}

/// The initial voters of a cluster. Their ids start at 1.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Founders(pub Vec<Applicant>);

/// The cluster and node id that a member was assigned.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MemberIdentity {
    pub cluster: ClusterId,
    pub node: NodeId,
    /// Empty unless the node is a founder.
    pub founders: Founders,
}

/// A node's reply to `Describe`: it is either empty or already a member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum JoinState {
    Empty(Applicant),
    /// `leader` is the leader's peer address.
    Member {
        identity: MemberIdentity,
        leader: Option<String>,
        /// The node has caught up, and has validated its configuration against the state.
        can_serve: bool,
    },
}

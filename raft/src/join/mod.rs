//! Membership by address: an empty node gets its id from the nodes of a list.
//!
//! An id is given to one disk and never to another, so no node can forget a vote. `founding` has the rules by which
//! empty nodes become a cluster, and `admission` those by which a leader takes one in.

pub(crate) mod admission;
pub(crate) mod calls;
pub(crate) mod disk;
mod founding;
mod majority;
mod newcomer;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};

use crate::storage::marker::ClusterId;
use crate::types::{Member, NodeId};

pub use calls::JoinService;
pub use disk::Disk;
pub use majority::majority_runs;
pub use newcomer::Newcomer;

/// What the configuration says about a node that has a name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Profile {
    pub name: String,
    pub member: Member,
    /// The peer addresses at which it looks for its cluster, sorted.
    pub list: Vec<String>,
}

/// A node with an empty disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Applicant {
    pub profile: Profile,
    /// The incarnation of its disk.
    pub disk: u64,
    pub apply_version: u32,
    /// The only cluster of which it may become a founder.
    pub promised: Option<ClusterId>,
}

/// The first voters of a cluster. Their ids count from 1.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Founders(pub Vec<Applicant>);

/// A node's place in a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Seat {
    pub cluster: ClusterId,
    pub node: NodeId,
    /// Empty unless the node is one of them.
    pub founders: Founders,
}

/// What a node says about itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Standing {
    Empty(Applicant),
    /// `leader` is a peer address.
    Member {
        seat: Seat,
        leader: Option<String>,
        /// It has the state, and has found its configuration usable with it.
        can_serve: bool,
    },
}

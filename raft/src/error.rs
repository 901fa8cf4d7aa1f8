//! Errors that the host returns. Fatal errors are not among them: they stop the node (`Host::failure`).

use crate::log::LogOpenError;
use crate::storage::damage::is_damage;
use crate::storage::marker::DiskError;
use crate::types::NodeId;

/// Why a proposal was not executed, or may not have been executed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    #[error("this node is not the leader")]
    NotLeader { leader: Option<NodeId> },
    /// The entry may already be committed, or commit later, or never. The only safe retry is the same request.
    #[error("leadership changed while the entry was in flight; it may or may not be executed")]
    Unknown,
    #[error("too many proposals are in flight")]
    Busy,
    #[error("a proposal of {bytes} bytes is over the limit of {limit}")]
    TooLarge { bytes: usize, limit: usize },
    #[error("the NOSPACE alarm is raised, and the voters with free disk space do not form a majority")]
    NoSpace,
    #[error("the command needs apply version {needed}; the cluster runs {current} until every member is upgraded")]
    Unsupported { needed: u32, current: u32 },
    #[error("this node has stopped")]
    Stopped,
}

/// Why this node cannot serve a linearizable read right now.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    #[error("this node is not the leader in the requested term")]
    NotLeader,
    #[error("no leader is known")]
    NoLeader,
    #[error("no quorum confirmed the leader in time")]
    NoQuorum,
    #[error("this node did not apply the entries up to the read index in time")]
    Behind,
    #[error("this node is short of disk space and does not follow the Raft log; use another node")]
    Paused,
    #[error("this node has stopped")]
    Stopped,
}

/// Why a membership change or leadership transfer failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MembershipError {
    #[error("this node is not the leader")]
    NotLeader { leader: Option<NodeId> },
    #[error("{0}")]
    Invalid(String),
    #[error("another membership change is in progress")]
    InProgress,
    /// The member has not caught up yet.
    #[error("{0}")]
    Lagging(String),
    /// After this change nothing could be committed any more, not even a change that reverts it.
    #[error("the change leaves voters {voters:?} without a majority: only {responsive:?} answered and can append")]
    NoQuorum { voters: Vec<NodeId>, responsive: Vec<NodeId> },
    #[error("timed out: {0}")]
    TimedOut(String),
    #[error("this node has stopped")]
    Stopped,
}

/// Why a node failed to start.
#[derive(Debug, thiserror::Error)]
pub enum HostStartError {
    #[error(transparent)]
    Refused(#[from] DiskError),
    #[error(transparent)]
    Log(#[from] LogOpenError),
    #[error("{0}")]
    Config(String),
    #[error("storage: {0}")]
    Io(#[from] std::io::Error),
    #[error("consensus: {0}")]
    Raft(String),
}

impl HostStartError {
    /// Returns the disk fault, if every restart on this disk would fail in the same way.
    pub fn disk_fault(&self) -> Option<DiskFault> {
        match self {
            Self::Io(error) | Self::Refused(DiskError::Io(error)) | Self::Log(LogOpenError::Io(error)) => {
                is_damage(error).then_some(DiskFault::Damaged)
            }
            Self::Refused(DiskError::Unusable(_)) | Self::Log(_) => Some(DiskFault::Damaged),
            Self::Refused(_) => Some(DiskFault::Foreign),
            Self::Config(_) | Self::Raft(_) => None,
        }
    }
}

/// Why a node cannot run on its disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskFault {
    /// The disk has lost or corrupted data. The node may discard it as long as a majority is running.
    Damaged,
    /// The disk belongs to another node, cluster, history or version. An operator must investigate.
    Foreign,
}

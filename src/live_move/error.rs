//! Why a step of the leader has failed. Operators read the text.

use std::io;

use roost_cluster::call_error::CallError;
use roost_cluster::raft_node::RaftNodeError;
use roost_migration::MigrationError;
use tonic::Status;

#[derive(Debug, thiserror::Error)]
pub(crate) enum MoveError {
    #[error("the old etcd: {}", .0.message())]
    Etcd(Status),
    #[error(transparent)]
    Roost(#[from] CallError),
    #[error(transparent)]
    Translation(#[from] MigrationError),
    /// Passes by itself, or by what the operator is told to do. Nothing has failed.
    #[error("{}", .0.join("; "))]
    Blocked(Vec<String>),
    #[error("{0}")]
    Failed(String),
}

impl MoveError {
    pub fn blocked(reason: impl Into<String>) -> Self {
        MoveError::Blocked(vec![reason.into()])
    }

    /// Fails if there are any `blockers`.
    pub fn unless_empty(blockers: Vec<String>) -> Result<(), Self> {
        if blockers.is_empty() { Ok(()) } else { Err(MoveError::Blocked(blockers)) }
    }
}

impl From<Status> for MoveError {
    fn from(status: Status) -> Self {
        MoveError::Etcd(status)
    }
}

impl From<io::Error> for MoveError {
    fn from(error: io::Error) -> Self {
        MoveError::Failed(error.to_string())
    }
}

impl From<RaftNodeError> for MoveError {
    fn from(error: RaftNodeError) -> Self {
        MoveError::Roost(error.into())
    }
}

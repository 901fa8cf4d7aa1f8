//! The errors of the admin API and their gRPC encoding. Each error has a status code. Errors that a client may need to
//! distinguish also carry the metadata key `roost-reason`.

use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

/// The metadata key that carries the machine-readable reason of an error.
pub const REASON_KEY: &str = "roost-reason";

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AdminError {
    /// Rejected: another node is the leader, or is about to be.
    #[error("{0}")]
    NotLeader(String),
    #[error("the cluster has no leader at the moment")]
    NoLeader,
    #[error("this node belongs to no cluster yet; initialize it or add it to one")]
    Uninitialized,
    #[error("this node already belongs to cluster {0}")]
    Initialized(String),
    /// Rejected: the member has not caught up.
    #[error("{0}")]
    Lagging(String),
    /// Rejected: the change would leave the cluster unable to accept writes.
    #[error("{0}")]
    NoQuorum(String),
    /// Rejected: a similar operation is in progress.
    #[error("{0}")]
    Busy(String),
    #[error("{0}")]
    Invalid(String),
    #[error("{0}")]
    NotFound(String),
    /// The operation may have taken effect, or may still do so.
    #[error("the outcome is unknown: {0}")]
    Unknown(String),
    #[error("{0}")]
    Failed(String),
}

impl AdminError {
    fn code(&self) -> Code {
        match self {
            AdminError::NotLeader(_) | AdminError::NoLeader | AdminError::Unknown(_) => Code::Unavailable,
            AdminError::Uninitialized
            | AdminError::Initialized(_)
            | AdminError::Lagging(_)
            | AdminError::NoQuorum(_) => Code::FailedPrecondition,
            AdminError::Busy(_) => Code::ResourceExhausted,
            AdminError::Invalid(_) => Code::InvalidArgument,
            AdminError::NotFound(_) => Code::NotFound,
            AdminError::Failed(_) => Code::Internal,
        }
    }

    fn reason(&self) -> Option<&'static str> {
        match self {
            AdminError::NotLeader(_) => Some("not-leader"),
            AdminError::NoLeader => Some("no-leader"),
            AdminError::Uninitialized => Some("uninitialized"),
            AdminError::Initialized(_) => Some("initialized"),
            AdminError::Lagging(_) => Some("lagging"),
            AdminError::NoQuorum(_) => Some("no-quorum"),
            AdminError::Busy(_) => Some("busy"),
            AdminError::Invalid(_) | AdminError::NotFound(_) | AdminError::Unknown(_) | AdminError::Failed(_) => None,
        }
    }
}

impl From<AdminError> for Status {
    fn from(error: AdminError) -> Self {
        let mut status = Status::new(error.code(), error.to_string());
        if let Some(reason) = error.reason() {
            status.metadata_mut().insert(REASON_KEY, MetadataValue::from_static(reason));
        }
        status
    }
}

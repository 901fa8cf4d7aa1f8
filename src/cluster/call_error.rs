//! The error type of RPC handlers. An error is either final and goes to the caller, or tells the ingress to retry the
//! call. Every handler converts its result with [`to_response`] or [`to_grpc`], which preserve this distinction.

use roost_state_machine::error::Rejection;
use roost_state_machine::pb::common;
use roost_state_machine::state::ApplyError;
use tonic::{Response, Status};

use crate::leader::tso::TsoError;
use crate::raft_node::RaftNodeError;
use crate::retry;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// A business error detected before anything was proposed. The caller receives it as a reply.
    #[error(transparent)]
    Rejected(#[from] Rejection),
    /// A business error decided through the Raft log, and thus the same for all retries. It is also sent as a reply.
    #[error(transparent)]
    Committed(Rejection),
    /// The ingress may send the call again, to this node or to another one.
    #[error(transparent)]
    Retry(RaftNodeError),
}

impl CallError {
    /// Reports a committed change that has yet to reach Milvus' nodes. `step` must change whenever there is progress.
    pub fn unfinished(detail: impl Into<String>, step: i64) -> Self {
        CallError::Committed(Rejection::Unfinished { detail: detail.into(), step })
    }

    /// Applies `f` to a business error, and leaves `Retry` unchanged.
    #[must_use]
    pub fn map(self, f: impl FnOnce(Rejection) -> Rejection) -> Self {
        match self {
            CallError::Rejected(rejection) => CallError::Rejected(f(rejection)),
            CallError::Committed(rejection) => CallError::Committed(f(rejection)),
            CallError::Retry(error) => CallError::Retry(error),
        }
    }
}

impl From<RaftNodeError> for CallError {
    fn from(error: RaftNodeError) -> Self {
        match error {
            RaftNodeError::Busy => CallError::Rejected(Rejection::RateLimited { detail: error.to_string() }),
            RaftNodeError::TooLarge(detail) => CallError::Rejected(Rejection::ParameterTooLarge { detail }),
            RaftNodeError::DiskFull(detail) => CallError::Rejected(Rejection::DiskFull { detail }),
            RaftNodeError::Unsupported(detail) => CallError::Rejected(Rejection::NotSupported { detail }),
            RaftNodeError::NotLeader
            | RaftNodeError::Unknown(_)
            | RaftNodeError::NoQuorum(_)
            | RaftNodeError::Stopped(_) => CallError::Retry(error),
        }
    }
}

impl From<TsoError> for CallError {
    fn from(error: TsoError) -> Self {
        match error {
            TsoError::ZeroCount | TsoError::CountTooLarge(_) => Rejection::invalid(error.to_string()).into(),
            TsoError::NotLeader => CallError::Retry(RaftNodeError::NotLeader),
            TsoError::Stalled => Rejection::TimestampRefused { detail: error.to_string() }.into(),
        }
    }
}

/// For a rule of the state machine that a handler checks before it proposes.
impl From<ApplyError> for CallError {
    fn from(error: ApplyError) -> Self {
        match error {
            ApplyError::Rejected(rejection) => rejection.into(),
            ApplyError::Storage(error) => error.into(),
        }
    }
}

impl From<std::io::Error> for CallError {
    fn from(error: std::io::Error) -> Self {
        // The host monitors its storage and stops the node. This call only has to fail instead of inventing an answer.
        tracing::error!(%error, "cannot read the tables");
        Rejection::Internal { detail: format!("cannot read the tables: {error}") }.into()
    }
}

/// Converts a handler's result to a Milvus response. `error_reply` builds the reply that carries a rejection's status.
pub fn to_response<T>(
    result: Result<T, CallError>,
    error_reply: impl FnOnce(common::Status) -> T,
) -> Result<Response<T>, Status> {
    match result {
        Ok(reply) => Ok(Response::new(reply)),
        Err(CallError::Rejected(rejection)) => {
            let mut response = retry::mark_rejected(error_reply(rejection.to_status()));
            rejection.cause().write(response.metadata_mut());
            Ok(response)
        }
        Err(CallError::Committed(rejection)) => {
            let mut response = Response::new(error_reply(rejection.to_status()));
            retry::mark_unfinished(response.metadata_mut(), &rejection);
            rejection.cause().write(response.metadata_mut());
            Ok(response)
        }
        Err(CallError::Retry(error)) => Err(retry::to_status(&error)),
    }
}

/// Converts a handler's result for Roost's own services. Their replies have no Milvus status, so a rejection becomes a
/// gRPC error.
pub fn to_grpc<T>(result: Result<T, CallError>) -> Result<Response<T>, Status> {
    result.map(Response::new).map_err(|error| match error {
        CallError::Committed(rejection) => retry::to_committed_status(&rejection),
        CallError::Rejected(rejection) => {
            let mut status = rejection.to_tonic();
            retry::mark_unfinished(status.metadata_mut(), &rejection);
            status
        }
        CallError::Retry(error) => retry::to_status(&error),
    })
}
